"""Runs the same scenarios with the Python and the Node.js worker."""

import select
import shutil
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, ClassVar

from server import ServerTestCase
from worker import Connection

TESTS = Path(__file__).parent
PAYLOAD = b"\xff\x00"
TIMEOUT_SECONDS = 30


class PythonWorkerTest(ServerTestCase):
    settings: ClassVar[dict[str, str]] = {
        "SIERRA_PARTITION__COUNT": "1",
        "SIERRA_BUCKET__COUNT": "1",
    }
    program: ClassVar[list[str | Path]] = [sys.executable, TESTS / "puppet.py"]
    refusals: ClassVar[list[str | Path]] = [sys.executable, TESTS / "refusals.py"]
    error_type = b"RuntimeError"

    def start(self, streams: str, lease_ms: int = 60_000, other_address: str = "") -> None:
        """Appends an event to the stream that each letter names, and starts a worker."""
        self.connection = Connection([self.url])
        self.addCleanup(self.connection.close)
        self.append(streams)
        self.group("CREATE", "FROM", 0, "LEASE", lease_ms)
        command = [*self.program, self.url, *other_address.split()]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        self.worker = self.enterContext(subprocess.Popen(command, bufsize=0, **pipes))
        self.addCleanup(self.worker.kill)

    def append(self, streams: str) -> None:
        for stream in streams:
            self.connection.call("EAPPEND", stream, "Happened", "PAYLOAD", PAYLOAD)

    def group(self, subcommand: str, *arguments: str | int) -> Any:
        return self.connection.call("EGROUP", subcommand, "g", *arguments)

    def next_line(self) -> str:
        self.assertTrue(select.select([self.worker.stdout], [], [], TIMEOUT_SECONDS)[0])
        return self.worker.stdout.readline().decode().strip()

    def expect(self, event: str) -> None:
        self.assertEqual(self.next_line(), f"{event} {PAYLOAD.hex()}")

    def reply(self, outcome: str = "ok") -> None:
        self.worker.stdin.write(f"{outcome}\n".encode())

    def handle(self, *events: str) -> None:
        for event in events:
            self.expect(event)
            self.reply()

    def assert_done(self, sequence: int) -> None:
        self.assertEqual(self.group("WAIT", 0, sequence, 10_000), 1)

    def test_parks_the_stream_of_a_failed_event_and_releases_the_batch_at_a_stop(self) -> None:
        self.start("aabab")
        self.handle("a 0")
        self.expect("a 1")
        self.reply("out of paper")
        self.handle("b 0", "b 1")
        self.assert_done(4)
        [parked] = self.group("PARKED")
        self.assertEqual((parked[b"stream_id"], parked[b"stream_version"]), (b"a", 1))
        self.assertEqual(parked[b"reason"], self.error_type)

        self.group("RETRY")
        self.expect("a 1")
        self.worker.terminate()
        self.assertEqual(self.next_line(), "stopping")
        self.reply()
        self.assertEqual(self.worker.wait(TIMEOUT_SECONDS), 0)
        rest = self.group("READ", "other")
        self.assertEqual([event[b"stream_version"] for event in rest[b"events"]], [2])
        self.assertEqual(rest[b"tries"], 1)

    def test_refuses_a_handler_that_returns_before_its_work_and_acknowledges_nothing(self) -> None:
        self.connection = Connection([self.url])
        self.addCleanup(self.connection.close)
        self.append("ab")
        self.group("CREATE", "FROM", 0)
        self.connection.call("ACL", "SETUSER", "worker", "on", ">secret", "~*", "+@read", "+@write")
        command = [*self.refusals, self.url.replace("//", "//worker:secret@")]
        printed = subprocess.check_output(command, text=True, timeout=TIMEOUT_SECONDS)
        self.assertEqual(set(printed.split()), {"TypeError"})
        batch = self.group("READ", "other", "BLOCK", 10_000)
        self.assertEqual((len(batch[b"events"]), batch[b"tries"]), (2, 1))
        self.assertEqual(self.connection.call("ACL", "LOG"), [])

    def test_renews_the_lease_and_abandons_the_batch_when_it_is_lost(self) -> None:
        self.start("a" * 8, lease_ms=1000)
        for version in range(6):  # longer than one lease
            self.expect(f"a {version}")
            time.sleep(0.2)
            self.assertIsNone(self.group("READ", "other"))
            self.reply()
        self.expect("a 6")
        while batch := self.group("READ", "other", "BLOCK", 10_000):
            self.group("ACK", 0, batch[b"delivery"], batch[b"next"])
            if batch[b"next"] == 8:
                break
        self.append("b")
        self.reply()
        self.handle("b 0")  # not "a 7"
        self.assert_done(8)

    def test_survives_a_crash_of_the_server_but_refuses_another_database(self) -> None:
        dead = self.enterContext(socket.socket())  # a port that refuses connections
        dead.bind(("127.0.0.1", 0))
        self.start("a", lease_ms=500, other_address=f"127.0.0.1:{dead.getsockname()[1]}")
        self.expect("a 0")
        self.kill_server()
        self.reply()
        self.start_server()
        self.handle("a 0")  # the server never got the acknowledgement
        self.assert_done(0)

        self.kill_server()
        shutil.rmtree(self.folder / "data")
        self.start_server()
        self.assertEqual(self.worker.wait(TIMEOUT_SECONDS), 1)
        self.assertIn(b"INVALIDARG this server has database", self.worker.stderr.read())


class NodeWorkerTest(PythonWorkerTest):
    program: ClassVar[list[str | Path]] = ["node", TESTS / "puppet.mjs"]
    refusals: ClassVar[list[str | Path]] = ["node", TESTS / "refusals.mjs"]
    error_type = b"Error"
