"""The read models, each in its own SQLite file.

Every handler sets values instead of adding to them, so a repeated event changes nothing. No handler
depends on the order of events in different streams.
"""

import sqlite3
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from sierradb import Event


@dataclass(frozen=True)
class Projection:
    name: str
    columns: str
    apply: Callable[[sqlite3.Connection, Event], None]
    query: str

    def open(self, folder: Path) -> sqlite3.Connection:
        db = sqlite3.connect(folder / f"{self.name}.sqlite", timeout=60, check_same_thread=False)
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = NORMAL")  # survives kill -9; use FULL against power loss
        db.execute(f"CREATE TABLE IF NOT EXISTS model ({self.columns})")
        return db

    def commit(self, db: sqlite3.Connection, events: list[Event]) -> None:
        """Applies a batch in one transaction, before the worker acknowledges it."""
        with db:
            for event in events:
                self.apply(db, event)

    def totals(self, folder: Path) -> dict[Any, int]:
        with closing(self.open(folder)) as db:
            return dict(db.execute(self.query))


def apply_status(db: sqlite3.Connection, event: Event) -> None:
    """Keeps the last event of each order. The version stops a repeat from undoing a later event."""
    db.execute(
        """INSERT INTO model VALUES (?, ?, ?) ON CONFLICT DO UPDATE
           SET status = excluded.status, version = excluded.version
           WHERE excluded.version > version""",
        (event.stream, event.type, event.version),
    )


def apply_stock(db: sqlite3.Connection, event: Event) -> None:
    """Keeps one row for each movement of stock."""
    sign = 1 if event.type == "StockDelivered" else -1
    row = (event.data.product, event.version, sign * event.data.quantity)
    db.execute("INSERT OR IGNORE INTO model VALUES (?, ?, ?)", row)


def revenue_by(name: str, field: str) -> Projection:
    """Joins orders with their payments. Whichever event arrives first creates the row."""

    def apply(db: sqlite3.Connection, event: Event) -> None:
        column = field if event.type == "OrderPlaced" else "cents"
        db.execute(
            f"""INSERT INTO model (number, {column}) VALUES (?, ?)
                ON CONFLICT DO UPDATE SET {column} = excluded.{column}""",
            (event.data.number, getattr(event.data, column)),
        )

    query = f"SELECT {field}, sum(cents) FROM model WHERE cents NOTNULL GROUP BY 1"
    return Projection(name, f"number INTEGER PRIMARY KEY, {field}, cents", apply, query)


STATUS = Projection(
    "status",
    "stream PRIMARY KEY, status, version",
    apply_status,
    "SELECT status || ' at version ' || version, count(*) FROM model GROUP BY 1",
)
STOCK = Projection(
    "stock",
    "product, version, change, PRIMARY KEY (product, version)",
    apply_stock,
    "SELECT product, sum(change) FROM model GROUP BY 1",
)
OLD_REVENUE = revenue_by("revenue-v1", "product")
NEW_REVENUE = revenue_by("revenue-v2", "customer")
PROJECTIONS = {each.name: each for each in (STATUS, STOCK, OLD_REVENUE, NEW_REVENUE)}
