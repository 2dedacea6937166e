"""Runs the programs in the guide, and compares their output with the guide's."""

import os
import re
import subprocess
import sys
from pathlib import Path

from server import ServerTestCase

GUIDE = Path(__file__).resolve().parents[2] / "docs/guide/python.md"


class Guide(ServerTestCase):
    def test_programs_print_what_the_guide_shows(self) -> None:
        text = GUIDE.read_text()
        examples = re.findall(r"```python\n(.*?)```\s+It prints:\s+```text\n(.*?)```", text, re.S)
        self.assertEqual(len(examples), text.count("```python"))
        for program, expected in examples:
            result = subprocess.run(
                [sys.executable, "-c", program],
                env=os.environ | self.variables,
                capture_output=True,
                text=True,
                timeout=60,
            )
            self.assertEqual((result.stderr, result.stdout), ("", expected))
        for name in ["Library", "Restaurant"]:
            self.assertEqual(len(self.client.call(["EREAD", "KEY", name])[b"events"]), 2)
