"""Passes the events of a consumer group to a handler.

Each consumer has two threads or tasks. One reads batches, runs the handler and ends deliveries.
The other acknowledges progress and renews the lease. It only ever sends the sequence of the first
unfinished event, so it can neither end a delivery nor acknowledge too much.

A stopping worker lets its read finish. The server might have sent a batch, whose lease would
otherwise expire as a failed try.
"""

import asyncio
import os
import socket
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

from . import _limits as limits
from ._client import Client, backoff, log
from ._errors import Closed, Error, Invalid, NotFound, Park, Unavailable
from ._events import FIELDS, Row, decode_row
from ._group import GroupCommands
from ._runtime import Unfinished
from ._tracing import handler_span
from ._values import Word, check_seconds

# Identifies one call of a handler. Tasks that the handler starts inherit it.
_call: ContextVar[object] = ContextVar("sierradb_handler_call", default=None)


class Consumers:
    """The consumers of one worker. It stays in `started` until its result has been reported."""

    def __init__(
        self,
        group: GroupCommands,
        started: set["Consumers"],
        handler: Callable[[Any], object],
        concurrency: int,
        handler_timeout: float,
        *,
        in_batches: bool,
    ) -> None:
        self.client = group.client
        self.client.runtime.check_callback(handler)
        if type(concurrency) is not int or not 1 <= concurrency <= limits.CONCURRENCY_MAX:
            raise Invalid(f"concurrency must be 1 to {limits.CONCURRENCY_MAX}, not {concurrency!r}")
        self.group = group.name
        self._handler = handler
        self._running_calls: set[object] = set()
        self.handler_timeout = check_seconds("handler_timeout", handler_timeout)
        self.in_batches = in_batches
        self.is_stopping = False
        self._error: BaseException | None = None
        self._started = started
        self._tasks: list[Callable[[], bool]] = []
        # In this order, a `close` on another thread either sees the worker or refuses it.
        started.add(self)
        if not self.client.accepts_workers:
            started.discard(self)
            raise Closed("the store is closed")
        for _ in range(concurrency):
            consumer = _Consumer(self)
            for work in (consumer.consume, consumer.keep_leases):
                name = f"sierradb-{self.group}"
                self._tasks.append(self.client.runtime.spawn(name, self._supervise(work)))

    async def stop(self) -> None:
        self.is_stopping = True
        if _call.get() not in self._running_calls:  # a handler cannot wait for itself
            await self.join()

    async def join(self) -> None:
        if _call.get() in self._running_calls:
            raise Invalid("a handler cannot wait for its own worker: call stop instead")
        while any(is_running() for is_running in self._tasks):
            await self.client.runtime.sleep(limits.TICK_SECONDS)
        self._started.discard(self)
        if self._error is not None:
            raise self._error

    async def call_handler(self, argument: object) -> None:
        _call.set(call := object())
        self._running_calls.add(call)
        try:
            await self.client.runtime.invoke(self._handler, argument)
        finally:
            self._running_calls.remove(call)

    def check_running(self) -> None:
        if self.is_stopping:
            raise Closed("the worker is stopping")

    async def _supervise(self, work: Callable[[], Awaitable[None]]) -> None:
        try:
            await work()
        except Closed:
            pass  # the worker or its store has ended a wait
        except asyncio.CancelledError:
            self._error = self._error or Error(f"a worker of group {self.group!r} was cancelled")
            raise
        except BaseException as error:
            self._error = self._error or error
            log.error("a worker of group %s has stopped: %r", self.group, error)
            if isinstance(error, KeyboardInterrupt | GeneratorExit):
                raise
        finally:
            self.is_stopping = True


async def close(client: Client, started: set[Consumers]) -> None:
    """Stops all workers before the connections, which their handlers may still need."""
    client.accepts_workers = False
    workers = list(started)
    for worker in workers:
        worker.is_stopping = True
    errors = []
    try:
        for worker in workers:
            try:
                await worker.stop()
            except Exception as error:
                errors.append(error)
    finally:
        await client.close()
    if errors:
        raise errors[0]


@dataclass
class _Delivery:
    partition: int
    number: int
    lease: float
    next: int  # the sequence of the first unfinished event
    acknowledged: int
    renewed_at: float  # when the request was sent, because the lease starts no earlier
    handler_started_at: float
    is_over: bool = False


class _Consumer:
    def __init__(self, worker: Consumers) -> None:
        self._worker = worker
        self._client = worker.client
        self._name = f"{socket.gethostname()[:64]}-{os.urandom(8).hex()}"
        self._lease: float | None = None
        self._delivery: _Delivery | None = None

    async def consume(self) -> None:
        block = limits.WORKER_BLOCK_SECONDS
        whole = ("WHOLE",) if self._worker.in_batches else ()
        options: list[Word] = ["BLOCK", round(block * 1000), "WITHPOSITION", *whole, *FIELDS]
        while not self._worker.is_stopping:
            try:
                lease = self._lease = self._lease or (await self._send("INFO"))[b"lease"] / 1000
                sent = time.monotonic()
                if batch := await self._send("READ", self._name, *options, block=block):
                    await self._handle(batch, lease, sent)
            except Unavailable as error:
                log.warning("failed to read group %s, retrying: %s", self._worker.group, error)
            finally:
                self._delivery = None

    async def keep_leases(self) -> None:
        while not self._worker.is_stopping or self._delivery:
            await self._client.runtime.sleep(min(limits.TICK_SECONDS, (self._lease or 1) / 6))
            delivery, now = self._delivery, time.monotonic()
            if delivery is None or delivery.is_over:
                continue
            is_overdue = now - delivery.handler_started_at > self._worker.handler_timeout
            needs_renewal = not is_overdue and now - delivery.renewed_at > delivery.lease / 3
            if needs_renewal or delivery.next > delivery.acknowledged:
                # A stopping worker does not retry requests, but its handler still needs the lease.
                with suppress(Closed):
                    await self._renew(delivery)
            elif now - delivery.renewed_at > delivery.lease:
                self._abandon(delivery, "the handler has exceeded handler_timeout")

    async def _handle(self, batch: dict[bytes, Any], lease: float, sent: float) -> None:
        worker = self._worker
        if position := batch.get(b"position"):
            self._client.observe(position.decode())
        rows = [Row._make(row) for row in batch[b"events"]]
        first = rows[0].partition_sequence if rows else batch[b"next"]
        delivery = self._delivery = _Delivery(
            partition=batch[b"partition"],
            number=batch[b"delivery"],
            lease=lease,
            next=first,
            acknowledged=first,
            renewed_at=sent,
            handler_started_at=time.monotonic(),
        )
        rows = [row for row in rows if not row.is_snapshot]
        for step in [rows] if worker.in_batches and rows else [[row] for row in rows]:
            delivery.handler_started_at = time.monotonic()
            if not worker.in_batches:
                delivery.next = step[0].partition_sequence
            # After a pause or an outage, another worker may already have these events.
            if not delivery.is_over and time.monotonic() - delivery.renewed_at > lease * 2 / 3:
                await self._renew(delivery)
            if delivery.is_over:
                return
            if worker.is_stopping:
                await self._end(delivery, "RELEASE", delivery.next)
                return
            try:
                events = [decode_row(self._client.codec, row, delivery.number) for row in step]
                with handler_span(worker.group, events):
                    await worker.call_handler(events if worker.in_batches else events[0])
            except Unfinished:
                await self._end(delivery, "RELEASE", delivery.next)
                raise
            except Exception as error:
                # The batch counts the tries of its first event only.
                tries = batch[b"tries"] if delivery.next == first else 1
                await self._fail(delivery, step[0], tries, error)
                return
        await self._end(delivery, "ACK", batch[b"next"])

    async def _fail(self, delivery: _Delivery, row: Row, tries: int, error: Exception) -> None:
        place = (self._worker.group, row.stream_version, row.stream_id.decode())
        log.error("failed to handle group %s from version %d of %r", *place, exc_info=error)
        if isinstance(error, Park) and not self._worker.in_batches:
            reason = (str(error) or "Park").encode(errors="replace")
            await self._end(delivery, "PARK", delivery.next, reason)
        else:
            delay = backoff(tries, limits.FAIL_DELAY_MIN_SECONDS, limits.FAIL_DELAY_MAX_SECONDS)
            failed = "*" if self._worker.in_batches else delivery.next
            # A message can quote the payload, and erasure does not remove the reason.
            await self._end(delivery, "FAIL", failed, round(delay * 1000), type(error).__name__)

    async def _renew(self, delivery: _Delivery) -> None:
        next, sent = delivery.next, time.monotonic()
        try:
            await self._report(delivery, "ACK", next)
        except (NotFound, Unavailable) as error:
            if not delivery.is_over:
                self._abandon(delivery, error)
        else:
            delivery.acknowledged, delivery.renewed_at = next, sent

    async def _end(self, delivery: _Delivery, subcommand: str, *arguments: Word) -> None:
        delivery.is_over = True
        try:
            await self._report(delivery, subcommand, *arguments)
        except (NotFound, Unavailable, Closed) as error:
            self._abandon(delivery, error)

    def _abandon(self, delivery: _Delivery, cause: object) -> None:
        delivery.is_over = True
        self._lease = None  # an update may have shortened it
        log.warning("a batch of group %s will be delivered again: %s", self._worker.group, cause)

    async def _report(self, delivery: _Delivery, subcommand: str, *arguments: Word) -> None:
        worker, partition = self._worker, delivery.partition
        words = ("EGROUP", subcommand, worker.group, partition, delivery.number, *arguments)
        await self._client.request(words, partition, worker=worker.check_running)

    async def _send(self, subcommand: str, *arguments: Word, block: float = 0) -> Any:
        words = ("EGROUP", subcommand, self._worker.group, *arguments)
        return await self._client.request(words, block=block, worker=self._worker.check_running)
