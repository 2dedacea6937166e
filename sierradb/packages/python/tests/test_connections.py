"""Connects to a host name whose first addresses refuse connections or drop packets."""

import asyncio
import socket
import time
from typing import Any
from unittest.mock import patch

from support import StoreTestCase

import sierradb
import sierradb.asyncio


class ConnectionsTest(StoreTestCase):
    def test_the_next_address_is_tried_soon(self) -> None:
        port = int(self.server.address.rsplit(":", 1)[1])
        # A listener with a full backlog drops further connection attempts.
        self.enterContext(socket.create_server(("127.0.0.2", port), backlog=0))
        self.enterContext(socket.create_connection(("127.0.0.2", port)))
        real = socket.getaddrinfo

        def resolve(host: str, *rest: Any, **options: Any) -> list[Any]:
            hosts = ["127.0.0.3", "127.0.0.2", "127.0.0.1"] if host == "localhost" else [host]
            return [entry for name in hosts for entry in real(name, *rest, **options)]

        self.enterContext(patch("socket.getaddrinfo", resolve))

        async def connect() -> None:
            async with await sierradb.asyncio.connect(f"localhost:{port}"):
                pass

        began = time.monotonic()
        sierradb.connect(f"localhost:{port}").close()
        asyncio.run(connect())
        self.assertLess(time.monotonic() - began, 8)
