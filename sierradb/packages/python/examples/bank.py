"""Transfers money between two accounts, and prints their statements. A second run changes nothing.

The arguments are the addresses of a database.
"""

import sys
from dataclasses import dataclass

import sierradb


@dataclass
class Deposited:
    amount: int


@dataclass
class Withdrawn:
    amount: int


def evolve(balance: int, event: Deposited | Withdrawn) -> int:
    return balance + (event.amount if isinstance(event, Deposited) else -event.amount)


account = sierradb.Model(lambda: 0, evolve, snapshot="balance-1")
store = sierradb.connect(sys.argv[1:], events=[Deposited, Withdrawn]).tenant("bank")


def transfer(request: str, source: str, target: str, amount: int) -> sierradb.Receipt:
    def decide(tx: sierradb.Transaction) -> None:
        if tx.load(account, source) < amount:
            raise ValueError("insufficient funds")
        tx.append(source, Withdrawn(amount))
        tx.append(target, Deposited(amount))

    return store.transact(decide, id=f"transfer/{request}")


store.append("account-ada", Deposited(100), id="open")
statements = store.group("statements", prefix="account-")
with statements.start(lambda event: print(event.local_stream, event.data.amount)):
    statements.wait(transfer("transfer-1", "account-ada", "account-bob", 30))
