"""Erases a stream and its snapshots, or a tenant, and waits until no node has their content."""

import re
import time
from collections.abc import Awaitable, Callable, Sequence

from . import _limits as limits
from ._client import Client
from ._errors import Denied, Invalid, NotFound, Unavailable
from ._events import SNAPSHOT_TYPE, key_words
from ._log import log
from ._names import SNAPSHOT_PREFIX, snapshot_stream, tenant_of
from ._scope import Scope
from ._snapshots import is_key_mismatch, may_have_old_snapshots, snapshot_keys
from ._values import Word

# These entries of the last reply mean that data may remain.
_REMAINDERS = (b"skipped", b"other_streams", b"unchecked_partitions")
_FIELDS = ("stream_version", "event_name", "event_id")
_Reply = dict[bytes, int]


async def erase(scope: Scope, stream: str, reason: str | None) -> None:
    client, key, stream = scope.client, scope.key, scope.id_of(stream)
    shared: set[str] = set()  # the streams of snapshots that have other events too

    async def erase_snapshots(key: str | None, snapshots: str) -> list[_Reply]:
        keys = snapshot_keys(client, key, stream)
        return await _erase_snapshots(client, keys, snapshots, reason, shared)

    async def attempt() -> list[_Reply]:
        # The events go first, so that later loads cannot save another snapshot of them.
        replies = [await _send(client, key, stream, ("STREAM", stream), reason)]
        if tenant_of(stream):
            replies += await erase_snapshots(None, snapshot_stream(stream))
            if not await may_have_old_snapshots(scope, stream, "EERASE", "STREAM"):
                return replies
        is_only = not replies[0].keys() & {b"other_streams", b"unchecked_partitions"}
        replies += await erase_snapshots(key, SNAPSHOT_PREFIX + stream)
        # A store without a key may have saved the snapshots under the default key of their stream.
        if is_only and key is not None and replies[-1].get(b"other_streams"):
            replies[-1][b"other_streams"] = 0
            replies += await erase_snapshots(None, SNAPSHOT_PREFIX + stream)
        return replies

    await _repeat(client, f"stream {stream!r}", attempt)
    for snapshots in shared:
        log.warning(
            "stream %r has events that are not snapshots, so those and any trimmed snapshots are "
            "not erased: if they hold data of stream %r, erase that stream too",
            snapshots,
            stream,
        )


async def erase_tenant(scope: Scope, name: str, reason: str | None) -> None:
    client = scope.client
    if scope != Scope(client):
        raise Invalid("this store cannot erase a tenant: use the plain store")
    if not (target := scope.of_tenant(name).key_name):
        raise Invalid("the tenant is missing: pass its name")

    async def attempt() -> list[_Reply]:
        return [await _request(client, ("ETENANT", "ERASE", name), target, reason)]

    await _repeat(client, f"tenant {name!r}", attempt)


async def _repeat(
    client: Client, subject: str, attempt: Callable[[], Awaitable[list[_Reply]]]
) -> None:
    deadline = None
    while True:
        replies = await attempt()
        if any(b"unreadable" in reply for reply in replies):
            raise Unavailable(
                f"failed to erase corrupt events of {subject}: "
                "repair the data, and repeat the call",
                code="READERR",
            )
        is_pending = any(reply[b"pending"] for reply in replies)
        # Each command looks for streams of the same name again, so a retry can finish that check.
        if not is_pending and not any(b"unchecked_partitions" in reply for reply in replies):
            break
        deadline = deadline or time.monotonic() + client.timeout
        if time.monotonic() >= deadline:
            if not is_pending:
                break
            raise Unavailable(
                f"{subject} reads as erased, but the files of a node may still hold its "
                "content: check that all nodes are up, and repeat the call"
            )
        await client.pause(limits.POLL_SECONDS)
    for reply in replies:
        if any(map(reply.get, _REMAINDERS)):
            log.warning("data of %s may remain; see the reply of EERASE: %s", subject, reply)


async def _erase_snapshots(
    client: Client, keys: list[str | None], snapshots: str, reason: str | None, shared: set[str]
) -> list[_Reply]:
    if len(snapshots.encode()) > limits.STREAM_BYTES_MAX:
        return []
    replies = []
    count = 0  # of the streams with this name, under all keys
    erased = 0  # how many of them are erased, as a whole or by id
    for each in keys:
        try:
            ids = await _ids_if_shared(client, each, snapshots)
            if ids is None:
                replies.append(await _send(client, each, snapshots, ("STREAM", snapshots), reason))
                count = max(count, 1 + replies[-1].pop(b"other_streams", 0))
                erased += 1
                continue
            erased += 1
            shared.add(snapshots)
            for start in range(0, len(ids), limits.PAGE_EVENTS):
                page = ids[start : start + limits.PAGE_EVENTS]
                replies.append(await _send(client, each, snapshots, page, reason))
        except NotFound as error:
            if others := re.search(r"but under (\d+) other", str(error)):
                count = max(count, int(others[1]))
        except Invalid as error:
            if not is_key_mismatch(error):
                raise
            count = max(count, 1)
        except Denied as error:
            raise Denied(
                f"erased the events, but not the snapshots ({error}): "
                f"let the user append to {snapshots!r}, and repeat the call",
                code=error.code,
            ) from None
    return [*replies, {b"pending": 0, b"other_streams": max(0, count - erased)}]


async def _ids_if_shared(client: Client, key: str | None, stream: str) -> list[bytes] | None:
    """Returns the ids of the snapshots if the application has events in their stream too.

    Otherwise the whole stream is erased, because only that reaches trimmed snapshots.
    """
    options = (*key_words(key), "COUNT", limits.PAGE_EVENTS, "FIELDS", len(_FIELDS), *_FIELDS)
    ids, is_shared, start = [], False, 0
    while True:
        try:
            page = await client.request(("ESCAN", stream, start, "+", *options), key or stream)
        except Denied:
            if is_shared:
                raise
            return None  # a user who may only erase must still get rid of the snapshots
        for version, name, event_id in page[b"events"]:
            start = version + 1
            if name == SNAPSHOT_TYPE.encode():
                ids.append(event_id)
            else:
                is_shared = True
        if not page[b"has_more"]:
            return ids if is_shared else None


async def _send(
    client: Client, key: str | None, stream: str, events: Sequence[Word], reason: str | None
) -> _Reply:
    return await _request(client, ("EERASE", *events, *key_words(key)), key or stream, reason)


async def _request(
    client: Client, words: Sequence[Word], target: str, reason: str | None
) -> _Reply:
    options = () if reason is None else ("REASON", reason)
    return dict(await client.request((*words, *options), target, block=limits.ERASE_SECONDS))
