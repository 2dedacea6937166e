"""The process manager, which ships paid orders and cancels the others.

Its write ids and their content follow from the payment, so a repeated delivery stores nothing.
"""

import sys
import time
from functools import partial

from sierradb import Event, Group, Store

from shop.events import OrderCancelled, OrderShipped, PaymentDeclined, StockTaken

LEASE_SECONDS = 2  # short, so that a run after a crash continues soon
STALL_SECONDS = 120  # the shop exits if the group makes no progress for this long


def start_fulfilment(store: Store, shop: str) -> Group:
    group = store.group(f"shop-{shop}-fulfilment", prefix=f"payment-{shop}-", lease=LEASE_SECONDS)
    group.start(partial(fulfil, store, shop), concurrency=8)
    return group


def fulfil(store: Store, shop: str, event: Event) -> None:
    payment, cause = event.data, f"{event.stream}/{event.version}"
    order, stock = f"order-{shop}-{payment.number}", f"stock-{shop}-{payment.product}"
    if isinstance(payment, PaymentDeclined):
        store.append(order, OrderCancelled(), id=f"cancel/{cause}")
    else:
        store.append(stock, StockTaken(payment.product, payment.quantity), id=f"take/{cause}")
        store.append(order, OrderShipped(), id=f"ship/{cause}")


def wait_until_caught_up(group: Group) -> None:
    last_lag, deadline = 0, 0.0
    while lag := group.info().lag:
        if lag != last_lag:
            last_lag, deadline = lag, time.monotonic() + STALL_SECONDS
        if time.monotonic() > deadline:
            sys.exit(f"fulfilment makes no progress; see `sierradb group info {group.name}`")
        time.sleep(0.2)
