"""The two clients that run throughout the scenario: a writer, and a watcher of database ids."""

import contextlib
import itertools
import random
import threading
import time
import uuid
from datetime import UTC, datetime
from pathlib import Path

from commands import require, spawn, wait_until
from kubelet import Kubelet
from resp import Connection, Login, ServerError

# Enough streams to cover every bucket, which `Writer.verify` checks.
STREAMS = [f"order-{it}" for it in range(16)]
APPEND_INTERVAL_SECONDS = 0.02
# After this time without a reply, the writer tries another pod.
REQUEST_SECONDS = 3
RETRYABLE = ("TRYAGAIN", "CLUSTERDOWN", "TIMEOUT", "MISCONF", "WRITEERR")


class Writer:
    """Appends to each stream in turn, through a random ready pod.

    It retries an event until it is acknowledged, so one stalled bucket shows as a pause.
    """

    def __init__(self, kubelet: Kubelet, log: Path) -> None:
        self._kubelet, self._log = kubelet, log
        self._acknowledged: dict[str, list[str]] = {it: [] for it in STREAMS}
        self._partitions: set[int] = set()
        self._connections: dict[str, Connection] = {}
        self._may_append = threading.Event()
        self._appending = threading.Lock()
        self._last_ack = time.monotonic()
        self.login: Login | None = None
        self.count = 0
        self.longest_pause_seconds = 0.0
        spawn(self._write)

    def resume(self) -> None:
        """The time for which the writer was suspended does not count as a pause."""
        self._last_ack = time.monotonic()
        self._may_append.set()

    def suspend(self) -> None:
        """Returns once no append is in flight."""
        self._may_append.clear()
        wait_until("the last append", lambda: not self._appending.locked())

    def wait_for_every_stream(self) -> None:
        target = self.count + len(STREAMS)
        wait_until("an append to every stream", lambda: self.count >= target)

    def forget(self) -> None:
        """Prepares the suspended writer for a new, empty database."""
        self._acknowledged = {it: [] for it in STREAMS}

    def verify(self, connection: Connection, pod: str) -> None:
        """Checks that the pod has each acknowledged event once, at its version, and no other."""
        buckets = connection.call("ECLUSTER", "PARTITIONS")
        for bucket in buckets:
            require(self._partitions & set(bucket["partitions"]), "a bucket has had no appends")
        for stream, acknowledged in self._acknowledged.items():
            stored: list[str] = []
            while True:
                start = str(len(stored))
                page = connection.call(
                    "ESCAN", stream, start, "+", "COUNT", "1000", "FIELDS", "1", "event_id"
                )
                stored += [row[0] for row in page["events"]]
                if not page["has_more"]:
                    break
            lost = len(set(acknowledged) - set(stored))
            require(
                stored == acknowledged,
                f"{pod} has {len(stored)} events in {stream}, "
                f"but {len(acknowledged)} were acknowledged, of which it lacks {lost}",
            )

    def _write(self) -> None:
        for stream in itertools.cycle(STREAMS):
            self._may_append.wait()
            with self._appending:
                if self._may_append.is_set():
                    self._append(stream)
            time.sleep(APPEND_INTERVAL_SECONDS)

    def _append(self, stream: str) -> None:
        event_id = str(uuid.uuid4())
        while (reply := self._try("EAPPEND", stream, "Placed", "EVENT_ID", event_id)) is None:
            time.sleep(APPEND_INTERVAL_SECONDS)
        now, version = time.monotonic(), len(self._acknowledged[stream])
        require(
            reply["stream_version"] == version,
            f"{stream} has {version} acknowledged events, but the next one got {reply}",
        )
        pause = now - self._last_ack
        if pause > 0.5:
            self._note(f"paused for {pause:.2f} s")
        self.longest_pause_seconds = max(self.longest_pause_seconds, pause)
        self._last_ack = now
        self._acknowledged[stream].append(event_id)
        self._partitions.add(reply["partition_id"])
        self.count += 1

    def _try(self, *request: str) -> dict[str, int] | None:
        ready = [at for pod in self._kubelet.pods("server") if pod.is_ready and (at := pod.address)]
        self._connections = {at: it for at, it in self._connections.items() if at in ready}
        if not ready or self.login is None:
            return None
        address = random.choice(ready)
        try:
            if address not in self._connections:
                self._connections[address] = Connection(address, self.login, REQUEST_SECONDS)
            return dict(self._connections[address].call(*request))
        except (OSError, ServerError) as error:
            if isinstance(error, ServerError) and not str(error).startswith(RETRYABLE):
                raise
            self._note(f"{address}: {error!r}")
            self._connections.pop(address, None)
            return None

    def _note(self, text: str) -> None:
        with self._log.open("a") as file:
            file.write(f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ} {text}\n")


class Watcher:
    """Asks every pod for its database id, whether it is ready or not."""

    def __init__(self, kubelet: Kubelet) -> None:
        self._kubelet = kubelet
        self.login: Login | None = None
        # The id that each address has given. Two addresses with different ids fail the run.
        self.answers: dict[str, str] = {}
        spawn(self._watch)

    def _watch(self) -> None:
        while True:
            for pod in self._kubelet.pods("server"):
                if (address := pod.address) and (login := self.login):
                    # The port is closed until the pod is a member.
                    with contextlib.suppress(OSError):
                        self.answers[address] = Connection(address, login, 1).database_id
                    ids = set(self.answers.copy().values())
                    require(len(ids) <= 1, f"{pod.name} answers as a second database: {ids}")
            time.sleep(0.3)
