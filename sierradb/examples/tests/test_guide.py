"""Runs the programs of the guide and the README.

The guide shows excerpts of the packages' examples, so compilers and linters check them too. The
TypeScript examples must be built, and the Rust ones must be in `examples/` beside the server.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from textwrap import indent
from unittest import TestCase

from sierradb.testing import Server

ROOT = Path(__file__).resolve().parents[2]
# The programs on these pages do not use Store.
OTHER_PAGES = {"embedded", "migration", "other-stores", "python"}
PAGES = sorted({page.stem for page in ROOT.glob("docs/guide/*.md")} - OTHER_PAGES)
SOURCES = {
    "python": ["packages/python/examples/*.py", "examples/python/shop/*.py"],
    "ts": ["packages/typescript/examples/*.ts"],
    "rust": ["client/examples/*.rs"],
}
STATEMENTS = "account-ada 100\naccount-ada 30\naccount-bob 30\n"
GUIDE_OUTPUT = """\
0 OrderPlaced
1 OrderShipped
2 events
order-7 OrderShipped
order-8 OrderPlaced
confirming order-7
confirming order-8
1 erased
10 the course is full
17 registered
18 refused
17 registered
invoice 1
invoice 2
invoice 1
"""
HOTEL_OUTPUT = """\
BookingPlaced 7 EUR
room 7 is taken
1 booking
booking-old 7
booking-05cf4e0e-b586-58b5-89c0-372001c1469d 8
1 left
1 erased
"""


def blocks(page: str, language: str) -> list[str]:
    return re.findall(rf"(?s)```{language}\n(.*?)```", (ROOT / page).read_text())


def programs(name: str) -> list[list[str | Path]]:
    return [
        [sys.executable, ROOT / f"packages/python/examples/{name}.py"],
        ["node", ROOT / f"packages/typescript/build/examples/{name}.js"],
        [Path(shutil.which("sierradb") or "sierradb").parent / "examples" / name],
    ]


def output_of(*command: str | Path) -> str:
    environment = {**os.environ, "FORCE_COLOR": "0"}
    return subprocess.check_output(command, env=environment, text=True, timeout=120)


class GuideTest(TestCase):
    def test_every_block_is_an_excerpt_of_a_tested_program(self) -> None:
        for language, patterns in SOURCES.items():
            source = "".join(file.read_text() for it in patterns for file in ROOT.glob(it))
            shown = [it for page in PAGES for it in blocks(f"docs/guide/{page}.md", language)]
            self.assertTrue(shown, language)
            for block in shown:
                self.assertTrue(any(indent(block, " " * n) in source for n in (0, 2, 4)), block)

    def test_the_guide_has_the_same_results_in_all_languages(self) -> None:
        for program in programs("guide"):
            with self.subTest(program):
                self.assertEqual(output_of(*program), GUIDE_OUTPUT)

    def test_the_hotel_has_the_same_results_and_uuid_in_all_languages(self) -> None:
        for program in programs("hotel"):
            with self.subTest(program):
                self.assertEqual(output_of(*program), HOTEL_OUTPUT)

    def test_a_bank_prints_its_statements_and_another_language_repeats_nothing(self) -> None:
        banks = programs("bank")
        for index, bank in enumerate(banks):
            with self.subTest(bank), Server() as server:
                self.assertEqual(output_of(*bank, server.address), STATEMENTS)
                self.assertEqual(output_of(*banks[index - 1], server.address), "")

    def test_each_tenant_gets_its_own_invoice_and_one_is_erased(self) -> None:
        printed = output_of(sys.executable, ROOT / "packages/python/examples/tenants.py")
        self.assertEqual(printed, "@acme/invoice-1 Issued\n@acme/invoice-1 Sent\n[True, True]\n")

    def test_the_readme_prints_the_same_balance_in_every_run(self) -> None:
        [program] = blocks("../README.md", "python")
        with Server() as server:
            program = program.replace("127.0.0.1:9090", server.address)
            for _ in range(2):
                self.assertEqual(output_of(sys.executable, "-c", program), "70 30\n")

    def test_the_commands_of_a_worker_print_what_the_reference_shows(self) -> None:
        examples = "".join(blocks("docs/reference/libraries.md", "console")).split("$ ")[1:]
        self.assertTrue(examples)
        with Server() as server:
            flags = f"--no-raw -p {server.address.split(':')[1]}"
            for example in examples:
                command, _, shown = example.partition("\n")
                printed = output_of("sh", "-c", command.replace("-p 9090", flags))
                self.assertEqual(printed.split(), shown.split(), command)
