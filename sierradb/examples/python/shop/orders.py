"""Invents the orders, payments and deliveries, and appends them.

Each order number stands for four events. Nine orders in ten are placed, paid, taken from stock and
shipped. The tenth is placed, declined and cancelled, and a supplier delivers stock at that time.
"""

import json
import random
from dataclasses import asdict, dataclass

from worker import Command, Connection

EVENTS_PER_ORDER = 4
DELIVERY_SIZE = 40
PRICES = {"kettle": 3900, "lamp": 2450, "mug": 799, "rug": 12000, "stool": 4525}


@dataclass(frozen=True)
class Order:
    number: int
    customer: int
    product: str
    quantity: int
    cents: int

    @property
    def is_declined(self) -> bool:
        return self.number % 10 == 9


def invent(number: int) -> Order:
    """Returns the same order in every run, so that a repeated write has the same content."""
    chance = random.Random(number)
    product, quantity = chance.choice(list(PRICES)), chance.randint(1, 5)
    return Order(number, chance.randrange(500), product, quantity, quantity * PRICES[product])


def write(write_id: str, stream: str, name: str, payload: object, version: str = "any") -> Command:
    """Builds an append that the server stores only once, however often it is sent."""
    options = ("EXPECTED_VERSION", version, "PAYLOAD", json.dumps(payload))
    return ("EWRITE", write_id, "EVENT", stream, name, *options)


def place(connection: Connection, shop: str, numbers: range) -> None:
    """Appends some orders, and then their payments and the deliveries."""
    placed, later = [], []
    for order in map(invent, numbers):
        number, payload = order.number, asdict(order)
        placed.append(write("place", f"order-{shop}-{number}", "OrderPlaced", payload, "empty"))
        outcome = "PaymentDeclined" if order.is_declined else "PaymentReceived"
        later.append(write("pay", f"payment-{shop}-{number}", outcome, payload, "empty"))
        if order.is_declined:
            delivery = {"product": order.product, "quantity": DELIVERY_SIZE}
            stream = f"stock-{shop}-{order.product}"
            later.append(write(f"deliver-{number}", stream, "StockDelivered", delivery))
    connection.call_all(placed)
    connection.call_all(later)
