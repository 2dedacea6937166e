"""Appends payments while it maintains the balances in a file, with redis-py alone.

The argument is the server's URL. Each line of stdin is a payment: <UUID> <account> <amount>.
"""

import asyncio
import json
import os
import sys
from pathlib import Path
from typing import Any

import redis.asyncio

URL = sys.argv[1] if sys.argv[1:] else "redis://127.0.0.1:9090"
client = redis.asyncio.from_url(URL, protocol=3, decode_responses=True, encoding_errors="replace")
STATE_FILE = Path("balances.json")


async def ask(*words: str | int) -> Any:
    """Sends a command, and retries until the server replies."""
    while True:
        try:
            return await client.execute_command(*words)
        except redis.RedisError as error:
            if str(error).startswith(("INVALIDARG", "DUPEVENT", "WRONGVER")):
                raise  # retrying will not help
            print("retrying:", error, file=sys.stderr)
            await asyncio.sleep(1)


async def take_payments() -> None:
    while line := await asyncio.to_thread(sys.stdin.readline):
        payment, account, amount = line.split()
        await ask("EAPPEND", account, "Paid", "EVENT_ID", payment, "PAYLOAD", amount)


async def keep_balances() -> None:
    state: dict[str, Any] = {"balances": {}, "next": {}}
    if STATE_FILE.exists():
        state = json.loads(STATE_FILE.read_text())
    state.setdefault("database_id", (await ask("HELLO"))["database_id"])
    while True:
        positions = [f"{partition}={next}" for partition, next in state["next"].items()]
        start = ("MAP", *positions) if positions else (0,)
        news = await ask("EREAD", "PARTITIONS", "*", "FROM", *start, "BLOCK", 4000)
        await ask("HELLO", 3, "DATABASE_ID", state["database_id"])  # raises if the id changed
        if "ahead" in news:
            sys.exit("saved position is past the end of the database; was it restored from a copy?")
        for event in news["events"]:
            if event["event_name"] == "Paid":
                account = event["stream_id"]
                amount = state["balances"].get(account, 0) + int(event["payload"])
                state["balances"][account] = amount
                print(account, "has", amount)
        state["next"] = news["next"]
        temporary = STATE_FILE.with_suffix(".new")
        with temporary.open("w") as file:
            json.dump(state, file)
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(STATE_FILE)  # replace the file atomically


async def main() -> None:
    await asyncio.gather(take_payments(), keep_balances())


asyncio.run(main())
