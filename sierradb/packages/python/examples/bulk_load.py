"""Imports customers in batches. A second run stores nothing, so an interrupted one can be repeated.

The arguments are the addresses of a database.
"""

import sys
from dataclasses import dataclass
from functools import partial

import sierradb


@dataclass
class CustomerImported:
    number: int
    name: str


customers = [CustomerImported(number, f"customer {number}") for number in range(2200)]
store = sierradb.connect(sys.argv[1:], events=[CustomerImported]).tenant("shop")


def append_all(batch: list[CustomerImported], tx: sierradb.Transaction) -> None:
    for customer in batch:
        tx.append(f"customer-{customer.number}", customer)


# A repeated run must make the same batches, because the first write of an id wins.
for start in range(0, len(customers), 500):
    store.transact(partial(append_all, customers[start : start + 500]), id=f"import-1/{start}")

store.close()
