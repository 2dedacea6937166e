"""Computes the state of a stream, and reads and saves its snapshots.

A snapshot is used only if the stream has its event id at its version, or is trimmed exactly up to
and including that event.
"""

from typing import Any, NamedTuple

from . import _limits as limits
from ._client import Client, log
from ._errors import Conflict, Denied, Invalid, Removed
from ._events import SNAPSHOT_PREFIX, SNAPSHOT_TYPE, Encoded, check_stream, key_words, undecodable
from ._values import Loaded, Model, S, Version
from ._write import write, write_id

# Versions have no gaps, and each reply counts its trimmed events, so rows need no version.
_FIELDS = (b"FIELDS", b"2", b"event_name", b"payload")
_FIELDS_WITH_ID = (b"FIELDS", b"3", b"event_name", b"payload", b"event_id")
_SNAPSHOT_FIELDS = (b"FIELDS", b"4", b"stream_version", b"event_name", b"metadata", b"payload")
_IF_REMOVED = (
    "catch Removed and treat the entity as deleted, or use read to get the remaining events"
)


class _Snapshot(NamedTuple):
    state: Any
    version: int
    event_id: bytes


async def load(client: Client, key: str | None, model: Model[S], stream: str) -> Loaded[S]:
    check_stream(stream)
    start, snapshots_version = None, None
    if model.snapshot is not None:
        start, snapshots_version = await _newest_snapshot(client, key, model, stream)
    while (end := await _replay(client, key, model, stream, start)) is None:
        start = None
    applied = end.version - (start.version if start else -1)
    if snapshots_version is not None and applied >= limits.SNAPSHOT_INTERVAL:
        await _save(client, key, model, stream, end, snapshots_version)
    return Loaded(end.state, end.version if end.version >= 0 else "empty")


async def _replay(
    client: Client, key: str | None, model: Model[S], stream: str, start: _Snapshot | None
) -> _Snapshot | None:
    """Applies the events after `start`. Returns None if it does not belong to the stream."""
    state, version, event_id = start or (model.initial(), -1, b"")
    fields = _FIELDS if model.snapshot is None else _FIELDS_WITH_ID
    options = (*key_words(key), b"COUNT", limits.PAGE_EVENTS, *fields)
    decode, evolve = client.codec.decode, model.evolve
    while True:
        first = version if start else version + 1
        page = await client.request((b"ESCAN", stream, first, b"+", *options), key or stream)
        rows, trimmed = page[b"events"], page.get(b"trimmed", 0)
        if start:
            if trimmed:
                trimmed -= 1
            elif rows and rows[0][2] == event_id and rows[0][1] is not None:
                del rows[0]
            else:
                return None
            start = None
        if trimmed:
            message = f"stream {stream!r} has trimmed events that no usable snapshot covers"
            raise Removed(f"{message}: {_IF_REMOVED}", stream=stream)
        for row in rows:
            version += 1
            if row[1] is None:
                message = f"version {version} of stream {stream!r} is erased"
                raise Removed(f"{message}: {_IF_REMOVED}", stream=stream)
            try:
                data = decode(row[0].decode(), row[1])
            except Exception as error:
                raise undecodable(stream, version, error) from error
            if data is None:
                raise Invalid(
                    f"version {version} of stream {stream!r} has the unknown type "
                    f"{row[0].decode()!r}: add it to `events` of connect"
                )
            state = evolve(state, data)
        if rows and model.snapshot is not None:
            event_id = rows[-1][2]
        if not page[b"has_more"]:
            return _Snapshot(state, version, event_id)


async def _newest_snapshot(
    client: Client, key: str | None, model: Model[S], stream: str
) -> tuple[_Snapshot | None, Version | None]:
    """Also returns the version of the snapshots' stream, or None if that cannot be used."""
    snapshots = SNAPSHOT_PREFIX + stream
    if len(snapshots.encode(errors="replace")) > limits.STREAM_BYTES_MAX:
        return None, None
    words = (b"ESCAN", snapshots, b"+", b"-", *key_words(key), b"COUNT", b"1", *_SNAPSHOT_FIELDS)
    try:
        page = await client.request(words, key or snapshots)
    except Denied as error:
        log.info("loading without a snapshot: %s", error)
        return None, None
    if not page[b"events"]:
        return None, page[b"trimmed"] - 1 if b"trimmed" in page else "empty"
    own_version, name, metadata, payload = page[b"events"][0]
    if payload is not None and name.decode() == SNAPSHOT_TYPE:
        try:
            version, event_id, schema = metadata.split(b" ", 2)
            is_version = version.isdigit() and int(version) < limits.VERSION_MAX
            if schema.decode() == model.snapshot and is_version:
                state = client.codec.decode_state(model.state_type, payload)
                return _Snapshot(state, int(version), event_id), own_version
        except Exception as error:
            log.warning("failed to decode the snapshot of stream %r: %s", stream, error)
    return None, own_version


async def _save(
    client: Client, key: str | None, model: Model[S], stream: str, end: _Snapshot, expect: Version
) -> None:
    snapshots = SNAPSHOT_PREFIX + stream
    metadata = f"{end.version} {end.event_id.decode()} {model.snapshot}".encode()
    try:
        payload = client.codec.encode_state(model.state_type, end.state)
        event = Encoded(snapshots, SNAPSHOT_TYPE, payload, metadata, ())
        check = ("CHECK", "STREAM", snapshots, expect)
        await write(client, key, write_id(None), check, [event], timeout=0)
    except (Conflict, Denied) as error:  # another load was faster, or the user may only read
        log.info("failed to save a snapshot of stream %r: %s", stream, error)
    except Exception as error:
        log.warning("failed to save a snapshot of stream %r: %s", stream, error)
