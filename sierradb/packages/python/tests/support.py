"""The events, models and base class that the tests share."""

import logging
import os
import pickle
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


def warnings_of(test: TestCase) -> list[str]:
    """Collects the warnings and errors that the package logs until the end of a test."""
    messages: list[str] = []
    handler = logging.Handler(logging.WARNING)
    handler.emit = lambda record: messages.append(record.getMessage())
    logging.getLogger("sierradb").addHandler(handler)
    test.addCleanup(logging.getLogger("sierradb").removeHandler, handler)
    return messages


class PickleCodec(sierradb.Codec):
    def encode(self, type: str, data: Any) -> bytes:
        return pickle.dumps(data)

    def decode(self, type: str, payload: bytes) -> Any:
        return pickle.loads(payload)

    def encode_state(self, state_type: Any, state: Any) -> bytes:
        return pickle.dumps(state)

    def decode_state(self, state_type: Any, payload: bytes) -> Any:
        return pickle.loads(payload)


class StoreTestCase(TestCase):
    key_rule = "single"

    def setUp(self) -> None:
        self.server = self.enterContext(Server(key_rule=self.key_rule))
        self.store = self.connect()

    def connect(self, **options: Any) -> sierradb.Store:
        if "codec" not in options:
            options.setdefault("events", [Paid])
        return self.enterContext(sierradb.connect(self.server.address, **options))

    def assert_one(self, messages: list[str], pattern: str) -> None:
        self.assertEqual(len(messages), 1, messages)
        self.assertRegex(messages.pop(), pattern)

    @contextmanager
    def paused_server(self) -> Iterator[None]:
        os.kill(self.server.pid, signal.SIGSTOP)
        os.waitpid(self.server.pid, os.WUNTRACED)
        try:
            yield
        finally:
            os.kill(self.server.pid, signal.SIGCONT)
