"""A minimal RESP3 client, which never retries or reconnects by itself."""

import socket
import ssl
from dataclasses import dataclass
from typing import Any

PORT = 9090


class ServerError(Exception):
    """The server has replied with an error."""


@dataclass(frozen=True)
class Login:
    password: str
    tls: ssl.SSLContext | None
    # The name that the certificate must have.
    host: str


class Connection:
    def __init__(self, address: str, login: Login, timeout: float) -> None:
        link = socket.create_connection((address, PORT), timeout)
        if login.tls:
            link = login.tls.wrap_socket(link, server_hostname=login.host)
        with link:  # the file keeps the connection open
            self._file = link.makefile("rwb")
        hello = self.call("HELLO", "3", "AUTH", "default", login.password)
        self.database_id: str = hello["database_id"]

    def call(self, *words: str) -> Any:
        parts = [b"$%d\r\n%s\r\n" % (len(it), it) for it in map(str.encode, words)]
        self._file.write(b"*%d\r\n%s" % (len(parts), b"".join(parts)))
        self._file.flush()
        return self._read()

    def _read(self) -> Any:
        line = self._file.readline().decode()
        if not line.endswith("\r\n"):
            raise ConnectionError("the server has closed the connection")
        kind, text = line[0], line[1:-2]
        match kind:
            case "+":
                return text
            case "-":
                raise ServerError(text)
            case ":":
                return int(text)
            case "#":
                return text == "t"
            case "_":
                return None
            case "$":
                return self._file.read(int(text) + 2)[:-2].decode()
            case "*":
                return [self._read() for _ in range(int(text))]
            case "%":
                return {self._read(): self._read() for _ in range(int(text))}
        raise ValueError(f"unexpected reply {line!r}")
