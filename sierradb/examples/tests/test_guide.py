"""Runs the examples of the guide's page on consumer groups."""

import re
import select
import subprocess
import sys
from pathlib import Path

from server import ServerTestCase

EXAMPLES = Path(__file__).resolve().parents[1]
GUIDE = EXAMPLES.parent / "docs/guide/consumer-groups.md"
TIMEOUT_SECONDS = 30


class GuideTest(ServerTestCase):
    def blocks(self, language: str) -> str:
        page = GUIDE.read_text().replace("9090", str(self.port))
        return "".join(re.findall(rf"(?s)```{language}\n(.*?)```", page))

    def test_commands_print_what_the_page_shows_and_its_workers_get_events(self) -> None:
        for example in self.blocks("console").split("$ ")[1:]:
            command, _, shown = example.partition("\n")
            command = command.replace("redis-cli", "redis-cli --no-raw")
            printed = subprocess.check_output(command, shell=True, text=True)
            self.assertEqual(printed.split(), shown.split(), command)

        self.run_worker([sys.executable, "-c", self.blocks("python")], "order-7 OrderShipped")
        self.client.call(["EAPPEND", "order-8", "OrderPlaced"])
        node = ["node", "--input-type=module", "--eval", self.blocks("js")]
        self.run_worker(node, "order-8 OrderPlaced")

    def run_worker(self, command: list[str], line: str) -> None:
        with subprocess.Popen(command, cwd=EXAMPLES / "node", stdout=subprocess.PIPE) as worker:
            try:
                self.assertTrue(select.select([worker.stdout], [], [], TIMEOUT_SECONDS)[0])
                self.assertEqual(worker.stdout.readline().decode().strip(), line)
                worker.terminate()
                self.assertEqual(worker.wait(TIMEOUT_SECONDS), 0)
            finally:
                worker.kill()
