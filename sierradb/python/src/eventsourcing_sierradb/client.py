"""Sends commands, retries them, and translates errors into the library's exceptions."""

import random
import threading
import time
from collections.abc import Sequence
from typing import Any
from uuid import UUID

import redis
from eventsourcing.persistence import (
    DatabaseError,
    DataError,
    IntegrityError,
    InterfaceError,
    OperationalError,
    PersistenceError,
)
from redis import exceptions
from redis.backoff import NoBackoff
from redis.retry import Retry

from . import limits

Command = Sequence[str | bytes | int]

# Older versions of redis-py have classes for the last two, but use them only in a Redis cluster.
_TEMPORARY_CODES = ("TIMEOUT", "TRYAGAIN", "CLUSTERDOWN")

_ERRORS: dict[str, type[PersistenceError]] = {
    "WRONGVER": IntegrityError,
    "INVALIDARG": DataError,
    "MISCONF": OperationalError,
    "READERR": OperationalError,
    "WRITEERR": OperationalError,
}


class _OtherDatabaseError(exceptions.RedisError):
    """Some versions of redis-py close a new connection only after an error of this base class."""


class SierraDBClient:
    """A pool of connections to one server. Threads can share it.

    Every command that it is given must be safe to send twice. The client stays with the first
    database that it finds, because another one has other events at the same positions.
    """

    def __init__(self, url: str, retry_seconds: float = limits.RETRY_SECONDS) -> None:
        self._redis = redis.Redis.from_url(
            url,
            protocol=2,
            socket_timeout=limits.SOCKET_TIMEOUT_SECONDS,
            socket_connect_timeout=limits.SOCKET_TIMEOUT_SECONDS,
            retry=Retry(NoBackoff(), 0),
            max_connections=limits.CONNECTIONS_MAX,
            redis_connect_func=self._set_up,
        )
        self._database_id: UUID | None = None
        self._lock = threading.Lock()
        self._retry_seconds = retry_seconds
        self._is_closed = False

    @property
    def database_id(self) -> UUID:
        """The id of the client's database. The client connects if it has not done so yet."""
        while self._database_id is None:
            self.call(["HELLO"])
        return self._database_id

    def call(self, command: Command) -> dict[bytes, Any]:
        """Runs a command whose reply is a map."""
        return self.call_all([command])[0]

    def call_all(self, commands: Sequence[Command]) -> list[dict[bytes, Any]]:
        """Runs commands in one round trip, and retries all of them after a temporary failure."""
        deadline = time.monotonic() + self._retry_seconds
        delay = limits.BACKOFF_MIN_SECONDS
        while True:
            try:
                return self._send(commands)
            except exceptions.RedisError as error:
                if not _is_temporary(error):
                    raise _translate(error) from error
                if time.monotonic() + delay > deadline:
                    message = f"request failed after retries for {self._retry_seconds:g} s: {error}"
                    if any(command[0] == "EWRITE" for command in commands):
                        message += " (the events may or may not have been stored)"
                    raise OperationalError(message) from error
            time.sleep(random.uniform(delay / 2, delay))
            delay = min(2 * delay, limits.BACKOFF_MAX_SECONDS)

    def close(self) -> None:
        """Closes the connections. A request in flight finishes first."""
        self._is_closed = True
        self._redis.connection_pool.disconnect(inuse_connections=False)

    def _set_up(self, connection: Any) -> None:
        """Logs in on a new connection, and checks its database."""
        # These would make redis-py send CLIENT SETINFO, which a limited user is denied.
        connection.lib_name = connection.lib_version = connection.driver_info = None
        connection.on_connect()
        connection.send_command("HELLO")
        found = UUID(as_map(connection.read_response())[b"database_id"].decode())
        with self._lock:
            self._database_id = self._database_id or found
        if found != self._database_id:
            raise _OtherDatabaseError(
                f"the server has database {found}, not {self._database_id}: it was restored, "
                "recovered or replaced, so check SIERRADB_URL and restart the application"
            )

    def _send(self, commands: Sequence[Command]) -> list[dict[bytes, Any]]:
        if self._is_closed:
            raise InterfaceError("the SierraDB client is closed")
        pipeline: Any = self._redis.pipeline(transaction=False)
        for command in commands:
            pipeline.execute_command(*command)
        try:
            # If redis-py raised the error, it would put the arguments before the error code.
            replies = pipeline.execute(raise_on_error=False)
        finally:
            if self._is_closed:
                self.close()
        for reply in replies:
            if isinstance(reply, exceptions.RedisError):
                raise reply
        return [as_map(reply) for reply in replies]


def as_map(reply: Any) -> dict[bytes, Any]:
    """Reads a map, which RESP2 sends as a flat array. Null counts as an empty map."""
    if reply is None:
        return {}
    return reply if isinstance(reply, dict) else dict(zip(reply[::2], reply[1::2], strict=True))


def is_denial(error: PersistenceError) -> bool:
    """Whether a request has failed because the user lacks a permission."""
    return isinstance(error.__cause__, exceptions.NoPermissionError)


def _code(error: exceptions.RedisError) -> str:
    """Returns the error code. redis-py leaves it in the text unless it has a class for it."""
    return str(error).partition(" ")[0]


def _is_temporary(error: exceptions.RedisError) -> bool:
    if isinstance(error, exceptions.AuthenticationError):
        return False
    temporary = (
        exceptions.ConnectionError,
        exceptions.TimeoutError,
        exceptions.TryAgainError,
        exceptions.ClusterDownError,
    )
    return isinstance(error, temporary) or _code(error) in _TEMPORARY_CODES


def _translate(error: exceptions.RedisError) -> PersistenceError:
    if isinstance(error, _OtherDatabaseError):
        return DataError(str(error))
    if isinstance(error, exceptions.AuthenticationError | exceptions.NoPermissionError):
        return OperationalError(str(error))
    return _ERRORS.get(_code(error), DatabaseError)(str(error))
