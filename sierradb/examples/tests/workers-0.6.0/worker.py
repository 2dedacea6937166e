"""A worker loop for consumer groups. Copy this file into your application; it needs redis-py.

See sierradb/docs/guide/consumer-groups.md.
"""

import logging
import random
import socket
import time
import uuid
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import redis
from redis import exceptions

BLOCK_MS = 1000  # also the time that an idle worker needs to stop
TIMEOUT_SECONDS = 15
BACKOFF_MIN_SECONDS = 0.05
BACKOFF_MAX_SECONDS = 2.0
TEMPORARY_CODES = ("TRYAGAIN", "CLUSTERDOWN", "TIMEOUT", "MISCONF", "READERR", "WRITEERR")

Command = Sequence[str | bytes | int]

log = logging.getLogger(__name__)


class Stopped(Exception):
    """A command was not retried, because the application is stopping."""


class Connection:
    """A connection to one of several nodes of a database, for use by one thread.

    An address is `host:port` or a `redis://` or `rediss://` URL. After a temporary failure, the
    command is sent to the next address, so every command must be safe to send twice.
    """

    def __init__(self, addresses: Sequence[str], database_id: str | None = None) -> None:
        self.database_id = database_id
        self.is_stopping = False
        self._urls = [url if "://" in url else f"redis://{url}" for url in addresses]
        self._index = random.randrange(len(self._urls))
        self._connection: Any = None

    def call(self, *command: str | bytes | int) -> Any:
        return self.call_all([command])[0]

    def call_all(self, commands: Sequence[Command]) -> list[Any]:
        """Sends commands as a pipeline, and retries all of them until none fails temporarily."""
        delay = BACKOFF_MIN_SECONDS
        while True:
            try:
                return self._send(commands)
            except exceptions.RedisError as error:
                self.close()  # other replies of the pipeline may be unread
                if not is_temporary(error):
                    raise
                if self.is_stopping:
                    raise Stopped from error
                log.warning("retrying %s: %s", commands[0][0], error)
            self._index = (self._index + 1) % len(self._urls)
            time.sleep(random.uniform(delay / 2, delay))
            delay = min(2 * delay, BACKOFF_MAX_SECONDS)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.disconnect()
            self._connection = None

    def _send(self, commands: Sequence[Command]) -> list[Any]:
        if self._connection is None:
            self._connect()
        self._connection.send_packed_command(self._connection.pack_commands(commands))
        return [self._connection.read_response() for _ in commands]

    def _connect(self) -> None:
        # redis.Redis would reconnect silently, without the check of the database id.
        self._connection = redis.ConnectionPool.from_url(
            self._urls[self._index],
            protocol=3,
            socket_timeout=TIMEOUT_SECONDS,
            socket_connect_timeout=TIMEOUT_SECONDS,
        ).make_connection()
        # A restored database reuses sequences and delivery numbers. It replies with INVALIDARG.
        expected = ("DATABASE_ID", self.database_id) if self.database_id else ()
        self._connection.send_command("HELLO", 3, *expected)
        self.database_id = self._connection.read_response()[b"database_id"].decode()


def is_temporary(error: exceptions.RedisError) -> bool:
    if isinstance(error, exceptions.AuthenticationError):
        return False
    temporary = (
        exceptions.ConnectionError,
        exceptions.TimeoutError,
        exceptions.TryAgainError,
        exceptions.ClusterDownError,
    )
    # redis-py leaves the error code in the text unless it has a class for it.
    return isinstance(error, temporary) or str(error).startswith(TEMPORARY_CODES)


@dataclass(frozen=True)
class Event:
    """An event, with the partition and number of its delivery."""

    partition: int
    delivery: int
    partition_sequence: int
    stream_version: int
    stream_id: str
    event_name: str
    payload: bytes
    is_erased: bool  # the payload is then empty


# The fields that the server sends. To get others, add them here and to Event.
FIELDS = ("partition_sequence", "stream_version", "stream_id", "event_name", "payload")


class Worker:
    """Passes the events of a group to a handler, in order within each partition.

    The handler can see an event more than once, and should take less than half of the group's
    lease for one event. If it raises an exception, the event's stream is parked.
    """

    def __init__(
        self,
        connection: Connection,
        group: str,
        handler: Callable[[Event], None],
        consumer: str | None = None,
    ) -> None:
        self._connection = connection
        self._group = group
        self._handler = handler
        self._consumer = consumer or f"{socket.gethostname()}-{uuid.uuid4().hex[:12]}"

    def stop(self) -> None:
        """Makes `run` return after the current event. A signal handler may call this."""
        self._connection.is_stopping = True

    def run(self) -> None:
        """Works until `stop`. Raises permanent errors, for example if the group is deleted."""
        with suppress(Stopped):
            lease = self._call("INFO")[b"lease"] / 1000
            options = ("BLOCK", BLOCK_MS, "FIELDS", len(FIELDS), *FIELDS)
            while not self._connection.is_stopping:
                sent = time.monotonic()  # the lease starts no earlier than this
                if batch := self._call("READ", self._consumer, *options):
                    self._handle_batch(batch, lease, sent)

    def _handle_batch(self, batch: dict[bytes, Any], lease: float, renewed: float) -> None:
        delivery = (batch[b"partition"], batch[b"delivery"])
        for sequence, version, stream, name, payload in batch[b"events"]:
            if (now := time.monotonic()) - renewed > lease / 3:
                if not self._report("ACK", *delivery, sequence):
                    return
                renewed = now
            if self._connection.is_stopping:
                self._report("RELEASE", *delivery, sequence)
                return
            stream_id = stream.decode(errors="replace")
            content = (payload or b"", payload is None)
            event = Event(*delivery, sequence, version, stream_id, name.decode(), *content)
            try:
                self._handler(event)
            except Stopped:
                self._report("RELEASE", *delivery, sequence)
                return
            except Exception as error:
                log.exception("parking stream %s at version %d", stream_id, version)
                self._report("PARK", *delivery, sequence, repr(error)[:1000])
                return
        self._report("ACK", *delivery, batch[b"next"])

    def _report(self, subcommand: str, *arguments: str | int) -> bool:
        """Sends ACK, RELEASE or PARK. Returns false if the lease is lost."""
        try:
            self._call(subcommand, *arguments)
        except exceptions.ResponseError as error:
            if not str(error).startswith("NOTFOUND"):
                raise
            log.warning("abandoning a batch of group %s: %s", self._group, error)
            return False
        return True

    def _call(self, subcommand: str, *arguments: str | int) -> Any:
        return self._connection.call("EGROUP", subcommand, self._group, *arguments)
