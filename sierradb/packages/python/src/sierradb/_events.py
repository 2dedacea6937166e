"""Converts events to their form in requests, and from their forms in replies."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

import msgspec

from . import _json as json
from ._compare import data_change
from ._errors import Invalid
from ._names import NOTICE_TYPE, SNAPSHOT_PREFIX, is_server_event, local_name
from ._types import EventTypes
from ._values import Event, NewEvent, Word

SNAPSHOT_TYPE = "Snapshot"
POSITION = "[0-9a-f]{36}"
_EPOCH = datetime.fromtimestamp(0, UTC)


class Row(NamedTuple):
    """A stored event that is not decoded yet. The names are those of the server."""

    stream_id: bytes
    event_name: bytes
    stream_version: int
    partition_id: int
    partition_sequence: int
    event_id: bytes
    timestamp: int
    metadata: bytes
    payload: bytes | None
    tags: Sequence[bytes]

    @classmethod
    def from_map(cls, entry: dict[bytes, Any]) -> "Row":
        payload = None if entry.get(b"erased") else entry[b"payload"]
        return cls._make((*map(entry.get, _MAP_KEYS), payload, entry.get(b"tags", ())))

    @property
    def is_snapshot(self) -> bool:
        is_named = self.event_name == SNAPSHOT_TYPE.encode()
        return is_named and local_name(self.stream_id.decode()).startswith(SNAPSHOT_PREFIX)


FIELDS = ("FIELDS", len(Row._fields), *Row._fields)
_MAP_KEYS = [name.encode() for name in Row._fields[:-2]]


class Encoded(NamedTuple):
    stream: str
    type: str
    payload: bytes
    metadata: bytes
    tags: Sequence[str]


def key_words(key: str | None) -> tuple[Word, ...]:
    return () if key is None else ("KEY", key)


def check_stream(stream: str) -> None:
    if not isinstance(stream, str):
        raise Invalid(f"a name must be a string, not {type(stream).__name__}")


def encode(types: EventTypes, stream: str, events: Any, trace: dict[str, str]) -> list[Encoded]:
    # A named tuple is one event.
    is_many = type(events) in (list, tuple) or isinstance(events, Iterator)
    encoded = []
    for given in events if is_many else (events,):
        event = given if isinstance(given, NewEvent) else NewEvent(given)
        name = types.codec.type_of(type(event.data)) if event.type is None else event.type
        try:
            own = event.metadata or {}
            entries = dict(own) if "traceparent" in own else {**own, **trace}
            metadata = json.encode(entries) if entries else b""
            if own and (change := data_change(entries, json.decode(metadata), "metadata")):
                message = f"{change} when it is read back: convert it, for example to a string"
                if change.is_loss:
                    raise Invalid(message)
                types.warnings.once(f"in an event of type {name}, {message}", f"metadata {name}")
            payload = types.codec.encode(name, event.data)
        except Exception as error:
            raise Invalid(f"failed to encode an event of type {name}: {error}") from error
        tags = (event.tags,) if isinstance(event.tags, str) else tuple(event.tags)
        if tags and not all(isinstance(tag, str) for tag in tags):
            raise Invalid(f"a tag of an event of type {name} is not a string: convert it")
        encoded.append(Encoded(stream, name, payload, metadata, tags))
    return encoded


def undecodable(stream: str, version: int, error: Exception) -> Invalid:
    return Invalid(
        f"failed to decode version {version} of stream {stream!r} ({error}): "
        "change its class, or rename the class and add the old type to `upgrades` of connect"
    )


def decode_metadata(metadata: bytes) -> dict[str, Any]:
    try:
        return msgspec.json.decode(metadata, type=dict) if metadata else {}
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return {}  # other clients can store any bytes


def decode_row(types: EventTypes, row: Row, delivery: int | None = None) -> Event:
    stream, name = row.stream_id.decode(), row.event_name.decode()
    try:
        data = None if row.payload is None else types.decode(stream, name, row.payload)
    except Exception as error:
        raise undecodable(stream, row.stream_version, error) from error
    return Event(
        type=types.current_name(name),
        data=data,
        tags=tuple(map(bytes.decode, row.tags)),
        metadata=decode_metadata(row.metadata),
        id=row.event_id.decode(),
        stream=stream,
        version=row.stream_version,
        partition=row.partition_id,
        sequence=row.partition_sequence,
        time=_EPOCH + timedelta(milliseconds=row.timestamp),
        is_erased=row.payload is None,
        delivery=delivery,
        erased_ids=_erased_ids(stream, row.payload) if name == NOTICE_TYPE else (),
    )


def _erased_ids(stream: str, payload: bytes | None) -> tuple[str, ...]:
    ids = is_server_event(stream, NOTICE_TYPE) and decode_metadata(payload or b"").get("event_ids")
    return tuple(map(str, ids)) if isinstance(ids, list) else ()


def decode_maps(types: EventTypes, maps: Sequence[dict[bytes, Any]]) -> list[Event]:
    """Decodes the events of a command that has no FIELDS, and leaves out snapshots."""
    events = []
    for entry in maps:
        row = Row.from_map(entry)
        if not row.is_snapshot:
            events.append(decode_row(types, row))
            if position := entry.get(b"position"):
                events[-1].position = position.decode()
    return events
