"""The blocking API. `sierradb.asyncio` wraps the same coroutines, and must match this file."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Generic, Self, Unpack
from uuid import UUID

from . import _erase, _load, _supervisor, _transact, _worker, _write
from ._client import Client
from ._filter import Filter, Match
from ._group import GroupCommands, GroupOptions, SeekOptions, Target, UpdateOptions
from ._limits import HANDLER_TIMEOUT_SECONDS, TIMEOUT_SECONDS
from ._options import Options
from ._projection import Projector
from ._read import AllPager, Pager, StreamPager
from ._runtime import Threads, run
from ._scope import Scope
from ._supervisor import Supervisor
from ._values import (
    E,
    Event,
    Events,
    Expect,
    GroupInfo,
    Loaded,
    Model,
    ParkedStream,
    Receipt,
    S,
    Word,
)


def connect(addresses: str | Sequence[str], **options: Unpack[Options]) -> "Store[E]":
    """Connects to the first node that answers. An address is host:port or a redis[s]:// URL."""
    client = Client(Threads(), addresses, options)
    run(client.open())
    return Store(Scope(client), set())


class Store(Generic[E]):
    """A database. Threads and forked processes can share it."""

    def __init__(self, scope: Scope, workers: set[Supervisor]) -> None:
        self._scope = scope
        self._client = scope.client
        self._workers = workers

    @property
    def database_id(self) -> str:
        """Save this id with positions, and pass it to `connect` to detect a restore."""
        return self._client.database_id

    def tenant(self, name: str | None) -> "Store[E]":
        """Returns a store that reaches only this tenant, and puts `@name/` before all names.

        It shares the connections. None raises `Invalid`, so that no write misses its tenant.
        """
        return Store(self._scope.of_tenant(name), self._workers)

    def keyed(self, key: str) -> "Store[E]":
        """Returns a store whose streams all have this key. It shares the connections."""
        return Store(self._scope.keyed(key), self._workers)

    def append(
        self, stream: str, events: Events[E], *, expect: Expect | None = None, id: str | None = None
    ) -> Receipt:
        """Stores an event or a list of events atomically, and at most once for each `id`."""
        return run(_write.append(self._scope, stream, events, expect, id))

    def transact(
        self, decide: Callable[["Transaction[E]"], object], *, id: str | None = None
    ) -> Receipt:
        """Stores what `decide` appends, and runs it again if anything that it read has changed.

        `decide` must have no side effects. If `id` is already stored, that write's receipt is
        returned, whatever `decide` concludes now.
        """
        work = _transact.transact(self._scope, lambda tx: decide(Transaction(tx)), id)
        return run(work)

    def load(self, model: Model[S], stream: str) -> Loaded[S]:
        """Returns the state and version of a stream."""
        return run(_load.load(self._scope, model, stream))

    def read(
        self, stream: str, *, start: int | None = None, backward: bool = False, follow: bool = False
    ) -> "Reader[E]":
        """Iterates over a stream from the version `start`. `follow` waits for new events."""
        return Reader(StreamPager(self._scope, stream, start, backward=backward, follow=follow))

    def read_all(
        self,
        *filters: Filter,
        after: str | None = None,
        backward: bool = False,
        follow: bool = False,
        **match: Unpack[Match],
    ) -> "Reader[E]":
        """Iterates over the events of all streams in one order, after a position or "latest"."""
        return Reader(
            AllPager(self._scope, filters, match, after, backward=backward, follow=follow)
        )

    def written(self, id: str, *, stream: str | None = None) -> Receipt | None:
        """Finds a write. Name one of its streams, unless the store has a tenant or one key."""
        return run(_write.written(self._scope, id, stream))

    def group(self, name: str, *filters: Filter, **options: Unpack[GroupOptions]) -> "Group[E]":
        """Creates or opens a consumer group. Times are in seconds."""
        commands = GroupCommands(self._scope, name)
        run(commands.open(filters, options))
        return Group(commands, self._workers)

    def projection(
        self, *filters: Filter, position: Callable[[], str | None], **match: Unpack[Match]
    ) -> "Projection[E]":
        """Describes an exact read model. `position` returns its saved mark, or None."""
        return Projection(Projector(self._scope, filters, match, position), self._workers)

    def erase(self, stream: str, *, reason: str | None = None) -> None:
        """Permanently erases the content of a stream and of its snapshots on all nodes."""
        run(_erase.erase(self._scope, stream, reason))

    def erase_tenant(self, name: str, *, reason: str | None = None) -> None:
        """Closes a tenant for writes, and permanently erases the content of all of its streams."""
        run(_erase.erase_tenant(self._scope, name, reason))

    def call(self, *words: Word) -> Any:
        """Sends any other command once, and returns its reply. Strings and dict keys are bytes."""
        return run(self._client.call(words))

    def close(self, *, timeout: float | None = None) -> None:
        """Stops workers, ends waiting reads and closes the connections, for all tenants and keys.

        `timeout` is that of `Worker.stop`, for all workers together.
        """
        run(_supervisor.close(self._client, self._workers, timeout))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Transaction(Generic[E]):
    """The argument of `decide`. Everything that it reads becomes a condition of its write."""

    def __init__(self, decision: _transact.Decision) -> None:
        self._decision = decision

    def load(self, model: Model[S], stream: str) -> S:
        """Returns the state of a stream, including what this transaction has appended to it."""
        return run(self._decision.load(model, stream))

    def query(self, *filters: Filter, **match: Unpack[Match]) -> list[Event[E]]:
        """Returns the matching stored events of the store's tenant or key."""
        return run(self._decision.query(filters, match))

    def require_none(self, *filters: Filter, **match: Unpack[Match]) -> None:
        """Makes the write fail with `Conflict` if an event of the tenant or key matches.

        That includes the events that this transaction has appended so far.
        """
        self._decision.require_none(filters, match)

    def append(self, stream: str, events: Events[E]) -> None:
        """Adds an event or a list of events to the write."""
        self._decision.append(stream, events)

    def uuid(self) -> UUID:
        """Returns a new id, which is the same whenever a request with this write id is repeated."""
        return self._decision.uuid()


class Reader(Generic[E]):
    """An iterator of events for one consumer. After an error, it continues at the same place."""

    def __init__(self, pager: Pager) -> None:
        self._pager = pager

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event[E]:
        event = run(self._pager.next_event())
        if event is None:
            raise StopIteration
        return event

    def pages(self) -> Iterator[list[Event[E]]]:
        """Yields lists of events. Those of a forward `read_all` never split a transaction."""
        return iter(lambda: run(self._pager.next_page()), [])


class Group(Generic[E]):
    """A consumer group, which delivers each event at least once to one of its workers."""

    def __init__(self, commands: GroupCommands, workers: set[Supervisor]) -> None:
        self.name = commands.name
        self._commands = commands
        self._workers = workers

    def start(
        self,
        handler: Callable[[Event[E]], object],
        *,
        concurrency: int = 1,
        handler_timeout: float = HANDLER_TIMEOUT_SECONDS,
    ) -> "Worker":
        """Calls `handler` for each event in the background, and again later if it fails."""
        arguments = (self._commands, self._workers, handler, concurrency, handler_timeout)
        return Worker(_worker.start(*arguments, in_batches=False))

    def start_batches(
        self,
        handler: Callable[[list[Event[E]]], object],
        *,
        concurrency: int = 1,
        handler_timeout: float = HANDLER_TIMEOUT_SECONDS,
    ) -> "Worker":
        """Calls `handler` with whole transactions. The group must not have tries or lanes."""
        arguments = (self._commands, self._workers, handler, concurrency, handler_timeout)
        return Worker(_worker.start(*arguments, in_batches=True))

    def wait(self, receipt: Receipt, *, timeout: float = TIMEOUT_SECONDS) -> None:
        """Waits until the group has handled a write, or raises `WaitTimeout` or `Parked`."""
        run(self._commands.wait(receipt, timeout))

    def info(self) -> GroupInfo:
        """Returns the group's progress and settings."""
        return run(self._commands.info())

    def update(self, **options: Unpack[UpdateOptions]) -> None:
        """Changes the given settings. None turns `tries` or `revisit` off."""
        run(self._commands.update(options))

    def seek(self, to: Target, *filters: Filter, **options: Unpack[SeekOptions]) -> None:
        """Moves the group, and drops its parked streams. A filter replaces the old one.

        "current" keeps its positions. So does "pending", but it goes back to parked events.
        """
        run(self._commands.seek(to, filters, options))

    def parked(self) -> list[ParkedStream]:
        """Returns up to 10,000 parked streams."""
        return run(self._commands.parked())

    def retry(self, stream: str | None = None, *, start: int | None = None) -> int:
        """Retries all parked streams, or one from the version `start`. Returns their number."""
        return run(self._commands.retry(stream, start))


class Projection(Generic[E]):
    """A read model that gets each matching event exactly once, in the order of `read_all`."""

    def __init__(self, projector: Projector, workers: set[Supervisor]) -> None:
        self._projector = projector
        self._workers = workers

    def start(
        self,
        commit: Callable[[list[Event[E]], Any, str], object],
        *,
        handler_timeout: float = HANDLER_TIMEOUT_SECONDS,
    ) -> "Worker":
        """Calls `commit(events, old, new)` in the background. Several processes may do so.

        In one transaction, `commit` must replace the mark `old` with `new` and apply the events.
        If the saved mark is not `old`, it must change nothing.
        """
        return Worker(self._projector.start(self._workers, commit, handler_timeout))

    def wait(self, receipt: Receipt | str, *, timeout: float = TIMEOUT_SECONDS) -> None:
        """Waits until the read model includes a write, a position or the "latest" event."""
        run(self._projector.wait(receipt, timeout))


class Worker:
    """Handles events until `stop` or a permanent error, which `stop` and `join` raise."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor

    @property
    def is_healthy(self) -> bool:
        """Whether the worker runs, reaches the database, and has no handler that hangs."""
        return self._supervisor.is_healthy

    def stop(self, *, timeout: float | None = None) -> None:
        """Waits for the running handlers, and gives the other events back to the group.

        After `timeout`, it logs a warning and returns. Their events are then delivered again.
        """
        run(self._supervisor.stop(timeout))

    def join(self) -> None:
        """Waits until the worker has stopped."""
        run(self._supervisor.join())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
