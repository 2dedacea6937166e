"""mypy checks this file, and fails if an ignored error does not occur. It is never run."""

from typing import assert_type

from pydantic import BaseModel

import sierradb


class Booked(BaseModel):
    room: int


class Cancelled(BaseModel):
    reason: str


class Other(BaseModel):
    room: int


def cancel(event: sierradb.Event[Cancelled]) -> None: ...


def commit(events: list[sierradb.Event[Booked | Cancelled]], old: str | None, new: str) -> None: ...


async def read_mark() -> str | None:
    return None


def blocking() -> None:
    store: sierradb.Store[Booked | Cancelled] = sierradb.connect("", events=[Booked, Cancelled])
    store.append("a", Booked(room=7))
    store.append("a", [Booked(room=7), Cancelled(reason="ill")])
    store.append("a", Other(room=7))  # type: ignore[arg-type]
    store.append("a", [Booked(room=7), Other(room=7)])  # type: ignore[list-item]
    store.transact(lambda tx: tx.append("a", Other(room=7)))  # type: ignore[arg-type]
    for event in store.read("a"):
        assert_type(event.data, Booked | Cancelled)
        print(event.data.room)  # type: ignore[union-attr]
    store.group("g").start(cancel)  # type: ignore[arg-type]
    store.projection(position=lambda: None).start(commit)
    store.projection(position=read_mark)  # type: ignore[arg-type]


async def with_asyncio() -> None:
    store: sierradb.asyncio.Store[Booked | Cancelled] = await sierradb.asyncio.connect(
        "", events=[Booked, Cancelled], upgrades={"Old": (Booked, dict), "Older": "Old"}
    )
    await store.append("a", Booked(room=7))
    await store.append("a", Other(room=7))  # type: ignore[arg-type]
    async for event in store.read_all():
        assert_type(event.data, Booked | Cancelled)
    store.projection(position=read_mark).start(commit)
