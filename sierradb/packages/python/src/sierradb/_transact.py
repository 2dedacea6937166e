"""Runs a decision, and stores its events only if everything that it has read is unchanged."""

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any
from uuid import UUID, uuid5

from . import _limits as limits
from . import _tracing as tracing
from ._client import backoff, jitter
from ._errors import Closed, Conflict, DatabaseChanged, DuplicateId, Invalid, Unavailable
from ._events import Encoded, decode_maps, encode, key_words
from ._filter import Alternative, Filter, Match, alternatives, everything, joined, matching
from ._load import load
from ._names import tenant_of
from ._runtime import Unfinished
from ._scan import is_hidden
from ._scope import USE_TENANT, Scope
from ._values import Event, Model, NewEvent, Receipt, S, Version, Word, check_names
from ._write import write, write_id, written

_UUID_NAMESPACE = UUID("6f1d0c52-8a3e-4b7d-9c21-5e0a7d4b93f8")


class Decision:
    """Records what one run of `decide` reads and appends."""

    def __init__(self, scope: Scope, id: str, trace: dict[str, str]) -> None:
        self._scope = scope
        self._client = scope.client
        self._key = scope.key
        self._id = id
        self._uuid_count = 0
        self._trace = trace
        self._versions: dict[str, Version] = {}
        self._queries: dict[Alternative, int] = {}
        self.forbidden: list[Alternative] = []
        self._events_before_forbidden: list[int] = []
        self.events: list[Encoded] = []
        self.first_stream: str | None = None
        self.read_count = 0
        self.unfinished_reads = 0
        self.is_over = False

    def track(self, read: Awaitable[S]) -> Coroutine[Any, Any, S]:
        """Counts a read until it ends, because one that is never awaited adds no condition."""

        async def finish() -> S:
            try:
                return await read
            finally:
                self.unfinished_reads -= 1

        self.unfinished_reads += 1
        return finish()

    async def load(self, model: Model[S], stream: str) -> S:
        stream = self._touch(stream)
        state, version = await load(self._scope, model, stream)
        self._check_running()
        self.read_count += 1
        # If two loads disagree, the older version makes the decision run again.
        known = self._versions.get(stream, version)
        is_empty = isinstance(known, str) or isinstance(version, str)
        self._versions[stream] = "empty" if is_empty else min(known, version)
        for event in self.events:
            if event.stream == stream:
                data = self._client.types.decode(stream, event.type, event.payload)
                if data is None:
                    raise Invalid(f"{event.type!r} is an unknown type: decode it in the codec")
                state = model.evolve(state, data)
        return state

    async def query(self, filters: Sequence[Filter], match: Match) -> list[Event]:
        wanted = self._alternatives(filters, match)
        if any(matching(it, self.events) for it in wanted):
            self._client.warnings.once(
                "tx.query leaves out the transaction's own events, and one of them matches: "
                "check those in the decision, or use require_none"
            )
        maps, end = await self._search(joined(wanted), 0)
        events = decode_maps(self._client.types, maps)
        self._check_running()
        self.read_count += 1
        for alternative in wanted:
            self._queries[alternative] = min(end, self._queries.get(alternative, end))
        return events

    def require_none(self, filters: Sequence[Filter], match: Match) -> None:
        wanted = self._alternatives(filters, match)
        if everything(self._scope) in wanted:
            raise Invalid("require_none needs a filter, such as tags='name:ada'")
        wanted = list(dict.fromkeys(wanted))
        self.forbidden += wanted
        self._events_before_forbidden += [len(self.events)] * len(wanted)

    def uuid(self) -> UUID:
        self._check_running()
        self._uuid_count += 1
        key = self._scope.key_name or ""
        return uuid5(_UUID_NAMESPACE, f"{key}\0{self._id}\0{self._uuid_count - 1}")

    def finish(self, result: object) -> None:
        """Checks a decision that has returned."""
        if self.unfinished_reads:
            raise Unfinished("`decide` has an unfinished read: await each tx.load and tx.query")
        first = result[0] if isinstance(result, list | tuple) and result else result
        if not self.events and (isinstance(first, NewEvent) or self._client.types.names_of(first)):
            self._client.warnings.once(
                "a decision has returned events, which are not stored: pass them to tx.append"
            )
        if len(distinct := set(self.forbidden)) > limits.CONDITIONS_MAX:
            return  # `commit` refuses it
        matches = {it: matching(it, self.events) for it in distinct}
        # A decision may append an event, and then require that no other one matches.
        checks_last = self._events_before_forbidden[-1:] == [len(self.events)]
        pairs = zip(self.forbidden, self._events_before_forbidden, strict=True)
        required: set[Alternative] = set()
        for alternative, count in pairs:
            found, is_repeated = matches[alternative], alternative in required
            is_earlier = found and found[0] < count
            if (is_repeated and len(found) > 1) or (
                is_earlier and (is_repeated or not checks_last)
            ):
                raise Conflict(
                    "the transaction itself has appended an event that require_none forbids. "
                    "If that event is meant to be the only one, call require_none before append",
                    already_exists=True,
                )
            if is_earlier:
                self._client.warnings.once(
                    "require_none matches an event that the transaction has appended, which is "
                    "only ignored at the end of a decision: call require_none before append"
                )
            required.add(alternative)

    def append(self, stream: str, events: object) -> None:
        stream = self._touch(stream)
        self.events += encode(self._client.types, stream, events, self._trace)

    async def commit(self) -> Receipt:
        if self.forbidden:
            self._search_scope()
        filters = self._queries | dict.fromkeys(self.forbidden, 0)
        if (count := len(self._versions) + len(filters)) > limits.CONDITIONS_MAX:
            raise Invalid(
                f"the transaction has {count} conditions, one for each loaded stream and distinct "
                f"filter, but the limit is {limits.CONDITIONS_MAX}: "
                "split it, or replace several loads with one query"
            )
        checks: list[Word] = []
        for stream, version in self._versions.items():
            checks += (b"CHECK", b"STREAM", stream, version)
        for alternative, start in filters.items():
            checks += (b"CHECK", *alternative, b"FROM", start)
        # A query's condition means nothing under another key than that of its search.
        needs_key = self._queries and tenant_of(self.events[0].stream)
        scope = self._search_scope() if needs_key else self._scope
        return await write(scope, self._id, checks, self.events)

    async def find_change(self) -> Conflict | None:
        """Reads again. Without a change, all reads were true at the time of the last one."""
        for stream, expected in self._versions.items():
            words = ("ESVER", stream, *key_words(self._key))
            found = await self._client.request(words, self._key or stream)
            actual: Version = "empty" if found is None else found
            if actual != expected:
                if expected == "empty" and await is_hidden(self._client, self._key, stream):
                    continue
                message = f"stream {stream!r} has changed during the decision"
                return Conflict(message, stream=stream, expected=expected, actual=actual)
        for alternative, start in self._queries.items():
            maps, _ = await self._search(alternative, start)
            if maps:  # a snapshot counts too, because it fails the query's condition
                message = "the result of a query has changed during the decision"
                return Conflict(message, sequence=maps[0][b"partition_sequence"])
        return None

    async def _search(self, filter: Sequence[Word], start: int) -> tuple[list[Any], int]:
        scope = self._search_scope()
        maps: list[Any] = []
        while True:
            options = ("FROM", start, *filter, "COUNT", limits.PAGE_EVENTS)
            words = ("EREAD", *scope.write_key(), *options)
            page = await self._client.request(words, scope.key_name)
            maps += page[b"events"]
            (start,) = page[b"next"].values()
            if not page[b"has_more"]:
                return maps, start

    def _search_scope(self) -> Scope:
        if self._scope.key_name:
            return self._scope
        if not self._client.is_single:
            raise Invalid(f"query and require_none search one tenant or key. {USE_TENANT}")
        return Scope(self._client, "single")  # under that rule, every name gives the same key

    def _alternatives(self, filters: Sequence[Filter], match: Match) -> list[Alternative]:
        self._check_running()
        check_names(match, Match)
        return alternatives(self._scope, filters, match)

    def _touch(self, name: str) -> str:
        self._check_running()
        stream = self._scope.id_of(name)
        self.first_stream = self.first_stream or stream
        return stream

    def _check_running(self) -> None:
        if self.is_over:
            raise Invalid("the transaction is over: use it only until `decide` returns")


async def transact(
    scope: Scope, decide: Callable[[Decision], object], given_id: str | None
) -> Receipt:
    client = scope.client
    client.check_open()
    id, trace = write_id(given_id), tracing.current()
    stream = None
    conflicts = 0
    while True:
        decision = Decision(scope, id, trace)
        failure = None
        try:
            decision.finish(await client.runtime.invoke(decide, decision))
        except (Unfinished, Closed, DatabaseChanged, Unavailable):
            raise  # these are not the decision's answer, and a lookup would not help
        except Exception as error:
            failure = error
        finally:
            decision.is_over = True
        # All streams of a write have the same key, so any of them finds its id.
        stream = decision.first_stream or stream

        if failure is None and decision.events:
            try:
                return await decision.commit()
            except DuplicateId:
                if receipt := await written(scope, id, stream):
                    return receipt
                raise
            except Conflict as error:
                # With unchanged reads, another run would break require_none again.
                may_be_final = decision.forbidden and error.sequence is not None
                if may_be_final and not await decision.find_change():
                    # The server's message quotes the filter, whose tags can be personal data.
                    message = "an event that require_none forbids already exists"
                    raise Conflict(message, sequence=error.sequence, already_exists=True) from None
                conflict = error
        else:
            if given_id is not None and (receipt := await _earlier_write(scope, stream, id)):
                return receipt
            # Several reads can show a state that never existed, such as half of a transfer.
            change = await decision.find_change() if decision.read_count > 1 else None
            if change is None:
                if failure is not None:
                    raise failure
                return Receipt(id, {}, {}, partition=None, position=None, repeated=False)
            conflict = change

        conflicts += 1
        if conflicts > limits.CONFLICT_RETRIES_MAX:
            raise conflict from failure
        pause = backoff(
            conflicts, limits.CONFLICT_PAUSE_MIN_SECONDS, limits.CONFLICT_PAUSE_MAX_SECONDS
        )
        await client.pause(jitter(pause))


async def _earlier_write(scope: Scope, stream: str | None, id: str) -> Receipt | None:
    try:
        return await written(scope, id, stream)
    except Invalid as error:
        # Only the rule `single` has ids without a key. Under other rules, a decision that rejects
        # its input before it names a valid stream must still report its own error.
        if scope.key_name is None and error.code == "INVALIDARG":
            return None
        raise
