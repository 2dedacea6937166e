"""Books the rooms of a hotel, with an upgrade, a projection and an erasure. It needs pydantic."""

import sqlite3
from contextlib import closing
from tempfile import TemporaryDirectory

from pydantic import BaseModel

import sierradb
from sierradb.testing import Server

server = Server(key_rule="single")
addresses = [server.address]
folder = TemporaryDirectory()
path = f"{folder.name}/bookings.sqlite"


class RoomBooked(BaseModel):
    room: int


with sierradb.connect(addresses, events=[RoomBooked]) as old_store:
    old_store.append("booking-old", RoomBooked(room=7))


class BookingPlaced(BaseModel):
    room: int
    currency: str


store: sierradb.Store[BookingPlaced] = sierradb.connect(
    addresses,
    events=[BookingPlaced],
    upgrades={"RoomBooked": (BookingPlaced, lambda old: {**old, "currency": "EUR"})},
)
for event in store.read("booking-old"):
    print(event.type, event.data.room, event.data.currency)


def book(request: str, room: int) -> sierradb.Receipt:
    def decide(tx: sierradb.Transaction[BookingPlaced]) -> None:
        if any(not it.is_erased and it.data.room == room for it in tx.query(type=BookingPlaced)):
            raise ValueError(f"room {room} is taken")
        tx.append(f"booking-{tx.uuid()}", BookingPlaced(room=room, currency="EUR"))

    return store.transact(decide, id=f"book/{request}")


try:
    book("a", 7)
except ValueError as error:
    print(error)
first, receipt = book("b", 8), book("b", 8)
print(len(first.versions | receipt.versions), "booking")

with closing(sqlite3.connect(path)) as db:
    db.executescript("""
        CREATE TABLE IF NOT EXISTS bookings (event_id TEXT, stream TEXT, room INTEGER);
        CREATE TABLE IF NOT EXISTS mark AS SELECT '' AS value;
    """)


def read_mark() -> str:
    with closing(sqlite3.connect(path)) as db:
        return str(db.execute("SELECT value FROM mark").fetchone()[0])


def commit(events: list[sierradb.Event[BookingPlaced]], old: str, new: str) -> None:
    with closing(sqlite3.connect(path)) as db, db:  # one transaction
        if db.execute("UPDATE mark SET value = ? WHERE value = ?", (new, old)).rowcount:
            for it in events:
                if isinstance(it.data, BookingPlaced):
                    row = (it.id, it.stream, it.data.room)
                    db.execute("INSERT INTO bookings VALUES (?, ?, ?)", row)
                for event_id in it.erased_ids:
                    db.execute("DELETE FROM bookings WHERE event_id = ?", (event_id,))


filters = sierradb.Filter(type=BookingPlaced), sierradb.Filter(prefix="sierradb.erased.")
view = store.projection(*filters, position=read_mark)
view.start(commit)
view.wait(receipt)

with closing(sqlite3.connect(path)) as db:
    for stream, room in db.execute("SELECT stream, room FROM bookings ORDER BY room"):
        print(stream, room)

store.erase("booking-old")
view.wait("latest")
with closing(sqlite3.connect(path)) as db:
    print(db.execute("SELECT count(*) FROM bookings").fetchone()[0], "left")
erasures = sierradb.Model(lambda: 0, lambda count, _: count, erased=lambda count, _type: count + 1)
print(store.load(erasures, "booking-old").state, "erased")

store.close()
server.close()
folder.cleanup()
