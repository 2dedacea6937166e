"""Reads the list of a client's addresses."""

import re
from collections.abc import Sequence
from typing import Any

import redis

from .connections import Connection, TlsConnection

_CLASSES = {redis.Connection: Connection, redis.SSLConnection: TlsConnection}

# A password can contain a comma, so a comma separates URLs only if a scheme follows it.
_SEPARATOR = re.compile(r"\s*,\s*(?=[a-z]+://)", re.IGNORECASE)


def create_pools(url: str | Sequence[str], **options: Any) -> list[redis.ConnectionPool]:
    """Returns a pool for each URL, without connecting. Raises ValueError for an invalid list."""
    urls = _SEPARATOR.split(url) if isinstance(url, str) else url
    if not urls:
        raise ValueError("the list of URLs is empty: name at least one server")
    pools = []
    for number, text in enumerate(urls, 1):
        try:
            pool = redis.ConnectionPool.from_url(text, **options)
        except ValueError:
            pool = None  # The parser's message can quote a part of the password.
        if pool is None or "," in pool.connection_kwargs.get("host", ""):
            raise ValueError(
                f"URL {number} of {len(urls)} is invalid: write each one as "
                "redis://[user:password@]host:port[?option=value], or with rediss:// for TLS"
            )
        pool.connection_class = _CLASSES.get(pool.connection_class, pool.connection_class)
        pools.append(pool)
    return pools
