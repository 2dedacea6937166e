"""The process manager, which ships paid orders and cancels the others."""

import json

from shop.orders import write
from worker import Connection, Event


def fulfil(connection: Connection, shop: str, event: Event) -> None:
    """Reacts to a payment. Write ids and content follow from it, so a repeat stores nothing."""
    order = json.loads(event.payload)
    cause = f"{event.stream_id}/{event.stream_version}"
    order_stream = f"order-{shop}-{order['number']}"
    if event.event_name == "PaymentDeclined":
        writes = [write(f"cancel/{cause}", order_stream, "OrderCancelled", {})]
    else:
        taken = {"product": order["product"], "quantity": order["quantity"]}
        writes = [
            write(f"take/{cause}", f"stock-{shop}-{order['product']}", "StockTaken", taken),
            write(f"ship/{cause}", order_stream, "OrderShipped", {}),
        ]
    connection.call_all(writes)
