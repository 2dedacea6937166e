"""Lets holds on rooms expire at a given time, with a table of timers that a projection fills."""

import sqlite3
import time
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from tempfile import TemporaryDirectory

import sierradb
from sierradb.testing import Server

server = Server()
folder = TemporaryDirectory()
path = f"{folder.name}/timers.sqlite"


@dataclass
class Held:
    until: datetime


@dataclass
class Confirmed: ...


@dataclass
class Expired: ...


store = sierradb.connect(server.address, events=[Held, Confirmed, Expired])
last_event = sierradb.Model[object](lambda: None, lambda _, event: event)

with closing(sqlite3.connect(path)) as db:
    db.executescript("""
        CREATE TABLE IF NOT EXISTS timers (stream TEXT PRIMARY KEY, event_id TEXT, due REAL);
        CREATE TABLE IF NOT EXISTS mark AS SELECT '' AS value;
    """)


def read_mark() -> str:
    with closing(sqlite3.connect(path)) as db:
        return str(db.execute("SELECT value FROM mark").fetchone()[0])


def commit(events: list[sierradb.Event], old: str, new: str) -> None:
    with closing(sqlite3.connect(path)) as db, db:
        if db.execute("UPDATE mark SET value = ? WHERE value = ?", (new, old)).rowcount:
            for event in events:
                db.execute("DELETE FROM timers WHERE stream = ?", (event.stream,))
                if isinstance(event.data, Held):
                    timer = (event.stream, event.id, event.data.until.timestamp())
                    db.execute("INSERT INTO timers VALUES (?, ?, ?)", timer)


def expire(stream: str, tx: sierradb.Transaction) -> None:
    last = tx.load(last_event, stream)  # the table can lag behind the stream
    if isinstance(last, Held) and last.until <= datetime.now(UTC):
        tx.append(stream, Expired())


def fire_timers() -> None:
    """Call this every second, in any number of processes."""
    with closing(sqlite3.connect(path)) as db:
        query = "SELECT stream, event_id FROM timers WHERE due <= ?"
        due = db.execute(query, (time.time(),)).fetchall()
    for stream, event_id in due:
        store.transact(partial(expire, stream), id=f"expire/{event_id}")


timers = store.projection(prefix="hold-", position=read_mark)
worker = timers.start(commit)

now = datetime.now(UTC)
store.append("hold-1", Held(now + timedelta(seconds=0.2)))
store.append("hold-2", Held(now + timedelta(seconds=0.2)))
timers.wait(store.append("hold-3", Held(now + timedelta(hours=1))))
worker.stop()  # the table now misses the confirmation, and keeps the timers that have fired
store.append("hold-2", Confirmed())
time.sleep(0.2)
fire_timers()
fire_timers()
for stream in ("hold-1", "hold-2", "hold-3"):
    print(stream, *(event.type for event in store.read(stream)))

store.close()
server.close()
folder.cleanup()
