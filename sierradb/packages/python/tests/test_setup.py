"""What a new user does first: start a server, connect, and run the sample programs."""

import asyncio
import os
import subprocess
import sys
import tempfile
import traceback
from pathlib import Path
from unittest import TestCase
from unittest.mock import patch

import sierradb
from sierradb.testing import Server

HERE = Path(__file__).parent


def output_of(program: str, *arguments: str) -> str:
    """Runs a program as if OpenTelemetry were not installed."""
    program = f"import sys; sys.modules['opentelemetry'] = None\n{program}"
    command = [sys.executable, "-c", program, *arguments]
    return subprocess.check_output(command, text=True, timeout=60)


class SetupTest(TestCase):
    def test_the_bank_prints_its_statements(self) -> None:
        with Server() as server:
            printed = output_of((HERE.parent / "examples/bank.py").read_text(), server.address)
        self.assertEqual(printed, "account-ada 100\naccount-ada 30\naccount-bob 30\n")

    def test_the_readme_prints_the_balance(self) -> None:
        readme = (HERE.parent / "README.md").read_text()
        self.assertEqual(output_of(readme.split("```python")[1].split("```")[0]), "70\n")

    def test_a_server_explains_failures_and_leaves_nothing_behind(self) -> None:
        folder = self.enterContext(tempfile.TemporaryDirectory())
        self.enterContext(patch("tempfile.tempdir", folder))
        with Server() as server:
            self.assertTrue(list(Path(folder).iterdir()))
        self.assertRaises(ChildProcessError, os.waitpid, server.pid, os.WNOHANG)
        with self.assertRaisesRegex(sierradb.Error, "too small"):
            Server(settings={"segment.size_bytes": 1000})
        with patch.dict(os.environ, PATH=folder), self.assertRaisesRegex(sierradb.Error, "PATH"):
            Server()
        self.assertEqual(list(Path(folder).iterdir()), [])

    def test_tls_and_login_work_and_errors_hide_the_password(self) -> None:
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        command = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc -subj /CN=test "
            "-keyout key -out crt -addext subjectAltName=IP:127.0.0.1"
        )
        subprocess.run(command.split(), cwd=folder, check=True, capture_output=True)
        ca = folder / "crt"
        files = {"tls.certificate_file": ca, "tls.key_file": folder / "key"}
        address = self.enterContext(Server(settings={"auth.password": "secret/", **files})).address

        def ping(url: str, **options: object) -> bytes:
            with sierradb.connect(url, **options) as store:
                return store.call("PING")

        async def ping_async(url: str, **options: object) -> bytes:
            async with await sierradb.asyncio.connect(url, **options) as store:
                return await store.call("PING")

        for send in (ping, lambda url, **options: asyncio.run(ping_async(url, **options))):
            self.assertEqual(send(f"rediss://:secret%2F@{address}", ca_file=ca), b"PONG")
            self.assertEqual(send(address, password="secret/", ca_file=ca), b"PONG")
            for url, ca_file, error in (
                (f"rediss://:secret@{address}", ca, sierradb.Denied),
                (f"rediss://{address}", ca, sierradb.Denied),
                (f"rediss://:secret%2F@{address}", None, sierradb.Denied),
                (f"rediss://:secret/@{address}", ca, sierradb.Invalid),
                (f"redis://:secret%2F@{address}", ca, sierradb.Invalid),
            ):
                with self.assertRaises(error) as caught:
                    send(url, ca_file=ca_file)
                self.assertNotIn("secret", "".join(traceback.format_exception(caught.exception)))
