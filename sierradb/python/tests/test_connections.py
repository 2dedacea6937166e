"""Connects to a host name whose first addresses refuse connections or drop packets."""

import socket
import time
from typing import Any
from unittest.mock import patch

from server import ServerTestCase

from eventsourcing_sierradb import SierraDBDCBRecorder


class Connections(ServerTestCase):
    def test_the_next_address_is_tried_soon(self) -> None:
        port = self.port
        # A listener with a full backlog drops further connection attempts.
        self.enterContext(socket.create_server(("127.0.0.2", port), backlog=0))
        self.enterContext(socket.create_connection(("127.0.0.2", port)))
        real = socket.getaddrinfo

        def resolve(host: str, *rest: Any, **options: Any) -> list[Any]:
            hosts = ["127.0.0.3", "127.0.0.2", "127.0.0.1"] if host == "localhost" else [host]
            return [entry for name in hosts for entry in real(name, *rest, **options)]

        self.enterContext(patch("socket.getaddrinfo", resolve))
        began = time.monotonic()
        client = self.connect(f"redis://localhost:{port}")
        self.assertEqual(list(SierraDBDCBRecorder(client, "Test").read()), [])
        self.assertLess(time.monotonic() - began, 10)
