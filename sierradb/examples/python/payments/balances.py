"""Maintains the balance of every account in SQLite."""

import sqlite3
import sys
import time

import redis

client = redis.Redis(port=9090, protocol=3, decode_responses=True, encoding_errors="replace")
db = sqlite3.connect("balances.sqlite")
db.execute("CREATE TABLE IF NOT EXISTS balances (account TEXT PRIMARY KEY, amount INTEGER)")
db.execute("CREATE TABLE IF NOT EXISTS positions (partition TEXT PRIMARY KEY, next INTEGER)")
db.execute("CREATE TABLE IF NOT EXISTS source (database_id TEXT)")
add = """INSERT INTO balances VALUES (?1, ?2)
         ON CONFLICT DO UPDATE SET amount = amount + ?2 RETURNING amount"""


def database_id() -> str:
    """Returns the id of the database that the positions belong to. The first run saves it."""
    if row := db.execute("SELECT * FROM source").fetchone():
        return str(row[0])
    found: str = client.execute_command("HELLO")["database_id"]
    with db:
        db.execute("INSERT INTO source VALUES (?)", (found,))
    return found


while True:
    positions = [f"{partition}={next}" for partition, next in db.execute("SELECT * FROM positions")]
    start = ("MAP", *positions) if positions else (0,)
    try:
        expected = database_id()
        news = client.execute_command("EREAD", "PARTITIONS", "*", "FROM", *start, "BLOCK", 4000)
        client.execute_command("HELLO", 3, "DATABASE_ID", expected)  # the read may have reconnected
    except redis.RedisError as error:
        if str(error).startswith("INVALIDARG"):
            sys.exit(str(error))  # the database was restored or replaced
        print("retrying:", error, file=sys.stderr)
        time.sleep(1)
        continue
    if "ahead" in news:
        sys.exit("saved position is past the end of the database; was it restored from a copy?")
    with db:  # commit balances and positions in one transaction
        for event in news["events"]:
            if event["event_name"] == "Paid":
                account, amount = event["stream_id"], int(event["payload"])
                print(account, "has", db.execute(add, (account, amount)).fetchone()[0])
        db.executemany("REPLACE INTO positions VALUES (?, ?)", news["next"].items())
