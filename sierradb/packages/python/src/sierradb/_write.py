"""Stores events under a write id, and finds the writes of earlier calls."""

import os
from collections.abc import Sequence
from typing import Any

from . import _limits as limits
from . import _tracing as tracing
from ._client import Client
from ._errors import Denied, DuplicateId, Invalid
from ._events import FIELDS, Encoded, Row, decode_metadata, encode, key_words
from ._names import local_name
from ._scope import USE_TENANT, Scope
from ._types import EventTypes
from ._values import Expect, Receipt, Word


def write_id(given: str | None) -> str:
    if given is None:
        return os.urandom(16).hex()
    size = len(given.encode(errors="replace")) if isinstance(given, str) else 0
    # The server takes `*` for a write without an id, which a retry would store twice.
    if not 1 <= size <= limits.WRITE_ID_BYTES_MAX or given == "*":
        raise Invalid(f"a write id must be a string of 1 to 255 bytes except '*', not {given!r}")
    return given


async def write(
    scope: Scope,
    id: str,
    checks: Sequence[Word],
    events: Sequence[Encoded],
    timeout: float | None = None,
) -> Receipt:
    client = scope.client
    words: list[Word] = [b"EWRITE", id, b"STRICT", b"WITHPOSITION"]
    if client.position:
        words += (b"AFTER", client.position)
    words += scope.write_key()
    words += checks
    for stream, name, payload, metadata, tags in events:
        words += (b"EVENT", stream, name, b"PAYLOAD", payload)
        if metadata:
            words += (b"METADATA", metadata)
        for tag in tags:
            words += (b"TAG", tag)
    target = scope.key or events[0].stream
    reply = await client.request(words, target, write_id=id, timeout=timeout)
    return _receipt(scope, id, reply)


async def append(
    scope: Scope,
    stream: str,
    events: object,
    expect: Expect | None,
    id: str | None,
) -> Receipt:
    client, stream, id = scope.client, scope.id_of(stream), write_id(id)
    encoded = encode(client.types, stream, events, tracing.current())
    if not encoded:
        raise Invalid("the list of events is empty: append at least one")
    if expect not in (None, "empty", "exists") and (type(expect) is not int or expect < 0):
        raise Invalid(f"expect must be a version, 'empty' or 'exists', not {expect!r}")
    checks = () if expect is None else (b"CHECK", b"STREAM", stream, expect)
    try:
        return await write(scope, id, checks, encoded)
    except DuplicateId as duplicate:
        # A repeated call usually has another trace context, which the server takes for content.
        try:
            reply = await _find(scope, id, stream)
            if reply and await _has_events(client, scope.key, reply, encoded):
                return _receipt(scope, id, reply)
        except Denied:
            duplicate.add_note(
                "To ignore trace contexts, the user must be able to read the stream."
            )
        raise


async def written(scope: Scope, id: str, stream: str | None) -> Receipt | None:
    reply = await _find(scope, write_id(id), None if stream is None else scope.id_of(stream))
    return _receipt(scope, id, reply) if reply else None


async def _find(scope: Scope, id: str, stream: str | None) -> Any:
    key = scope.write_key() or key_words(stream)
    try:
        words = ("EWRITTEN", id, *key, "WITHPOSITION")
        return await scope.client.request(words, scope.key_name or stream)
    except Invalid as error:
        if not key:
            error.add_note(f"Pass `stream`, or use the write's tenant. {USE_TENANT}.")
        raise


async def _has_events(
    client: Client, key: str | None, reply: dict[bytes, Any], events: Sequence[Encoded]
) -> bool:
    stream, stored = events[0].stream, reply[b"events"]
    if [entry[b"stream_id"].decode() for entry in stored] != [stream] * len(events):
        return False
    first, last = stored[0][b"stream_version"], stored[-1][b"stream_version"]
    rows: list[Row] = []
    while len(rows) < len(events):
        words = ("ESCAN", stream, first + len(rows), last, *key_words(key), *FIELDS)
        page = await client.request(words, key or stream)
        if b"trimmed" in page or not (page[b"events"] or page[b"has_more"]):
            return False
        rows += map(Row._make, page[b"events"])
    return all(_is_same(client.types, *pair) for pair in zip(rows, events, strict=True))


def _is_same(types: EventTypes, stored: Row, event: Encoded) -> bool:
    name = stored.event_name.decode()
    if name not in types.family(event.type):
        return False
    if stored.payload is None:
        return False  # erased content cannot be compared
    if set(map(bytes.decode, stored.tags)) != set(event.tags):
        return False
    no_trace = dict.fromkeys(tracing.KEYS)
    if decode_metadata(stored.metadata) | no_trace != decode_metadata(event.metadata) | no_trace:
        return False
    if (name, stored.payload) == (event.type, event.payload):
        return True
    # Equal data can have other bytes. For example, the order of a set differs between processes.
    try:
        data = types.decode(event.stream, name, stored.payload)
    except Exception:
        return False
    return data is not None and bool(data == types.decode(event.stream, event.type, event.payload))


def _receipt(scope: Scope, id: str, reply: dict[bytes, Any]) -> Receipt:
    versions, sequences = {}, {}
    for sequence, event in enumerate(reply[b"events"], reply[b"first_partition_sequence"]):
        stream = event[b"stream_id"].decode()
        if scope.tenant:
            stream = local_name(stream)
        versions[stream] = event[b"stream_version"]
        sequences[stream] = sequence
    if position := reply[b"position"]:
        position = position.decode()
        scope.client.observe(position)
    partition, repeated = reply[b"partition_id"], reply[b"repeated"]
    return Receipt(id, versions, sequences, partition, position, repeated, scope.tenant)
