"""Creates the shop's consumer groups, and starts their workers."""

import sys
import time
from functools import partial
from pathlib import Path

from sierradb import Filter, Group, Store, Worker

from shop.events import OrderPlaced, PaymentReceived
from shop.fulfilment import fulfil
from shop.projections import PROJECTIONS

FULFILMENT = "fulfilment"
LEASE_SECONDS = 2  # short, so that a run after a crash continues soon
STALL_SECONDS = 120  # the shop exits if a group makes no progress for this long


def filters_of(shop: str, name: str) -> list[Filter]:
    orders, payments = f"order-{shop}-", f"payment-{shop}-"
    prefixes = {FULFILMENT: payments, "status": orders, "stock": f"stock-{shop}-"}
    if name in prefixes:
        return [Filter(prefix=prefixes[name])]
    return [Filter(prefix=orders, type=OrderPlaced), Filter(prefix=payments, type=PaymentReceived)]


class Groups:
    def __init__(self, store: Store, shop: str, folder: Path) -> None:
        self._store = store
        self._shop = shop
        self._folder = folder
        self._workers: dict[str, Worker] = {}

    def start(self, name: str) -> None:
        group = self._open(name)
        if name == FULFILMENT:
            worker = group.start(partial(fulfil, self._store, self._shop), concurrency=8)
        else:
            projection = PROJECTIONS[name]
            worker = group.start_batches(partial(projection.commit, projection.open(self._folder)))
        self._workers[name] = worker

    def wait_until_caught_up(self, name: str) -> None:
        group, last_lag, deadline = self._open(name), 0, 0.0
        while lag := group.info().lag:
            if lag != last_lag:
                last_lag, deadline = lag, time.monotonic() + STALL_SECONDS
            if time.monotonic() > deadline:
                sys.exit(f"{name} makes no progress; see `sierradb group info {group.name}`")
            time.sleep(0.2)

    def delete(self, name: str) -> None:
        if worker := self._workers.pop(name, None):
            worker.stop()
        self._store.call("EGROUP", "DELETE", f"shop-{self._shop}-{name}")

    def _open(self, name: str) -> Group:
        filters = filters_of(self._shop, name)
        return self._store.group(f"shop-{self._shop}-{name}", *filters, lease=LEASE_SECONDS)
