"""Runs a worker until SIGTERM, and lets its handler finish. The arguments are the addresses."""

import signal
import sys
import time
from dataclasses import dataclass

import sierradb


@dataclass
class OrderPlaced:
    total: int


def send_confirmation(event: sierradb.Event) -> None:
    print("confirming", event.stream, flush=True)
    time.sleep(1)  # stands for a mail server
    print("confirmed", event.stream, flush=True)


store = sierradb.connect(sys.argv[1:], events=[OrderPlaced])

signal.signal(signal.SIGTERM, lambda *_: sys.exit())
try:
    store.group("mailer", type=OrderPlaced).start(send_confirmation).join()
finally:
    store.close(timeout=20)  # less than the time after which the process is killed
