"""The events, models and base class that the tests share."""

import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any
from unittest import TestCase

import sierradb
from sierradb.testing import Server

PATIENCE_SECONDS = 30


@dataclass
class Paid:
    amount: int


def add(balance: int, event: Paid) -> int:
    return balance + event.amount


account = sierradb.Model(lambda: 0, add)


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.01)


class StoreTestCase(TestCase):
    key_rule = "single"

    def setUp(self) -> None:
        self.server = self.enterContext(Server(key_rule=self.key_rule))
        self.store = self.connect()

    def connect(self, **options: Any) -> sierradb.Store:
        options.setdefault("codec", sierradb.Codec([Paid]))
        return self.enterContext(sierradb.connect(self.server.address, **options))

    @contextmanager
    def paused_server(self) -> Iterator[None]:
        os.kill(self.server.pid, signal.SIGSTOP)
        os.waitpid(self.server.pid, os.WUNTRACED)
        try:
            yield
        finally:
            os.kill(self.server.pid, signal.SIGCONT)
