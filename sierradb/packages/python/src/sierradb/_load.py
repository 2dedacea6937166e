"""Computes the state of a stream from its newest snapshot and its later events.

A snapshot is used only if the stream has its event id at its version, or is trimmed exactly up to
and including that event.
"""

from . import _limits as limits
from ._client import Client
from ._errors import Denied, Invalid, Removed
from ._events import undecodable
from ._names import SNAPSHOT_PREFIX, snapshot_stream
from ._scan import scan
from ._scope import Scope
from ._snapshots import Snapshot, Snapshots, may_have_old_snapshots, snapshot_keys
from ._values import Loaded, Model, S

# Versions have no gaps, and each reply counts its trimmed events, so rows need no version.
_FIELDS = (b"event_name", b"payload")
_FIELDS_WITH_ID = (*_FIELDS, b"event_id")


async def load(scope: Scope, model: Model[S], stream: str) -> Loaded[S]:
    stream = scope.id_of(stream)
    try:
        return await _load(scope, model, stream, snapshot_stream(stream))
    except Removed as error:
        # Only a trim justifies the search in another place, which most loads would not need.
        if model.snapshot is None or not (error.is_trimmed or model.erased):
            raise
        removed = error
    if others := snapshot_keys(scope.client, scope.key, stream)[1:]:
        scope = scope._replace(key=others[0])
    elif await may_have_old_snapshots(scope, stream, "ESCAN"):
        scope = Scope(scope.client, scope.key)
    else:
        raise removed
    loaded = await _load(scope, model, stream, SNAPSHOT_PREFIX + stream)
    if loaded.version == "empty":  # the stream has a third key
        raise removed
    return loaded


async def _load(scope: Scope, model: Model[S], stream: str, name: str) -> Loaded[S]:
    """`name` is the stream of the snapshots."""
    client, key = scope.client, scope.key
    snapshots = None if model.snapshot is None else Snapshots(scope, model, stream, name)
    start = await snapshots.newest() if snapshots else None
    end, denied = None, snapshots.denied if snapshots else None
    if snapshots and start and snapshots.is_outdated:
        try:
            end, start = await _replay(client, key, model, stream, None, None), None
        except Removed:
            snapshots.keep_outdated()
    while end is None:
        if (end := await _replay(client, key, model, stream, start, denied)) is None:
            start = None
    if snapshots and end.version - (start.version if start else -1) >= limits.SNAPSHOT_INTERVAL:
        await snapshots.save(end)
    return Loaded(end.state, end.version if end.version >= 0 else "empty")


async def _replay(
    client: Client,
    key: str | None,
    model: Model[S],
    stream: str,
    start: Snapshot | None,
    denied: Denied | None,
) -> Snapshot | None:
    """Applies the events after `start`. Returns None if it does not belong to the stream."""
    state, version, event_id = start or (model.initial(), -1, b"")
    fields = _FIELDS if model.snapshot is None else _FIELDS_WITH_ID
    decode, evolve = client.types.decode, model.evolve
    while True:
        first = version if start else version + 1
        page = await scan(client, key, stream, (first, b"+", b"COUNT", limits.PAGE_EVENTS), fields)
        rows, trimmed = page[b"events"], page.get(b"trimmed", 0)
        if start:
            if trimmed:
                trimmed -= 1
            elif rows and rows[0][2] == event_id and (rows[0][1] is not None or model.erased):
                del rows[0]
            else:
                return None
            start = None
        if trimmed:
            # An erasure of the stream also removes the snapshot that covered the trimmed events.
            if rows and all(row[1] is None for row in rows):
                raise _erased(stream, version + trimmed + 1, "")
            raise _trimmed(stream, model.snapshot, denied)
        for row in rows:
            version += 1
            if row[1] is None:
                if model.erased is None:
                    raise _erased(stream, version, "give the model an `erased` function, ")
                state = model.erased(state, client.types.current_name(row[0].decode()))
                continue
            try:
                data = decode(stream, row[0].decode(), row[1])
            except Exception as error:
                raise undecodable(stream, version, error) from error
            if data is None:
                raise Invalid(
                    f"version {version} of stream {stream!r} has the unknown type "
                    f"{row[0].decode()!r}: add it to `events` or `upgrades` of connect"
                )
            state = evolve(state, data)
        if rows and model.snapshot is not None:
            event_id = rows[-1][2]
        if not page[b"has_more"]:
            return Snapshot(state, version, event_id)


def _erased(stream: str, version: int, advice: str) -> Removed:
    return Removed(
        f"version {version} of stream {stream!r} is erased: {advice}"
        "catch Removed and treat the entity as deleted, or use read to get the remaining events",
        stream=stream,
    )


def _trimmed(stream: str, snapshot: str | None, denied: Denied | None) -> Removed:
    missing = "the model has no snapshots"
    remedy = "load it with a model whose snapshot still exists"
    if denied:
        missing, remedy = f"the user may not use its snapshots ({denied})", "grant that permission"
    elif snapshot is not None:
        missing = f"no usable snapshot {snapshot!r} covers them"
    return Removed(
        f"stream {stream!r} has trimmed events, and {missing}: {remedy}, "
        "or use read to get the remaining events",
        stream=stream,
        is_trimmed=True,
    )
