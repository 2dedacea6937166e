"""Reads a page of a stream under a store's key.

The server uses a key only to choose a partition, in which it can find the stream under another key.
A keyed store must see such a stream as empty, as it does if the two keys have different partitions.
"""

from collections.abc import Sequence
from typing import Any

from ._client import Client
from ._errors import Denied
from ._events import key_words
from ._values import Word


async def scan(
    client: Client, key: str | None, stream: str, options: Sequence[Word], fields: Sequence[Word]
) -> dict[bytes, Any]:
    """Sends `ESCAN` with `options`, which begin with the range."""
    if key is not None:
        fields = (*fields, b"partition_key")
    words = (b"ESCAN", stream, *options, *key_words(key), b"FIELDS", len(fields), *fields)
    page: dict[bytes, Any] = await client.request(words, key or stream)
    if key is None:
        return page
    found = None
    for row in page[b"events"]:
        found = row.pop()
    if found is None and b"trimmed" in page:
        try:
            found = await stream_key(client, key, stream)
        except Denied:  # loads have never needed +esinfo
            return page
    if found is None or found == client.layout.key_uuid(key):
        return page
    return {b"events": [], b"has_more": False}


async def is_hidden(client: Client, key: str | None, stream: str) -> bool:
    """Whether a stream that the server has found belongs to another key."""
    if key is None:
        return False
    page = await scan(client, key, stream, (0, b"+", b"COUNT", 1), ())
    return not page[b"events"] and b"trimmed" not in page


async def stream_key(client: Client, key: str, stream: str) -> bytes | None:
    """Returns the key that the stream has in the partition of `key`, or None if it is not there."""
    info = await client.request(("ESINFO", stream, "KEY", key), key)
    return bytes(info[b"partition_key"]) if info else None
