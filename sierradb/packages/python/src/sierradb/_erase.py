"""Erases a stream and its snapshots, and waits until no node has their content."""

import time
from contextlib import suppress

from . import _limits as limits
from ._client import Client
from ._errors import Denied, NotFound, Unavailable
from ._events import SNAPSHOT_PREFIX, check_stream, key_words
from ._log import log

# These entries of the last reply mean that data may remain.
_REMAINDERS = (b"skipped", b"other_streams", b"unchecked_partitions")


async def erase(client: Client, key: str | None, stream: str, reason: str | None) -> None:
    check_stream(stream)
    snapshots = SNAPSHOT_PREFIX + stream
    options = (*key_words(key), *(() if reason is None else ("REASON", reason)))

    async def send(name: str) -> dict[bytes, int]:
        words = ("EERASE", "STREAM", name, *options)
        return dict(await client.request(words, key or name, block=limits.ERASE_SECONDS))

    deadline = None
    while True:
        # The events go first, so that later loads cannot save another snapshot of them.
        replies = [await send(stream)]
        if len(snapshots.encode()) <= limits.STREAM_BYTES_MAX:
            try:
                with suppress(NotFound):
                    replies.append(await send(snapshots))
            except Denied as error:
                raise Denied(
                    f"erased the events, but not the snapshots ({error}): "
                    f"let the user append to {snapshots!r}, and repeat the call",
                    code=error.code,
                ) from None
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
