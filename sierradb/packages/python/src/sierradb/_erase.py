"""Erases a stream and its snapshots, and waits until no node has their content."""

import re
import time

from . import _limits as limits
from ._client import Client
from ._errors import Denied, Invalid, NotFound, Unavailable
from ._events import SNAPSHOT_PREFIX, check_stream, key_words
from ._log import log
from ._snapshots import is_key_mismatch, snapshot_keys

# These entries of the last reply mean that data may remain.
_REMAINDERS = (b"skipped", b"other_streams", b"unchecked_partitions")


async def erase(client: Client, key: str | None, stream: str, reason: str | None) -> None:
    check_stream(stream)
    deadline = None
    while True:
        # The events go first, so that later loads cannot save another snapshot of them.
        replies = [await _send(client, key, stream, reason)]
        replies += await _erase_snapshots(client, key, stream, reason)
        if any(b"unreadable" in reply for reply in replies):
            raise Unavailable(
                f"failed to erase corrupt events of stream {stream!r}: "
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
                f"stream {stream!r} reads as erased, but the files of a node may still hold its "
                "content: check that all nodes are up, and repeat the call"
            )
        await client.pause(limits.POLL_SECONDS)
    for reply in replies:
        if any(map(reply.get, _REMAINDERS)):
            log.warning("data of stream %r may remain; see the reply of EERASE: %s", stream, reply)


async def _erase_snapshots(
    client: Client, key: str | None, stream: str, reason: str | None
) -> list[dict[bytes, int]]:
    snapshots = SNAPSHOT_PREFIX + stream
    if len(snapshots.encode()) > limits.STREAM_BYTES_MAX:
        return []
    replies = []
    count = 0  # of the streams with this name, under all keys
    for each in snapshot_keys(client, key, stream):
        try:
            replies.append(await _send(client, each, snapshots, reason))
            count = max(count, 1 + replies[-1].pop(b"other_streams", 0))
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
    return [*replies, {b"pending": 0, b"other_streams": max(0, count - len(replies))}]


async def _send(
    client: Client, key: str | None, stream: str, reason: str | None
) -> dict[bytes, int]:
    options = (*key_words(key), *(() if reason is None else ("REASON", reason)))
    words = ("EERASE", "STREAM", stream, *options)
    return dict(await client.request(words, key or stream, block=limits.ERASE_SECONDS))
