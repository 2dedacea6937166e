"""Runs the recipes in the folder `examples`."""

import runpy
import subprocess
import sys
import tempfile
import threading
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from types import SimpleNamespace

from support import PATIENCE_SECONDS, StoreTestCase, wait_until

from sierradb import Event, Park

EXAMPLES = Path(__file__).parents[1] / "examples"


@dataclass
class OrderPlaced:
    product: str
    cents: int
    total: int = 0


class RecipesTest(StoreTestCase):
    def command(self, name: str) -> list[str | Path]:
        return [sys.executable, EXAMPLES / f"{name}.py", self.server.address]

    def output_of(self, name: str) -> str:
        return subprocess.check_output(self.command(name), text=True, timeout=120)

    def test_sigterm_lets_the_handler_finish_and_releases_the_other_events(self) -> None:
        self.connect(events=[OrderPlaced]).append("order-1", [OrderPlaced("mug", 1)] * 100)
        with subprocess.Popen(self.command("shutdown"), stdout=subprocess.PIPE, text=True) as child:
            printed = child.stdout.readline()
            child.terminate()
            printed += child.stdout.read()
        handled = printed.count("confirming")
        self.assertEqual((child.returncode, printed.count("confirmed")), (0, handled))
        (partition,) = self.store.group("mailer").info().partitions
        self.assertEqual((partition.next, partition.consumer), (handled, None))
        self.assertIn(handled, range(1, 100))

    def test_only_a_due_and_unconfirmed_hold_expires_and_only_once(self) -> None:
        expected = "hold-1 Held Expired\nhold-2 Held Confirmed\nhold-3 Held\n"
        self.assertEqual(self.output_of("deadlines"), expected)

    def test_a_repeated_bulk_load_stores_each_event_once(self) -> None:
        for _ in range(2):
            self.output_of("bulk_load")
            streams = [event.local_stream for event in self.store.read_all()]
            self.assertEqual(streams, [f"customer-{number}" for number in range(2200)])

    def test_duckdb_sums_the_events_of_a_dump_that_are_not_erased(self) -> None:
        store = self.connect(events=[OrderPlaced])
        for number, product in enumerate(["mug", "rug", "mug", "rug"], 1):
            store.append(f"order-{number}", OrderPlaced(product, number))
        store.erase("order-4")
        store.call("EAPPEND", "other", "Binary", "PAYLOAD", b"\xff")
        store.call("EAPPEND", "other", "Text", "PAYLOAD", "not JSON")
        self.assertEqual(self.output_of("analytics"), "mug 4\nrug 2\n")


class ErasuresRecipeTest(StoreTestCase):
    def setUp(self) -> None:
        path = f"{self.enterContext(tempfile.TemporaryDirectory())}/guests.sqlite"
        super().setUp()
        recipe = SimpleNamespace(**runpy.run_path(str(EXAMPLES / "erasures.py")))
        recipe.create_table(path)
        self.handle, self.names = partial(recipe.handle, path), partial(recipe.names, path)
        self.store = self.connect(events=[recipe.GuestRegistered])
        self.group = recipe.open_group(self.store)
        self.store.append("guest-2", recipe.GuestRegistered("Bob"))
        self.receipt = self.store.append("guest-1", recipe.GuestRegistered("Ada"))

    def test_a_notice_may_overtake_a_handler_that_holds_the_name(self) -> None:
        is_held, is_noticed = threading.Event(), threading.Event()
        overtaken = []

        def handle(event: Event) -> None:
            if event.stream == "guest-1":
                is_held.set()
                overtaken.append((event.data.name, is_noticed.wait(PATIENCE_SECONDS)))
            self.handle(event)
            if event.erased_ids:
                is_noticed.set()

        self.group.start(handle, concurrency=4)
        wait_until(is_held.is_set)
        self.store.erase("guest-1")
        wait_until(lambda: self.group.info().lag == 0)
        self.assertEqual((overtaken, self.names()), ([("Ada", True)], ["Bob"]))

    def test_a_notice_may_pass_a_parked_stream(self) -> None:
        def handle(event: Event) -> None:
            self.handle(event)
            if event.stream == "guest-1" and not event.is_erased:
                raise Park("a later step has failed")

        with self.assertLogs("sierradb", "ERROR"):
            self.group.start(handle)
            wait_until(lambda: self.group.parked() and len(self.names()) == 2)
        self.store.erase("guest-1")
        wait_until(lambda: self.names() == ["Bob"])
        self.assertEqual(self.group.retry(), 1)
        self.group.wait(self.receipt)
        self.assertEqual(self.names(), ["Bob"])
