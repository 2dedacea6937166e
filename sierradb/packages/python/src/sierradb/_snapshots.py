"""Reads and saves the snapshots of one model for one stream.

All models share the stream of snapshots, so that an erasure covers them. A snapshot cannot show
that one of its events was erased later. So a model with `erased` adds the key's last erasure notice
to its schema, and the next erasure outdates the snapshot.
"""

from typing import Any, NamedTuple

from . import _limits as limits
from ._client import Client
from ._compare import state_change
from ._errors import Conflict, Denied, Error, Invalid
from ._events import SNAPSHOT_TYPE, Encoded, key_words
from ._log import log
from ._names import NOTICE_PREFIX, SNAPSHOT_PREFIX, snapshot_stream, tenant_of
from ._scope import Scope
from ._values import Model, Version, Word
from ._write import write, write_id

_FIELDS = (b"stream_version", b"event_name", b"metadata", b"payload")
_AFTER_ERASURE = " after-erasure="


class Snapshot(NamedTuple):
    state: Any
    version: int
    event_id: bytes


class Snapshots:
    def __init__(self, scope: Scope, model: Model[Any], stream: str, name: str) -> None:
        self._scope = scope
        self._client = scope.client
        self._key = None if tenant_of(name) else scope.key  # that of the snapshots
        self._model = model
        self._stream = stream
        self._name = name
        self._schema = self._found_schema = str(model.snapshot)
        self._version: Version | None = None  # None if the stream of snapshots cannot be used
        self.denied: Denied | None = None

    @property
    def is_outdated(self) -> bool:
        """Whether the newest snapshot may contain an event that is now erased."""
        return self._found_schema != self._schema

    def keep_outdated(self) -> None:
        self._schema = self._found_schema
        self._client.warnings.once(
            f"a snapshot of {self._model.snapshot!r} may be older than an erasure, but its stream "
            "is trimmed and cannot be replayed: it can hold erased data until you erase the stream"
        )

    async def newest(self) -> Snapshot | None:
        if len(self._name.encode(errors="replace")) > limits.STREAM_BYTES_MAX:
            return None
        try:
            if self._model.erased:
                self._schema += await self._last_erasure()
            row = await self._find()
        except Denied as error:
            log.info("loading without a snapshot: %s", error)
            self.denied = error
            return None
        if row is None or row[3] is None:
            return None
        version, event_id, schema = row[2].split(b" ", 2)
        if not version.isdigit() or int(version) >= limits.VERSION_MAX:
            return None
        self._found_schema = schema.decode(errors="replace")
        try:
            state = self._client.types.codec.decode_state(self._model.state_type, row[3])
        except Exception as error:
            log.warning("failed to decode the snapshot of stream %r: %s", self._stream, error)
            return None
        return Snapshot(state, int(version), event_id)

    async def _last_erasure(self) -> str:
        client, stream, target = self._client, self._stream, self._scope.key or self._stream
        try:
            info = await client.request(("ESINFO", stream, *key_words(self._scope.key)), target)
            if not info:
                return ""
            key, tenant = info[b"partition_key"], tenant_of(stream)
            is_in_tenant = tenant and key == client.layout.key_uuid(stream)
            notices = (f"@{tenant}/" if is_in_tenant else "") + NOTICE_PREFIX + key.decode()
            info = await client.request(("ESINFO", notices, "PARTITION_KEY", key), target)
        except Denied:
            self._client.warnings.once(
                f"the model {self._model.snapshot!r} has `erased`, but the user cannot look for "
                f"erasures, so it has no snapshots: allow +esinfo and %R~{NOTICE_PREFIX}*"
            )
            raise
        if not info:
            return ""
        last = info.get(b"last_event_id")
        return f"{_AFTER_ERASURE}{last.decode() if last else info[b'stream_version']}"

    async def _find(self) -> Any:
        page, key = await self._scan(b"+", 1, _FIELDS), self._key
        if key and _is_empty(page) and None in snapshot_keys(self._client, key, self._stream):
            # The server refuses a key for a stream that exists under its default key.
            self._key = None
            if _is_empty(page := await self._scan(b"+", 1, _FIELDS)):
                self._key = key
        if not (rows := page[b"events"]):
            self._version = page[b"trimmed"] - 1 if b"trimmed" in page else "empty"
            return None
        self._version = newest = rows[0][0]
        if self._is_own(rows[0]) or rows[0][3] is None or newest == 0:
            return rows[0] if self._is_own(rows[0]) else None
        page = await self._scan(newest - 1, limits.SNAPSHOTS_SEARCHED_MAX - 1, _FIELDS[:-1])
        for row in page[b"events"]:
            if not row[2]:  # it is erased, and older ones have the same data
                break
            if self._is_own(row):
                rows = (await self._scan(row[0], 1, _FIELDS))[b"events"]
                return rows[0] if rows and self._is_own(rows[0]) else None
        return None

    def _is_own(self, row: list[Any]) -> bool:
        parts = (row[2] or b"").decode(errors="replace").split(" ", 2)
        if row[1] != SNAPSHOT_TYPE.encode() or len(parts) < 3:
            return False
        name = self._model.snapshot
        is_marked = self._model.erased and parts[2].startswith(f"{name}{_AFTER_ERASURE}")
        return bool(parts[2] == name or is_marked)

    async def _scan(self, last: Word, count: int, fields: tuple[bytes, ...]) -> Any:
        options = (*key_words(self._key), b"COUNT", count, b"FIELDS", len(fields), *fields)
        words = (b"ESCAN", self._name, b"-", last, b"REV", *options)
        return await self._client.request(words, self._key or self._name)

    async def save(self, end: Snapshot) -> None:
        if self._version is None or (payload := self._encode(end.state)) is None:
            return
        metadata = f"{end.version} {end.event_id.decode()} {self._schema}".encode()
        event = Encoded(self._name, SNAPSHOT_TYPE, payload, metadata, ())
        check = ("CHECK", "STREAM", self._name, self._version)
        keys = snapshot_keys(self._client, self._key, self._stream)
        scope, *others = (self._scope._replace(key=key) for key in keys)
        try:
            try:
                await write(scope, write_id(None), check, [event], timeout=0)
            except Invalid as error:
                if not (others and is_key_mismatch(error)):
                    raise
                await write(others[0], write_id(None), check, [event], timeout=0)
        except Error as error:
            # Another load can be faster, the user may only read, or the tenant is closed.
            is_normal = isinstance(error, Conflict | Denied) or "is closed for writes" in str(error)
            report = log.info if is_normal else log.warning
            report("failed to save a snapshot of stream %r: %s", self._stream, error)

    def _encode(self, state: Any) -> bytes | None:
        codec, state_type = self._client.types.codec, self._model.state_type
        try:
            payload = codec.encode_state(state_type, state)
            problem: object = state_change(state, codec.decode_state(state_type, payload))
        except Exception as error:
            problem = error
        if problem is None:
            return payload
        self._client.warnings.once(
            f"failed to save a snapshot of {self._model.snapshot!r}, because it would not come "
            f"back unchanged ({problem}): annotate evolve with its exact return type, and keep "
            "only plain data in the state, with ids in place of shared objects and times in UTC",
            f"snapshot {self._model.snapshot}",
        )
        return None


def _is_empty(page: dict[bytes, Any]) -> bool:
    return not page[b"events"] and b"trimmed" not in page


def snapshot_keys(client: Client, key: str | None, stream: str) -> list[str | None]:
    """Returns the store's key, and any other one under which the stream can have snapshots.

    A stream with its default key can be loaded with and without `keyed`. Without it, the snapshots
    get the default key of their own stream.
    """
    text = client.layout.key_text
    if text(key or stream) == text(stream) != text(snapshot_stream(stream)):
        return [key, stream if key is None else None]
    return [key]


async def may_have_old_snapshots(scope: Scope, stream: str, *command: Word) -> bool:
    """Whether to send `command` for the snapshots that 0.8.0 kept outside a stream's tenant.

    A user who is limited to the tenant would only get a denial, which the server logs. That is
    worth it if the stream's key shows that it is older than tenants.
    """
    client, old = scope.client, SNAPSHOT_PREFIX + stream
    if not tenant_of(stream) or len(old.encode()) > limits.STREAM_BYTES_MAX:
        return False

    async def may_send(*words: Word) -> bool:
        try:
            return bool(await client.request(("ACL", "DRYRUN", client.username, *words)) == b"OK")
        except Denied:  # this address has another user
            return True

    if await may_send(*command, old):
        return True
    words = ("ESINFO", stream, *key_words(scope.key))
    info = await may_send(*words) and await client.request(words, scope.key or stream)
    return bool(info and info[b"partition_key"] != client.layout.key_uuid(stream))


def is_key_mismatch(error: Error) -> bool:
    """Whether the partition has the stream under another key. Reads do find such a stream."""
    return "partition key must be the same" in str(error)
