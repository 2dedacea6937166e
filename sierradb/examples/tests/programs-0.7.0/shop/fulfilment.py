"""The process manager, which ships paid orders and cancels the others.

Its write ids and their content follow from the payment, so a repeated delivery stores nothing.
"""

from sierradb import Event, Store

from shop.events import OrderCancelled, OrderShipped, PaymentDeclined, StockTaken


def fulfil(store: Store, shop: str, event: Event) -> None:
    payment, cause = event.data, f"{event.stream}/{event.version}"
    order, stock = f"order-{shop}-{payment.number}", f"stock-{shop}-{payment.product}"
    if isinstance(payment, PaymentDeclined):
        store.append(order, OrderCancelled(), id=f"cancel/{cause}")
    else:
        store.append(stock, StockTaken(payment.product, payment.quantity), id=f"take/{cause}")
        store.append(order, OrderShipped(), id=f"ship/{cause}")
