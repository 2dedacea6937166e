"""Sends commands, retries them on other nodes, and translates errors for the library."""

import inspect
import random
import re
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
from .urls import create_pools

Command = Sequence[str | bytes | int]

# Older versions of redis-py have classes for the last two, but use them only in a Redis cluster.
_TEMPORARY_CODES = ("TIMEOUT", "TRYAGAIN", "CLUSTERDOWN")
# These are temporary only in a cluster, where a node with a working disk takes over.
_DISK_CODES = ("MISCONF", "WRITEERR")

# A larger request is sent in pieces of this size, so that the client notices an early refusal.
_PIECE_BYTES = 256 * 1024

_UNKNOWN_OUTCOME = " (the events may or may not have been stored)"

# Before redis-py 5.3, get_connection needs a command name. Later versions warn about it.
_COMMAND_NAME = inspect.signature(redis.ConnectionPool.get_connection).parameters["command_name"]
_POOL_ARGUMENTS = ("HELLO",) if _COMMAND_NAME.default is inspect.Parameter.empty else ()

_ERRORS: dict[str, type[PersistenceError]] = {
    "WRONGVER": IntegrityError,
    "INVALIDARG": DataError,
    "MISCONF": OperationalError,
    "READERR": OperationalError,
    "WRITEERR": OperationalError,
}


class _OtherDatabaseError(exceptions.RedisError):
    """A new connection has reached a server that does not have the client's database."""


class SierraDBClient:
    """Connections to one server, or to the nodes of one cluster. Threads can share the client.

    `url` is one URL, several URLs separated by commas, or a list of URLs. Requests use one
    address until it fails, and then the next one.

    Every command that it is given must be safe to send twice. The client stays with the first
    database that it finds, because another one has other events at the same positions.
    """

    def __init__(
        self, url: str | Sequence[str], retry_seconds: float = limits.RETRY_SECONDS
    ) -> None:
        pools = create_pools(
            url,
            protocol=2,
            socket_timeout=limits.SOCKET_TIMEOUT_SECONDS,
            socket_connect_timeout=limits.SOCKET_TIMEOUT_SECONDS,
            retry=Retry(NoBackoff(), 0),
            max_connections=limits.CONNECTIONS_MAX,
            redis_connect_func=self._set_up,
        )
        self._nodes = [redis.Redis(connection_pool=pool) for pool in pools]
        # The index of the node at which a new request starts.
        self._current = 0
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
        """Runs commands in one round trip, and retries all of them after a temporary failure.

        Each address gets one attempt even after the deadline, because a single node that does
        not reply can use up all the time.
        """
        deadline = time.monotonic() + self._retry_seconds
        delay = limits.BACKOFF_MIN_SECONDS
        is_write = any(command[0] == "EWRITE" for command in commands)
        may_be_stored = False
        index, attempts = self._current, 0
        while not self._is_closed:
            if not commands:
                return []
            pipeline = None
            try:
                pipeline = _connect(self._nodes[index])
                return _send(pipeline, commands)
            except exceptions.RedisError as error:
                is_sent = pipeline is not None
                may_be_stored |= is_write and is_sent and not _is_refusal(error)
                is_temporary = _is_temporary(error, is_cluster=len(self._nodes) > 1)
                # A wrong login or database fails this request, but later ones avoid the address.
                if is_temporary or not is_sent:
                    index = self._advance(index)
                if not is_temporary:
                    raise _translate(error, may_be_stored=may_be_stored) from error
                attempts += 1
                if attempts >= len(self._nodes) and time.monotonic() + delay > deadline:
                    message = f"request failed after retries for {self._retry_seconds:g} s: {error}"
                    if is_write:
                        message += _UNKNOWN_OUTCOME
                    raise OperationalError(message) from error
            finally:
                if self._is_closed:
                    self.close()
            if attempts % len(self._nodes) == 0:
                time.sleep(random.uniform(delay / 2, delay))
                delay = min(2 * delay, limits.BACKOFF_MAX_SECONDS)
        note = _UNKNOWN_OUTCOME if may_be_stored else ""
        raise InterfaceError(f"the SierraDB client is closed{note}")

    def close(self) -> None:
        """Closes the connections. A request in flight finishes first."""
        self._is_closed = True
        for node in self._nodes:
            node.connection_pool.disconnect(inuse_connections=False)

    def _advance(self, failed: int) -> int:
        """Returns the index after a failed node, and directs new requests away from that node."""
        following = (failed + 1) % len(self._nodes)
        with self._lock:
            # A thread that notices the failure late must not undo the progress of the others.
            if self._current == failed:
                self._current = following
        return following

    def _set_up(self, connection: Any) -> None:
        """Logs in on a new connection, and checks its database."""
        # These would make redis-py send CLIENT SETINFO, which a limited user is denied.
        connection.lib_name = connection.lib_version = connection.driver_info = None
        try:
            connection.on_connect()
            self._check_database(connection)
        except BaseException:
            # After most kinds of exception, redis-py 5 would reuse the unchecked connection.
            connection.disconnect()
            raise

    def _check_database(self, connection: Any) -> None:
        address = getattr(connection, "path", None) or f"{connection.host}:{connection.port}"
        connection.send_command("HELLO")
        hello = as_map(connection.read_response())
        version = tuple(map(int, re.findall(rb"\d+", hello.get(b"version", b""))))
        if b"database_id" not in hello or version < (0, 8):
            raise _OtherDatabaseError(
                f"the server at {address} is not SierraDB 0.8.0 or later: "
                "check SIERRADB_URL, or upgrade the server"
            )
        found = UUID(hello[b"database_id"].decode())
        with self._lock:
            self._database_id = self._database_id or found
        if found != self._database_id:
            raise _OtherDatabaseError(
                f"the server has database {found}, not {self._database_id}: the address {address} "
                "is wrong, or the database was restored, recovered or replaced, so check "
                "SIERRADB_URL and restart the application"
            )


def as_map(reply: Any) -> dict[bytes, Any]:
    """Reads a map, which RESP2 sends as a flat array. Null counts as an empty map."""
    if reply is None:
        return {}
    return reply if isinstance(reply, dict) else dict(zip(reply[::2], reply[1::2], strict=True))


def is_denial(error: PersistenceError) -> bool:
    """Whether a request has failed because the user lacks a permission."""
    return isinstance(error.__cause__, exceptions.NoPermissionError)


def _connect(node: Any) -> Any:
    """Returns a pipeline with a checked connection. If this fails, no command has been sent."""
    pipeline = node.pipeline(transaction=False)
    pipeline.connection = node.connection_pool.get_connection(*_POOL_ARGUMENTS)
    return pipeline


def _send(pipeline: Any, commands: Sequence[Command]) -> list[dict[bytes, Any]]:
    """Runs the commands, and returns the pipeline's connection to its pool."""
    with pipeline:
        if len(commands) == 1 and _size(commands[0]) > _PIECE_BYTES:
            return [as_map(_send_large(pipeline.connection, commands[0]))]
        for command in commands:
            pipeline.execute_command(*command)
        # If redis-py raised the error, it would put the arguments before the error code.
        replies = pipeline.execute(raise_on_error=False)
    for reply in replies:
        if isinstance(reply, exceptions.RedisError):
            raise reply
    return [as_map(reply) for reply in replies]


def _size(command: Command) -> int:
    return sum(len(word) for word in command if isinstance(word, str | bytes))


def _send_large(connection: Any, command: Command) -> Any:
    """Runs a command, and stops sending it as soon as the server replies.

    The server resets the connection soon after it has refused an oversized request. If redis-py
    were still sending then, it would lose the reply and report an unknown outcome.
    """
    request = memoryview(b"".join(connection.pack_command(*command)))
    try:
        while request and not connection.can_read():
            connection.send_packed_command([request[:_PIECE_BYTES]], check_health=False)
            request = request[_PIECE_BYTES:]
        return connection.read_response()
    except BaseException:
        connection.disconnect()
        raise


def _code(error: exceptions.RedisError) -> str:
    """Returns the error code. redis-py leaves it in the text unless it has a class for it."""
    return str(error).partition(" ")[0]


def _is_refusal(error: exceptions.RedisError) -> bool:
    """Whether the server or redis-py's encoder has refused an attempt, so it stored nothing."""
    refusals = (exceptions.ResponseError, exceptions.DataError)
    return isinstance(error, refusals) and _code(error) != "TIMEOUT"


def _is_temporary(error: exceptions.RedisError, *, is_cluster: bool) -> bool:
    if _code(error) in _DISK_CODES:
        return is_cluster
    if isinstance(error, exceptions.AuthenticationError):
        return False
    temporary = (
        exceptions.ConnectionError,
        exceptions.TimeoutError,
        exceptions.TryAgainError,
        exceptions.ClusterDownError,
    )
    return isinstance(error, temporary) or _code(error) in _TEMPORARY_CODES


def _translate(error: exceptions.RedisError, *, may_be_stored: bool) -> PersistenceError:
    # Only a conflict rules out an earlier attempt: the server looks for the write id before it
    # checks versions and conditions.
    if may_be_stored and _code(error) != "WRONGVER":
        return OperationalError(f"{error}{_UNKNOWN_OUTCOME}")
    # redis-py sends only well-formed requests, so a protocol error reports a limit of their size.
    is_too_large = str(error).startswith("Protocol error:")
    if is_too_large or isinstance(error, _OtherDatabaseError | exceptions.DataError):
        return DataError(str(error))
    if isinstance(error, exceptions.AuthenticationError | exceptions.NoPermissionError):
        return OperationalError(str(error))
    return _ERRORS.get(_code(error), DatabaseError)(str(error))
