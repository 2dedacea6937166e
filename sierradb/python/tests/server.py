"""Starts a server with an empty database for each test."""

import os
import re
import subprocess
import tempfile
import time
from pathlib import Path
from typing import ClassVar
from unittest import TestCase

from eventsourcing_sierradb import SierraDBClient

START_SECONDS = 30


class ProcessTestCase(TestCase):
    """Lets a test start its own servers in a temporary folder."""

    settings: ClassVar[dict[str, str]] = {}

    def setUp(self) -> None:
        binary = os.environ.get("SIERRADB_TEST_BINARY")
        if not binary:
            self.fail("set SIERRADB_TEST_BINARY to the path of a sierradb binary")
        self.binary = Path(binary).resolve()
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def connect(self, url: str | list[str], retry_seconds: float = 10) -> SierraDBClient:
        client = SierraDBClient(url, retry_seconds)
        self.addCleanup(client.close)
        return client

    def launch_server(self, name: str, *options: str, port: int = 0) -> subprocess.Popen[bytes]:
        """Starts a server with the data directory `name`, and kills it after the test."""
        with (self.folder / f"{name}.log").open("w") as output:
            server = subprocess.Popen(
                [self.binary, "--dir", name, "--client-address", f"127.0.0.1:{port}", *options],
                cwd=self.folder,
                env={
                    "HOME": str(self.folder),
                    "SIERRA_MEMORY__LIMIT_BYTES": str(256 << 20),
                    **self.settings,
                },
                stdout=output,
                stderr=output,
            )
        self.addCleanup(server.wait)
        self.addCleanup(server.kill)
        return server

    def wait_for_port(self, name: str, server: subprocess.Popen[bytes]) -> int:
        log = self.folder / f"{name}.log"
        deadline = time.monotonic() + START_SECONDS
        while not (ready := re.search(r"ready to receive .*:(\d+)\n", log.read_text())):
            if server.poll() is not None or time.monotonic() > deadline:
                self.fail(f"the server did not start:\n{log.read_text()}")
            time.sleep(0.01)
        return int(ready[1])


class ServerTestCase(ProcessTestCase):
    def setUp(self) -> None:
        super().setUp()
        self.port = 0
        self.start_server()
        self.url = f"redis://127.0.0.1:{self.port}"
        self.variables = {"PERSISTENCE_MODULE": "eventsourcing_sierradb", "SIERRADB_URL": self.url}
        self.client = self.connect(self.url)

    def start_server(self) -> None:
        """Starts the server. A restart keeps the data and the port."""
        self.server = self.launch_server("data", port=self.port)
        self.port = self.wait_for_port("data", self.server)

    def tool(self, *arguments: str) -> str:
        """Runs a subcommand of the binary in the test's folder, and returns its output."""
        result = subprocess.run(
            [self.binary, *arguments],
            cwd=self.folder,
            env={"HOME": str(self.folder)},
            capture_output=True,
            text=True,
        )
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout

    def kill_server(self) -> None:
        self.server.kill()
        self.server.wait()
