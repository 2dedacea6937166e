"""Keeps a read model exact, by committing each page of events together with a mark.

The saved mark is the only truth. It is read again after every commit, so the application does not
have to report that another process was faster, and a commit with an unknown outcome is harmless.
"""

import asyncio
import re
import time
from collections.abc import Callable, Sequence
from typing import Any

from . import _limits as limits
from ._errors import DatabaseChanged, Invalid, WaitTimeout
from ._events import POSITION, Row, decode_maps
from ._filter import Filter, Match, alternatives, joined
from ._log import log
from ._runtime import Unfinished
from ._scope import Scope
from ._supervisor import Consumer, HandlerTimeout, Supervisor, failure_delay
from ._tracing import handler_span
from ._values import Receipt, Word, check_names, sequences_by_id
from ._wait import Wait

_ORDER = ("ORDERED", "WITHPOSITION")
_BLOCK = ("BLOCK", round(limits.WORKER_BLOCK_SECONDS * 1000))


class Projector:
    def __init__(
        self,
        scope: Scope,
        filters: Sequence[Filter],
        match: Match,
        read_mark: Callable[[], object],
    ) -> None:
        check_names(match, Match)
        scope.check_spans_streams()
        self.client = scope.client
        self.client.runtime.check_callback(read_mark)
        self.filter = joined(alternatives(scope, filters, match))
        self.read_mark = read_mark

    def start(
        self, started: set[Supervisor], commit: Callable[..., object], handler_timeout: float
    ) -> Supervisor:
        self.client.runtime.check_callback(commit)
        worker = Supervisor(self.client, started, "a projection", handler_timeout)
        return worker.start([_ProjectionConsumer(worker, self, commit)])

    def position_of(self, mark: object) -> str:
        """Returns the position in a mark, or an empty string if there is no mark."""
        if mark is None or mark == "":
            return ""
        match = isinstance(mark, str) and re.fullmatch(f"([0-9a-f-]{{36}}):({POSITION})", mark)
        if not match:
            raise Invalid(
                f"`position` has returned {mark!r:.100}: "
                "return the string that commit got as `new`, or None before the first commit"
            )
        if match[1] != self.client.database_id:
            raise DatabaseChanged(
                f"the projection was built from database {match[1]}, not {self.client.database_id}"
                ": check the address, or after a restore delete the read model and its mark"
            )
        return match[2]

    async def wait(self, receipt: Receipt | str, timeout: float) -> None:
        wait = Wait(timeout)
        wait.late = WaitTimeout(
            "the projection has not reached the write in time: check that a process has started "
            "it, and see its log",
            stream=next(iter(sequences_by_id(receipt)), "") if isinstance(receipt, Receipt) else "",
        )
        self.client.check_open()
        is_latest = receipt == "latest" or (isinstance(receipt, Receipt) and not receipt.position)
        if isinstance(receipt, Receipt):
            if receipt.partition is None:
                return
            # The newest matching event is at or after those of the write.
            target = receipt.position or await self._first_match(wait, "LATEST", "REV")
        elif receipt == "latest":
            target = await self._first_match(wait, "LATEST", "REV")
        elif isinstance(receipt, str) and re.fullmatch(POSITION, receipt):
            target = receipt
        else:
            raise Invalid(f"wait needs a receipt, a position or 'latest', not {receipt!r:.100}")
        missing, pause = "", limits.MARK_POLL_MIN_SECONDS
        while (reached := await self._reached(wait)) < target:
            if reached >= missing:
                missing = await self._first_match(wait, reached or 0)
                if not missing or missing > target:
                    return
            wait.check()
            await self.client.pause(min(pause, wait.left()))
            pause = min(2 * pause, limits.MARK_POLL_MAX_SECONDS)
        if is_latest and reached > target:
            # The server refuses the mark if it has lost that event.
            await self._first_match(wait, reached)

    async def _reached(self, wait: Wait) -> str:
        runtime = self.client.runtime
        cancellations = runtime.cancellations()
        while True:
            try:
                limit = wait.ends_at - time.monotonic()
                mark = await runtime.within(limit, runtime.invoke(self.read_mark))
            except (Exception, asyncio.CancelledError) as error:
                if isinstance(error, Unfinished) or runtime.cancellations() > cancellations:
                    raise
                if not wait.left():
                    raise wait.late from error
                await self.client.pause(min(limits.MARK_POLL_MAX_SECONDS, wait.left()))
            else:
                return self.position_of(mark)

    async def _first_match(self, wait: Wait, cursor: Word, *direction: Word) -> str:
        while True:
            options = (*direction, *self.filter, "NOPAYLOAD", "COUNT", limits.PROBE_EVENTS)
            page = await self.client.request(("EALL", cursor, *_ORDER, *options), wait=wait)
            for entry in page[b"events"]:
                if not Row.from_map(entry).is_snapshot:
                    return str(entry[b"position"].decode())
            if not page[b"has_more"]:
                return ""
            wait.check_grace()
            cursor = page[b"cursor"]


class _ProjectionConsumer(Consumer):
    def __init__(
        self, worker: Supervisor, projector: Projector, commit: Callable[..., object]
    ) -> None:
        super().__init__(worker)
        self._client = worker.client
        self._projector = projector
        self._commit = commit
        self._cursor: Word = 0
        self._cursor_follows = ""  # the position of the last matching event before the cursor
        self._position = ""  # that of the last mark
        self._has_warned_of_trim = False
        self._failures = 0
        self._has_update_failed = False
        self._retry_at = 0.0
        self._unsaved_commits = 0
        # The position before the last commit, and its error. The next mark shows its outcome.
        self._last_commit: tuple[str, Exception | None] | None = None

    async def consume(self) -> None:
        await self._client.pause(self._retry_at - time.monotonic(), self.worker.check_running)
        try:
            mark = await self.call(self._projector.read_mark)
        except Unfinished:
            raise
        except Exception as error:
            return self._fail("read the mark of", error)
        self.worker.is_failing = self._has_update_failed
        position = self._projector.position_of(mark)
        if position < self._position:  # a rebuild has begun
            self._has_warned_of_trim = False
        self._position = position
        if not self._check_last_commit(position):
            return None
        if position != self._cursor_follows:
            self._cursor, self._cursor_follows = position or 0, position
        page = await self._next_page()
        if page is None:
            self._succeed()
            return None
        try:
            events = decode_maps(self._client.types, page[b"events"])
        except Invalid as error:
            return self._fail("update", error)
        last = events[-1].position or ""
        self._client.observe(last)
        self._cursor, self._cursor_follows = page[b"cursor"], last
        self._last_commit = position, None
        try:
            with handler_span(None, events):
                await self.call(self._commit, events, mark, f"{self._client.database_id}:{last}")
        except Unfinished:
            raise
        except Exception as error:
            self._last_commit = position, error
        return None

    def _check_last_commit(self, position: str) -> bool:
        if self._last_commit is None:
            return True
        (before, error), self._last_commit = self._last_commit, None
        if position != before:
            self._succeed()
            self._unsaved_commits = 0
            if error:
                log.info("a commit of a projection has failed, but the mark has moved: %r", error)
            return True
        if error:
            self._fail("update", error)
            return False
        # This happens once if the read model is reset right after its first commit.
        self._unsaved_commits += 1
        if self._unsaved_commits > 1:
            raise Invalid(
                "commit did not save the mark, so events would be applied again and again: "
                "replace `old` with `new` in its transaction, where `position` reads it"
            )
        return True

    async def _next_page(self) -> dict[bytes, Any] | None:
        """Returns None when it is time to read the mark again."""
        options = (*_ORDER, "WHOLE", *self._projector.filter, "COUNT", limits.PAGE_EVENTS, *_BLOCK)
        deadline = time.monotonic() + limits.MARK_INTERVAL_SECONDS
        while time.monotonic() < deadline:
            words = ("EALL", self._cursor, *options)
            page: dict[bytes, Any] = await self.worker.request(
                words, block=limits.WORKER_BLOCK_SECONDS
            )
            self.worker.check_running()
            if page.get(b"trimmed") and not self._has_warned_of_trim:
                self._has_warned_of_trim = True
                log.warning(
                    "a projection has passed trimmed events, which may belong to other streams: "
                    "if a trim or retention rule covers its own, its read model may lack them"
                )
            if not all(Row.from_map(entry).is_snapshot for entry in page[b"events"]):
                return page
            self._cursor = page[b"cursor"]
        return None

    def _succeed(self) -> None:
        self._failures, self._has_update_failed, self.worker.is_failing = 0, False, False

    def _fail(self, action: str, error: BaseException) -> None:
        self._has_update_failed |= action == "update"
        log.error("failed to %s a projection, retrying", action, exc_info=error)
        self._failures, self.worker.is_failing = self._failures + 1, True
        self._retry_at = time.monotonic() + failure_delay(self._failures)

    async def time_out(self, error: HandlerTimeout) -> Consumer:
        successor = _ProjectionConsumer(self.worker, self._projector, self._commit)
        successor._failures = self._failures
        successor._position = self._position
        successor._has_warned_of_trim = self._has_warned_of_trim
        successor._fail("update", error)
        return successor
