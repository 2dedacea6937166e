"""Connections that soon try a host's next address if one drops packets.

redis-py would spend its whole timeout on the first address.
"""

import math
import socket
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, zip_longest
from typing import Any

import redis

from .limits import CONNECT_ATTEMPT_SECONDS

_NUMERIC = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV


class _Attempts:
    """Gives the addresses turns, alternating between IPv6 and IPv4."""

    def __init__(self, found: Sequence[Any], timeout: float | None) -> None:
        preferred = [entry for entry in found if entry[0] == found[0][0]]
        others = [entry for entry in found if entry[0] != found[0][0]]
        entries = filter(None, chain(*zip_longest(preferred, others)))
        self._queue = [(entry[0], entry[4], CONNECT_ATTEMPT_SECONDS) for entry in entries]
        self._deadline = time.monotonic() + (timeout or math.inf)

    @contextmanager
    def next(self) -> Iterator[tuple[int, Any, float | None]]:
        """Yields a family, an address and a timeout. Only the last attempt's error is raised."""
        family, address, seconds = self._queue.pop(0)
        left = self._deadline - time.monotonic()
        if left <= 0:
            raise TimeoutError
        seconds = min(seconds, left) if self._queue else left
        try:
            yield family, address, None if seconds == math.inf else seconds
        except OSError as error:
            if not self._queue:
                raise
            if isinstance(error, TimeoutError):
                self._queue.append((family, address, 2 * seconds))


class Connection(redis.Connection):
    def _connect(self) -> Any:
        connect: Callable[[], Any] = super()._connect
        host, timeout = self.host, self.socket_connect_timeout
        found = socket.getaddrinfo(host, self.port, type=socket.SOCK_STREAM)
        attempts = _Attempts(found, timeout)
        try:
            while True:
                with attempts.next() as (_, address, seconds):
                    self.host = socket.getnameinfo(address, _NUMERIC)[0]
                    self.socket_connect_timeout = seconds
                    return connect()
        finally:
            self.host, self.socket_connect_timeout = host, timeout


class TlsConnection(redis.SSLConnection, Connection):
    """Adds TLS to the socket of `Connection`, and checks the certificate against the host name."""
