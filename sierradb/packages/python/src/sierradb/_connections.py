"""Connections that report how long the server has been silent, so that a client can leave it.

redis-py parses the replies, with hiredis if that is installed. Its connections are not used: their
timeouts cover a whole reply or address, and their handshake and errors differ between versions.
"""

import asyncio
import math
import socket
import ssl
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import chain, zip_longest
from types import SimpleNamespace
from typing import Any, Protocol

from redis import _parsers, exceptions
from redis.utils import HIREDIS_AVAILABLE

from ._errors import Invalid
from ._limits import CONNECT_ATTEMPT_SECONDS, TICK_SECONDS
from ._options import Address
from ._values import Word

Watch = Callable[[float], None]
"""Gets the time of the last progress at each tick, and raises an exception to end the wait."""
FAILURES = (exceptions.RedisError, OSError)

_READ_BYTES = 1 << 16
_WRITE_BYTES = 1 << 16
_KEEPALIVE = {"TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 3}
_ENCODER: Any = _parsers.Encoder("utf-8", "strict", False)  # type: ignore[no-untyped-call]


class ReplyError(exceptions.ResponseError):
    """An error reply. Its text starts with the code."""


def _parser(base: Any) -> Any:
    return type("Parser", (base,), {"parse_error": staticmethod(ReplyError)})


_BlockingParser = _parser(_parsers._HiredisParser if HIREDIS_AVAILABLE else _parsers._RESP3Parser)
_AsyncParser = _parser(
    _parsers._AsyncHiredisParser if HIREDIS_AVAILABLE else _parsers._AsyncRESP3Parser
)


class Link(Protocol):
    """One connection. It must be closed after any failure other than a `ReplyError`."""

    address: Address
    node: bytes
    """The id of the node. Behind a load balancer, an address has several nodes."""

    async def open(self, seconds: float) -> None: ...
    def is_broken(self) -> bool:
        """Whether the server has closed this idle connection."""

    async def send(self, request: bytes, watch: Watch) -> Any: ...
    async def close(self) -> None: ...


def pack(words: Sequence[Word]) -> bytes:
    parts = [b"*%d\r\n" % len(words)]
    try:
        for word in words:
            if type(word) is str:
                word = word.encode()
            elif type(word) is not bytes:
                word = bytes(_ENCODER.encode(word))
            parts += (b"$%d\r\n" % len(word), word, b"\r\n")
    except (exceptions.DataError, UnicodeError) as error:
        raise Invalid(f"an argument cannot be sent: {error}") from None
    return b"".join(parts)


class BlockingLink:
    node = b""
    _watch: Watch

    def __init__(self, address: Address) -> None:
        self.address = address
        self._socket: socket.socket | None = None
        self._parser = _BlockingParser(_READ_BYTES)
        self._progress_at = 0.0

    async def open(self, seconds: float) -> None:
        host, tls = self.address.host, self.address.tls
        found = socket.getaddrinfo(host, self.address.port, type=socket.SOCK_STREAM)
        attempts = _Attempts(found, seconds)
        while not self._socket:
            with attempts.next() as (opened, address, limit):
                opened.settimeout(limit)
                opened.connect(address)
                self._socket = opened
        if tls:
            self._socket.settimeout(seconds)
            self._socket = tls.context().wrap_socket(self._socket, server_hostname=host)
        self._socket.settimeout(TICK_SECONDS)
        self._parser.on_connect(SimpleNamespace(_sock=self, socket_timeout=None, encoder=_ENCODER))

    def is_broken(self) -> bool:
        assert self._socket
        self._socket.settimeout(0)
        try:
            self._socket.recv(1)
        except (BlockingIOError, ssl.SSLWantReadError):
            self._socket.settimeout(TICK_SECONDS)
            return False
        except OSError:
            pass
        return True

    async def send(self, request: bytes, watch: Watch) -> Any:
        assert self._socket
        self._watch, self._progress_at = watch, time.monotonic()
        rest = memoryview(request)
        while rest:
            rest = rest[self._wait(self._socket.send, rest[:_WRITE_BYTES]) :]
        reply = self._parser.read_response()
        if isinstance(reply, ReplyError):
            raise reply
        return reply

    async def close(self) -> None:
        self._parser.on_disconnect()
        if self._socket:
            self._socket.close()  # a shutdown would also end the connection of a parent process

    # The parser uses the link as its socket.
    def recv(self, size: int) -> Any:
        assert self._socket
        return self._wait(self._socket.recv, size)

    def recv_into(self, buffer: bytearray) -> Any:
        assert self._socket
        return self._wait(self._socket.recv_into, buffer)

    def _wait(self, transfer: Callable[[Any], Any], argument: object) -> Any:
        while True:
            try:
                result = transfer(argument)
            except TimeoutError as error:
                if error.errno:  # the system has given up the connection
                    raise
            else:
                self._progress_at = time.monotonic()
                return result
            self._watch(self._progress_at)


class _Reader(asyncio.StreamReader):
    progress_at = 0.0
    has_input = False

    def feed_data(self, data: Any) -> None:
        self.progress_at, self.has_input = time.monotonic(), True
        super().feed_data(data)


class AsyncLink:
    node = b""

    def __init__(self, address: Address) -> None:
        self.address = address
        self._loop = asyncio.get_running_loop()
        self._reader = _Reader()
        self._writer: asyncio.StreamWriter | None = None
        self._parser = _AsyncParser(_READ_BYTES)
        self._failure: Exception | None = None

    async def open(self, seconds: float) -> None:
        host, tls = self.address.host, self.address.tls
        context = tls.context() if tls else None
        async with asyncio.timeout(seconds):
            opened = await self._open_socket()
            transport, protocol = await self._loop.create_connection(
                lambda: asyncio.StreamReaderProtocol(self._reader),
                sock=opened,
                ssl=context,
                server_hostname=host if tls else None,
            )
        self._writer = asyncio.StreamWriter(transport, protocol, self._reader, self._loop)
        self._parser.on_connect(SimpleNamespace(_reader=self._reader, encoder=_ENCODER))

    async def _open_socket(self) -> socket.socket:
        """Not every event loop has the option `happy_eyeballs_delay`."""
        host, port, kind = self.address.host, self.address.port, socket.SOCK_STREAM
        found: Sequence[Any]
        try:  # An IP address must not wait for the loop's thread pool, which may be busy.
            found = socket.getaddrinfo(host, port, type=kind, flags=socket.AI_NUMERICHOST)
        except socket.gaierror:
            found = await self._loop.getaddrinfo(host, port, type=kind)
        attempts = _Attempts(found, math.inf)
        while True:
            with attempts.next() as (opened, address, limit):
                opened.setblocking(False)
                async with asyncio.timeout(limit):
                    await self._loop.sock_connect(opened, address)
                return opened

    def is_broken(self) -> bool:
        # A tick can abort the connection although its reply has just arrived.
        reader = self._reader
        return bool(self._failure or reader.has_input or reader.at_eof() or reader.exception())

    async def send(self, request: bytes, watch: Watch) -> Any:
        reader, writer = self._reader, self._writer
        assert writer
        reader.progress_at = time.monotonic()
        self._timer = self._loop.call_later(TICK_SECONDS, self._tick, watch)
        try:
            for start in range(0, len(request), _WRITE_BYTES):
                if start:
                    await writer.drain()
                    reader.progress_at = time.monotonic()
                writer.write(request[start : start + _WRITE_BYTES])
            reply = await self._parser.read_response()
        except FAILURES as error:
            raise self._failure or error from None
        finally:
            self._timer.cancel()
        reader.has_input = False
        if isinstance(reply, ReplyError):
            raise reply
        return reply

    def _tick(self, watch: Watch) -> None:
        assert self._writer
        try:
            watch(self._reader.progress_at)
        except Exception as error:
            self._failure = error
            self._writer.transport.abort()
        else:
            self._timer = self._loop.call_later(TICK_SECONDS, self._tick, watch)

    async def close(self) -> None:
        if self._writer:
            # An orderly close of TLS waits for the server, which a closed event loop would miss.
            self._writer.transport.abort()
            with suppress(*FAILURES):
                await self._writer.wait_closed()


class _Attempts:
    """Gives the addresses of a host turns, alternating between IPv6 and IPv4."""

    def __init__(self, found: Sequence[Any], timeout: float) -> None:
        preferred = [entry for entry in found if entry[0] == found[0][0]]
        others = [entry for entry in found if entry[0] != found[0][0]]
        entries = filter(None, chain(*zip_longest(preferred, others)))
        self._queue = [(entry[0], entry[4], CONNECT_ATTEMPT_SECONDS) for entry in entries]
        self._deadline = time.monotonic() + timeout

    @contextmanager
    def next(self) -> Iterator[tuple[socket.socket, Any, float | None]]:
        """Yields a socket, an address and a timeout. Only the last attempt's error is raised."""
        opened = None
        while not opened:
            family, address, seconds = self._queue.pop(0)
            left = self._deadline - time.monotonic()
            if left <= 0:
                raise TimeoutError
            try:
                opened = socket.socket(family)
            except OSError:  # the system lacks this family
                if not self._queue:
                    raise
        seconds = min(seconds, left) if self._queue else left
        try:
            opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for name in _KEEPALIVE.keys() & vars(socket):
                opened.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), _KEEPALIVE[name])
            yield opened, address, None if seconds == math.inf else seconds
        except BaseException as error:
            opened.close()
            if not self._queue or not isinstance(error, OSError):
                raise
            if isinstance(error, TimeoutError):
                self._queue.append((family, address, 2 * seconds))
