"""Invents the orders, payments and deliveries, and appends them.

Each order number stands for four events. Nine orders in ten are placed, paid, taken from stock and
shipped. The tenth is placed, declined and cancelled, and a supplier delivers stock at that time.
"""

import random

from sierradb import Store

from shop.events import OrderPlaced, PaymentDeclined, PaymentReceived, StockDelivered

EVENTS_PER_ORDER = 4
DELIVERY_SIZE = 40
PRICES = {"kettle": 3900, "lamp": 2450, "mug": 799, "rug": 12000, "stool": 4525}


def is_declined(order: OrderPlaced) -> bool:
    return order.number % 10 == 9


def invent(number: int) -> OrderPlaced:
    """Returns the same order in every run, so that a repeated write has the same content."""
    chance = random.Random(number)
    product, quantity = chance.choice(list(PRICES)), chance.randint(1, 5)
    return OrderPlaced(number, chance.randrange(500), product, quantity, quantity * PRICES[product])


def place(store: Store, shop: str, number: int) -> None:
    """Appends an order and its payment. The ids make sure that a second run stores nothing."""
    order, name = invent(number), f"{shop}-{number}"
    outcome = PaymentDeclined if is_declined(order) else PaymentReceived
    store.append(f"order-{name}", order, expect="empty", id=f"place/{name}")
    store.append(f"payment-{name}", outcome(**vars(order)), expect="empty", id=f"pay/{name}")
    if is_declined(order):
        delivery = StockDelivered(order.product, DELIVERY_SIZE)
        store.append(f"stock-{shop}-{order.product}", delivery, id=f"deliver/{name}")
