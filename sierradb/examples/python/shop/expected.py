"""Computes the correct totals from the invented orders, without the server or the handlers."""

from collections import Counter
from typing import Any

from shop.orders import DELIVERY_SIZE, PRICES, invent, is_declined


def expected_totals(orders: int) -> dict[str, dict[Any, int]]:
    status = Counter(open=0)
    stock: Counter[str] = Counter()
    by_product: Counter[str] = Counter()
    by_customer: Counter[int] = Counter()
    for order in map(invent, range(orders)):
        if is_declined(order):
            status["OrderCancelled"] += 1
            stock[order.product] += DELIVERY_SIZE
        else:
            status["OrderShipped"] += 1
            stock[order.product] -= order.quantity
            by_product[order.product] += order.quantity * PRICES[order.product]
            by_customer[order.customer] += order.quantity * PRICES[order.product]
    return {"status": status, "stock": stock, "revenue-v1": by_product, "revenue-v2": by_customer}
