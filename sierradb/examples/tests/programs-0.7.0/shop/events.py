"""The data of the shop's events. The name of a class is the type of its events."""

from dataclasses import dataclass


@dataclass
class Order:
    number: int
    customer: int
    product: str
    quantity: int
    cents: int


class OrderPlaced(Order): ...


class PaymentReceived(Order): ...


class PaymentDeclined(Order): ...


@dataclass
class OrderShipped: ...


@dataclass
class OrderCancelled: ...


@dataclass
class StockDelivered:
    product: str
    quantity: int


@dataclass
class StockTaken:
    product: str
    quantity: int


EVENTS = [
    OrderPlaced,
    PaymentReceived,
    PaymentDeclined,
    OrderShipped,
    OrderCancelled,
    StockDelivered,
    StockTaken,
]
