"""redis-py, in the protocol version given."""

import json
import sys
import time
import uuid

import redis

from steps import AUTHORITY, BOARD_URL, FORBIDDEN
from steps import DAMAGED_PORT, LOCKED_PORT, PASSWORD, PORT, STREAM, attempt, calm, have_server

PROTOCOL = int(sys.argv[1])


def mapping(reply):
    """RESP2 has no maps: they come as flat lists."""
    pairs = reply.items() if isinstance(reply, dict) else zip(reply[::2], reply[1::2])
    return {key.decode(): value for key, value in pairs}


client = redis.Redis(port=PORT, protocol=PROTOCOL, client_name="table")


def connect():
    assert client.ping() is True
    assert client.client_getname() in (b"table", "table")


def login():
    locked = redis.Redis(port=LOCKED_PORT, protocol=PROTOCOL, password=PASSWORD)
    assert locked.ping() is True
    try:
        redis.Redis(port=LOCKED_PORT, protocol=PROTOCOL).ping()
    except redis.AuthenticationError:
        return
    raise AssertionError("it got in without a password")


def rights():
    board = redis.Redis.from_url(BOARD_URL, ssl_ca_certs=AUTHORITY, protocol=PROTOCOL)
    assert board.acl_whoami() in ("board", b"board")
    assert mapping(board.execute_command("ESCAN", "order-1", "-", "+"))["events"] == []
    for line in FORBIDDEN:
        try:
            board.execute_command(*line.split())
        except redis.exceptions.NoPermissionError:
            continue
        raise AssertionError(f"{line} was allowed")


def append():
    stored = mapping(client.execute_command("EAPPEND", STREAM, "Created", "PAYLOAD", "{}"))
    assert stored["stream_version"] == 0
    page = mapping(client.execute_command("ESCAN", STREAM, "-", "+"))
    assert mapping(page["events"][0])["payload"] == b"{}"


def conflict():
    try:
        client.execute_command("EAPPEND", STREAM, "Again", "EXPECTED_VERSION", "empty")
    except redis.ResponseError as refused:
        assert str(refused).startswith("WRONGVER "), refused
        return
    raise AssertionError("a wrong version was taken")


def pipeline():
    pipe = client.pipeline(transaction=False)
    for number in range(1_000):
        pipe.execute_command("EAPPEND", f"{STREAM}-{number % 10}", "Counted", "PAYLOAD", number)
    versions = [mapping(reply)["stream_version"] for reply in pipe.execute()]
    assert versions == [number // 10 for number in range(1_000)]


def subscribe():
    pubsub = client.pubsub(ignore_subscribe_messages=True)
    pubsub.subscribe(f"es:stream:{STREAM}?from=0")
    client.execute_command("EAPPEND", STREAM, "Changed")
    found = []
    until = time.monotonic() + 10
    while len(found) < 2 and time.monotonic() < until:
        message = pubsub.get_message(timeout=1)
        if message is not None:
            found.append(json.loads(message["data"])["event_name"])
    assert found == ["Created", "Changed"], found
    pubsub.close()


def resume():
    first = mapping(client.execute_command("EREAD", "STREAMS", STREAM))
    position = mapping(first["next"])[STREAM]
    redis.Redis(port=PORT).execute_command("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")
    client.execute_command("EAPPEND", STREAM, "Later")
    words = ["EREAD", "STREAMS", STREAM, "FROM", position, "BLOCK", 5_000]
    events = [mapping(event) for event in mapping(client.execute_command(*words))["events"]]
    assert [event["event_name"] for event in events] == [b"Later"], events


def outlast(fault):
    """Goes on from its position behind a new start of the server, and hears events there without asking again."""
    position = mapping(mapping(client.execute_command("EREAD", "STREAMS", STREAM))["next"])[STREAM]
    pubsub = client.pubsub(ignore_subscribe_messages=True)
    pubsub.subscribe(f"es:stream:{STREAM}")
    pubsub.get_message(timeout=1)
    have_server(fault)
    client.execute_command("EAPPEND", STREAM, fault, "EVENT_ID", str(uuid.uuid4()))
    page = mapping(client.execute_command("EREAD", "STREAMS", STREAM, "FROM", position))
    names = [mapping(event)["event_name"] for event in page["events"]]
    assert names == [fault.encode()], names
    heard = ""
    until = time.monotonic() + 10
    while '"Live"' not in heard:
        assert time.monotonic() < until, "the subscription is silent"
        client.execute_command("EAPPEND", STREAM, "Live", "EVENT_ID", str(uuid.uuid4()))
        heard = str(pubsub.get_message(timeout=0.2))
    pubsub.close()
    calm(client.info("stats")["total_connections_received"])


def stop():
    outlast("stop")


def kill():
    outlast("kill")


def damage():
    """A channel that cannot go on says so, and is not asked for again and again."""
    other = redis.Redis(port=DAMAGED_PORT, protocol=PROTOCOL)
    before = other.info("stats")["total_connections_received"]
    pubsub = other.pubsub(ignore_subscribe_messages=True)
    pubsub.subscribe("es:stream:damaged?from=0")
    heard = []
    until = time.monotonic() + 2
    while time.monotonic() < until:
        try:
            heard.append(str(pubsub.get_message(timeout=0.2)))
        except redis.ConnectionError:
            break  # the server has ended the connection
    assert "READERR" in "".join(heard), heard
    calm(other.info("stats")["total_connections_received"] - before)


for step in (connect, login, rights, append, conflict, pipeline, subscribe, resume, stop, kill, damage):
    attempt(step.__name__, step)
