"""Runs the example programs of 0.7.0 with today's packages. Never change those programs.

The TypeScript ones are beside the package's examples, whose build checks their types.
"""

import os
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest import TestCase

from sierradb.testing import Server

PYTHON = Path(__file__).resolve().parent / "programs-0.7.0"
TYPESCRIPT = PYTHON.parents[2] / "packages/typescript/build/examples/released-0.7.0"


def programs(name: str) -> list[list[str | Path]]:
    return [
        [sys.executable, f"{name}.py"],
        ["env", "FORCE_COLOR=0", "node", TYPESCRIPT / f"{name}.js"],
    ]


def output_of(*command: str | Path) -> str:
    return subprocess.check_output(command, cwd=PYTHON, text=True, timeout=120)


class ReleasedProgramTest(TestCase):
    def test_the_guide_prints_the_same_results(self) -> None:
        for program in programs("guide"):
            with self.subTest(program):
                self.assertEqual(output_of(*program), (PYTHON / "guide.txt").read_text())

    def test_the_bank_prints_its_statements_once(self) -> None:
        for program in programs("bank"):
            with self.subTest(program), Server(key_rule="single") as server:
                for expected in ("account-ada 100\naccount-ada 30\naccount-bob 30\n", ""):
                    self.assertEqual(output_of(*program, server.address), expected)

    def test_the_projections_of_the_shop_are_exact(self) -> None:
        with TemporaryDirectory() as folder, Server() as server:
            shop = [sys.executable, "-m", "shop", server.address, "--events=400", "--dir", folder]
            self.assertEqual(output_of(*shop).count(" is exact"), 4)

    def test_the_python_programs_pass_mypy(self) -> None:
        mypy = [sys.executable, "-m", "mypy", "--strict", "--cache-dir", os.devnull]
        result = subprocess.run([*mypy, "."], cwd=PYTHON, capture_output=True, text=True)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)
