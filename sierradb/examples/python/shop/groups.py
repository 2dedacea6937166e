"""Creates the shop's consumer groups, and runs their workers as child processes."""

import multiprocessing
import signal
import sys
import threading
import time
from collections.abc import Sequence
from functools import partial
from multiprocessing.process import BaseProcess
from pathlib import Path

from shop.fulfilment import fulfil
from shop.projections import PROJECTIONS
from shop.state import State
from worker import Connection, Worker

FULFILMENT = "fulfilment"
LEASE_MS = 2000
REVENUE = "PREFIX order-{shop}- NAME OrderPlaced OR PREFIX payment-{shop}- NAME PaymentReceived"
# The filter and the number of workers of each group.
GROUPS = {
    FULFILMENT: ("PREFIX payment-{shop}-", 3),
    "status": ("PREFIX order-{shop}-", 1),
    "stock": ("PREFIX stock-{shop}-", 1),
    "revenue-v1": (REVENUE, 1),
    "revenue-v2": (REVENUE, 1),
}


def group_name(state: State, name: str) -> str:
    return f"shop-{state.shop}-{name}"


def work(addresses: Sequence[str], folder: Path, state: State, name: str) -> None:
    """Runs one worker until it gets a signal or the shop exits."""
    connection = Connection(addresses, state.database_id)
    if name == FULFILMENT:
        handler = partial(fulfil, connection, state.shop)
    else:
        handler = partial(PROJECTIONS[name].apply, PROJECTIONS[name].open(folder))
    worker = Worker(connection, group_name(state, name), handler)

    def stop_with_parent() -> None:
        if parent := multiprocessing.parent_process():
            parent.join()
            worker.stop()

    threading.Thread(target=stop_with_parent, daemon=True).start()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: worker.stop())
    worker.run()


class Groups:
    def __init__(self, addresses: Sequence[str], folder: Path, state: State) -> None:
        self._connection = Connection(addresses, state.database_id)
        self._addresses = addresses
        self._folder = folder
        self._state = state
        self._workers: dict[str, list[BaseProcess]] = {}

    def start(self, name: str) -> None:
        """Creates the group unless it exists, and starts its workers."""
        group, (selection, workers) = group_name(self._state, name), GROUPS[name]
        arguments = selection.format(shop=self._state.shop).split()
        self._connection.call("EGROUP", "CREATE", group, "FROM", 0, "LEASE", LEASE_MS, *arguments)
        self._connection.call("EGROUP", "RETRY", group)  # streams that an earlier run has parked
        if name in PROJECTIONS:
            PROJECTIONS[name].open(self._folder).close()  # creates the table
        self._workers[name] = [self._spawn(name) for _ in range(workers)]

    def restart_killed_workers(self) -> None:
        for name, workers in self._workers.items():
            for index, process in enumerate(workers):
                if process.exitcode is None:
                    continue
                if process.exitcode > 0:
                    sys.exit(f"a worker of {name} failed")
                workers[index] = self._spawn(name)

    def wait_until_caught_up(self, name: str) -> None:
        group = group_name(self._state, name)
        while True:
            info = self._connection.call("EGROUP", "INFO", group)
            if info[b"lag"] == 0 and info[b"parked"] == 0:
                return
            for parked in self._connection.call("EGROUP", "PARKED", group):
                if not parked[b"retrying"]:
                    stream, reason = parked[b"stream_id"].decode(), parked[b"reason"].decode()
                    sys.exit(f"{name} has parked {stream}: {reason}")
            self.restart_killed_workers()
            time.sleep(0.2)

    def delete(self, name: str) -> None:
        self._stop(self._workers.pop(name, []))
        self._connection.call("EGROUP", "DELETE", group_name(self._state, name))

    def close(self) -> None:
        self._stop([process for workers in self._workers.values() for process in workers])

    def _spawn(self, name: str) -> BaseProcess:
        arguments = (self._addresses, self._folder, self._state, name)
        process = multiprocessing.get_context("spawn").Process(target=work, args=arguments)
        process.start()
        return process

    @staticmethod
    def _stop(workers: Sequence[BaseProcess]) -> None:
        for process in workers:
            process.terminate()
        for process in workers:
            process.join()
