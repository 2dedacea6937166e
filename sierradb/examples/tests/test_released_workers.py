"""Runs the worker loops of 0.6.0, which users have copied. Never change those two files."""

import select
import subprocess
import sys
from pathlib import Path
from typing import Any
from unittest import TestCase

import sierradb
from sierradb.testing import Server

WORKERS = Path(__file__).parent / "workers-0.6.0"
PYTHON = """
import sys
from worker import Connection, Worker

def handle(event):
    if event.stream_id == "poison":
        raise RuntimeError("broken")
    print(event.stream_id, flush=True)

Worker(Connection([sys.argv[1]]), "g", handle).run()
"""
NODE = """
import { Connection, Worker } from "./worker.mjs";

await new Worker(new Connection([process.argv[1]]), "g", async (event) => {
  if (event.streamId === "poison") throw new Error("broken");
  console.log(event.streamId);
}).run();
"""


class ReleasedWorkerTest(TestCase):
    def test_the_python_worker_outlives_changes_of_its_group(self) -> None:
        self.check([sys.executable, "-B", "-c", PYTHON])

    def test_the_node_worker_outlives_changes_of_its_group(self) -> None:
        self.check(["node", "--input-type=module", "--eval", NODE])

    def check(self, program: list[str]) -> None:
        url = f"redis://{self.enterContext(Server()).address}"
        store = self.enterContext(sierradb.connect(url, timeout=60))

        def call(line: str) -> Any:
            return store.call(*line.split())

        def expect(streams: set[str]) -> None:
            for _ in range(len(streams)):
                self.assertTrue(select.select([worker.stdout], [], [], 30)[0])
                streams.remove(worker.stdout.readline().decode().strip())
            self.assertEqual(call(f"EGROUP WAIT g {partition} 3 10000"), 1)
            self.assertEqual([it[b"stream_id"] for it in call("EGROUP PARKED g")], [b"poison"])

        call("EGROUP CREATE g FROM 0")
        written = call("EWRITE * KEY k EVENT a E EVENT poison E EVENT b E EVENT c E")
        partition = written[b"partition_id"]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL, "bufsize": 0}
        worker = self.enterContext(subprocess.Popen([*program, url], cwd=WORKERS, **pipes))
        self.addCleanup(worker.kill)
        expect({"a", "b", "c"})
        call("EGROUP UPDATE g PAUSED yes LEASE 20000")
        call("EGROUP SEEK g FROM 0 LANES 4")
        call("EGROUP UPDATE g PAUSED no")
        expect({"a", "b", "c"})
