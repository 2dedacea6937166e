"""A read model that forgets erased names, even if a notice overtakes the event that it erases.

That can happen in a group with lanes or parked streams, because a notice has its own stream.
"""

import sqlite3
from contextlib import closing
from dataclasses import dataclass

import sierradb


@dataclass
class GuestRegistered:
    name: str


def create_table(path: str) -> None:
    with closing(sqlite3.connect(path)) as db:
        db.execute("CREATE TABLE IF NOT EXISTS guests (event_id TEXT PRIMARY KEY, name TEXT)")


def open_group(store: sierradb.Store) -> sierradb.Group:
    return store.group("guests", prefix=["guest-", "sierradb.erased."], lanes=16, tries=5)


def handle(path: str, event: sierradb.Event) -> None:
    with closing(sqlite3.connect(path)) as db, db:
        if isinstance(event.data, GuestRegistered):
            row = (event.id, event.data.name)
            db.execute("INSERT INTO guests VALUES (?, ?) ON CONFLICT DO NOTHING", row)
        for event_id in event.erased_ids:  # the empty row keeps a late event out
            db.execute(
                "INSERT INTO guests VALUES (?, NULL) ON CONFLICT DO UPDATE SET name = NULL",
                (event_id,),
            )


def names(path: str) -> list[str]:
    with closing(sqlite3.connect(path)) as db:
        return [name for (name,) in db.execute("SELECT name FROM guests WHERE name IS NOT NULL")]
