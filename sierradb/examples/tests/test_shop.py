"""Runs a small shop."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import TestCase

from sierradb.testing import Server

TIMEOUT_SECONDS = 120


class ShopTest(TestCase):
    def test_totals_are_exact_after_a_kill_and_a_wrong_total_fails_the_next_run(self) -> None:
        folder = Path(self.enterContext(TemporaryDirectory()))
        address = self.enterContext(Server()).address
        command = [sys.executable, "-u", "-m", "shop", address, "--events=1000", "--dir", folder]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as killed:
            line = killed.stdout.readline()
            killed.kill()
        self.assertEqual(line, "placed 125 of 250 orders\n")

        run = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
        self.assertEqual(run.returncode, 0, run.stderr)
        for projection in ("status", "stock", "revenue-v1", "revenue-v2"):
            self.assertIn(f"{projection} is exact", run.stdout)
        self.assertRegex(run.stdout, r"(?s)rebuilding.*revenue-v1 serves.*revenue-v2 serves")

        with closing(sqlite3.connect(folder / "revenue-v2.sqlite")) as db, db:
            db.execute("UPDATE totals SET total = total + 1 WHERE rowid = 1")
        run = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_SECONDS)
        self.assertEqual(run.returncode, 1)
        self.assertIn("status is exact\nstock is exact\n", run.stdout)
        self.assertIn("revenue-v2 is wrong", run.stderr)
