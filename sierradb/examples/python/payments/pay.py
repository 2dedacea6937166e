"""Reads payments from stdin, one per line: <UUID> <account> <amount>."""

import sys
import time

import redis

client = redis.Redis(port=9090, protocol=3, decode_responses=True)


def append(stream: str, name: str, event_id: str, payload: str) -> object:
    """Retries until the server replies. The event id prevents duplicates."""
    while True:
        try:
            words = ("EVENT_ID", event_id, "PAYLOAD", payload)
            return client.execute_command("EAPPEND", stream, name, *words)
        except redis.RedisError as error:
            if str(error).startswith(("INVALIDARG", "DUPEVENT", "WRONGVER")):
                raise  # retrying will not help
            print("retrying:", error, file=sys.stderr)
            time.sleep(1)


for line in sys.stdin:
    payment, account, amount = line.split()
    append(account, "Paid", payment, amount)
