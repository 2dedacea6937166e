"""The read models. Each is a table of totals in its own SQLite file.

A projection commits its mark together with the totals, so each event is added exactly once.
"""

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

from sierradb import Event, Store

from shop.events import OrderPlaced, PaymentReceived, StockDelivered

OLD_REVENUE, NEW_REVENUE = "revenue-v1", "revenue-v2"
SCHEMA = """
    PRAGMA journal_mode = WAL;
    CREATE TABLE IF NOT EXISTS totals (key PRIMARY KEY, total);
    CREATE TABLE IF NOT EXISTS mark AS SELECT '' AS value;
"""
ADD = "INSERT INTO totals VALUES (?, ?) ON CONFLICT DO UPDATE SET total = total + excluded.total"

Changes = list[tuple[Any, int]]


def status(event: Event) -> Changes:
    return [("open", 1)] if isinstance(event.data, OrderPlaced) else [("open", -1), (event.type, 1)]


def stock(event: Event) -> Changes:
    sign = 1 if isinstance(event.data, StockDelivered) else -1
    return [(event.data.product, sign * event.data.quantity)]


def revenue_by_product(event: Event) -> Changes:
    is_paid = isinstance(event.data, PaymentReceived)
    return [(event.data.product, event.data.cents)] if is_paid else []


def revenue_by_customer(event: Event) -> Changes:
    is_paid = isinstance(event.data, PaymentReceived)
    return [(event.data.customer, event.data.cents)] if is_paid else []


# The streams that each read model follows, and what an event adds to its totals.
DEFINITIONS = {
    "status": ("order", status),
    "stock": ("stock", stock),
    OLD_REVENUE: ("payment", revenue_by_product),
    NEW_REVENUE: ("payment", revenue_by_customer),
}


class ReadModel:
    """Follows the shop's events until the store is closed."""

    def __init__(self, store: Store, shop: str, folder: Path, name: str) -> None:
        self.name = name
        self._path = folder / f"{name}.sqlite"
        streams, self._changes = DEFINITIONS[name]
        with self._open() as db:
            db.executescript(SCHEMA)
        self.projection = store.projection(prefix=f"{streams}-{shop}-", position=self._mark)
        self.projection.start(self._commit)

    def totals(self) -> dict[Any, int]:
        with self._open() as db:
            return dict(db.execute("SELECT key, total FROM totals"))

    def _mark(self) -> str:
        with self._open() as db:
            return str(db.execute("SELECT value FROM mark").fetchone()[0])

    def _commit(self, events: list[Event], old: str, new: str) -> None:
        with self._open() as db, db:
            if db.execute("UPDATE mark SET value = ? WHERE value = ?", (new, old)).rowcount:
                db.executemany(ADD, [row for event in events for row in self._changes(event)])

    def _open(self) -> closing[sqlite3.Connection]:
        """A connection that threads shared would show them an uncommitted mark."""
        return closing(sqlite3.connect(self._path, timeout=60))
