"""Runs the five store suites of the library eventsource-py against an adapter over `Store`."""

import inspect
from collections.abc import AsyncIterator, Callable, Sequence
from unittest import IsolatedAsyncioTestCase
from uuid import UUID

from eventsource import EventRegistry, ports
from eventsource.domain import StreamId
from eventsource.domain.event import DomainEvent
from eventsource.domain.exceptions import DuplicateEventError, OptimisticLockError
from eventsource.testing import conformance_ports as suites
from eventsource.testing.conformance_ports._fixtures import ConformanceEvent

import sierradb
from sierradb.asyncio import Reader, Store, Transaction, connect
from sierradb.testing import Server

Envelopes = AsyncIterator[ports.EventEnvelope]

registry = EventRegistry()
registry.register(ConformanceEvent)

# The library's version of a stream is the number of its events.
length = sierradb.Model(lambda: 0, lambda count, _: count + 1)


class PydanticCodec(sierradb.Codec):
    def type_of(self, cls: type) -> str:
        return registry.get(cls.__name__).__name__

    def encode(self, type: str, data: DomainEvent) -> bytes:
        return data.model_dump_json().encode()

    def decode(self, type: str, payload: bytes) -> DomainEvent:
        return registry.get(type).model_validate_json(payload)


def name_of(stream: StreamId) -> str:
    return f"{stream.category}:{stream.aggregate_id}"


def tenant_filter(tenant: UUID | None) -> dict[str, str]:
    return {"tags": f"tenant:{tenant}"} if tenant else {}


class Adapter:
    max_append_batch = 63  # the stream and each event need one condition

    def __init__(self, store: Store) -> None:
        self.store = store

    async def append(
        self, stream: StreamId, events: Sequence[DomainEvent], expected: ports.ExpectedVersion
    ) -> ports.AppendResult:
        if not events:
            raise ValueError("the batch is empty")

        async def decide(tx: Transaction) -> None:
            count, wanted = await tx.load(length, name_of(stream)), expected.version or 0
            if not {"any": True, "stream_exists": count > 0}.get(expected.kind, count == wanted):
                raise OptimisticLockError(stream.aggregate_id, wanted, count)
            for event in events:
                tags = [f"id:{event.event_id}", f"tenant:{event.tenant_id}"]
                tx.require_none(tags=tags[0])
                tx.append(name_of(stream), sierradb.NewEvent(event, tags=tags))

        try:
            receipt = await self.store.transact(decide)
        except sierradb.Conflict as error:
            if error.sequence is None:
                raise
            raise DuplicateEventError(str(error)) from error
        count = receipt.versions[name_of(stream)] + 1
        return ports.AppendResult(stream, count, self.position(receipt.position))

    async def get_stream_version(self, stream: StreamId) -> int:
        return (await self.store.load(length, name_of(stream))).state

    async def event_exists(self, event_id: UUID) -> bool:
        return await anext(self.store.read_all(tags=f"id:{event_id}"), None) is not None

    async def current_position(self) -> ports.Position | None:
        last = await anext(self.store.read_all(backward=True), None)
        return last and self.position(last.position)

    def read_stream(
        self, stream: StreamId, options: ports.StreamReadOptions | None = None
    ) -> Envelopes:
        options = options or ports.StreamReadOptions()
        backward = options.direction is ports.ReadDirection.BACKWARD
        versions = range((options.from_version or 1) - 1, options.to_version or 1 << 62)
        start = versions.stop - 1 if backward else versions.start
        reader = self.store.read(name_of(stream), start=start, backward=backward)
        return self.envelopes(reader, options.limit, lambda event: event.version in versions)

    def read_all(
        self,
        from_position: ports.Position | None = None,
        options: ports.FeedReadOptions | None = None,
    ) -> Envelopes:
        options = options or ports.FeedReadOptions()
        after = from_position and from_position.key[0]
        match = tenant_filter(options.tenant_id)
        if category := getattr(options, "aggregate_type", None):  # 0.8.1 lacks this option
            match["prefix"] = f"{category}:"
        reader = self.store.read_all(after=after, **match)
        return self.envelopes(reader, options.limit, lambda _: True)

    def read_category(
        self, category: str, options: ports.CategoryReadOptions | None = None
    ) -> Envelopes:
        options = options or ports.CategoryReadOptions()
        reader = self.store.read_all(prefix=f"{category}:", **tenant_filter(options.tenant_id))
        since = options.from_timestamp
        return self.envelopes(reader, options.limit, lambda event: not since or event.time >= since)

    def position(self, text: str | None) -> ports.Position | None:
        return text and ports.Position(self.store.database_id, (text,))

    async def envelopes(
        self, reader: Reader, limit: int | None, keep: Callable[[sierradb.Event], bool]
    ) -> Envelopes:
        for event in [event async for event in reader if keep(event)][:limit]:
            category, id = event.stream.split(":")
            stream, position = StreamId(UUID(id), category), self.position(event.position)
            yield ports.EventEnvelope(event.data, stream, event.version + 1, position, event.time)


class EventsourceTest(IsolatedAsyncioTestCase):
    async def check(self, suite: type) -> None:
        """Calls each test with an adapter in place of its pytest fixture."""
        instance = type(suite.__name__, (suite,), {"store": None})()
        tests = [test for name, test in inspect.getmembers(instance) if name.startswith("test_")]
        self.assertTrue(tests)
        codec = PydanticCodec()
        server = None
        for test in tests:
            # Only the tests of the feed need an empty database.
            if server is None or suite is suites.GlobalFeedConformance:
                server = self.enterContext(Server(key_rule="single"))
            with self.subTest(test.__name__):
                async with await connect(server.address, codec=codec) as store:
                    await test(Adapter(store))

    async def test_appender(self) -> None:
        await self.check(suites.AppenderConformance)

    async def test_stream_reader(self) -> None:
        await self.check(suites.StreamReaderConformance)

    async def test_event_lookup(self) -> None:
        await self.check(suites.EventLookupConformance)

    async def test_global_feed(self) -> None:
        await self.check(suites.GlobalFeedConformance)

    async def test_category_query(self) -> None:
        await self.check(suites.CategoryQueryConformance)
