"""A worker for the tests. It prints each event, and then reads "ok" or an error from stdin."""

import signal
import sys

from worker import Connection, Event, Worker


def handle(event: Event) -> None:
    print(event.stream_id, event.stream_version, event.payload.hex(), flush=True)
    if (outcome := input()) != "ok":
        raise RuntimeError(outcome)


def stop(*_: object) -> None:
    worker.stop()
    print("stopping", flush=True)


worker = Worker(Connection(sys.argv[1:]), "g", handle)
signal.signal(signal.SIGTERM, stop)
worker.run()
