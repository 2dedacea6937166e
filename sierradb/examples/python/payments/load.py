"""Prints the balance and version of the account that the argument names."""

import sys
from collections.abc import Iterator

import redis

client = redis.Redis(port=9090, protocol=3)


def load(stream: str) -> Iterator[tuple[int, bytes, bytes]]:
    """Yields the version, name and payload of each event in the stream."""
    fields = ("FIELDS", 3, "stream_version", "event_name", "payload")
    start = 0
    while True:
        page = client.execute_command("ESCAN", stream, start, "+", *fields)
        yield from map(tuple, page[b"events"])
        if not page[b"has_more"]:
            return
        start = page[b"events"][-1][0] + 1


balance, expected_version = 0, "empty"
for version, name, payload in load(sys.argv[1]):
    if name == b"Paid":
        balance += int(payload)
    expected_version = str(version)  # the EXPECTED_VERSION of the next append
print("balance", balance, "version", expected_version)
