"""The guide's programs, other than the bank. They run against a throw-away server."""

from dataclasses import dataclass

import sierradb
from sierradb.testing import Server

server = Server()
addresses = [server.address]


@dataclass
class OrderPlaced:
    total: int


@dataclass
class OrderShipped:
    carrier: str


store = sierradb.connect(addresses, events=[OrderPlaced, OrderShipped])
store.append("order-7", OrderPlaced(99), expect="empty", id="place/7")
store.append("order-7", OrderShipped("post"), expect=0, id="ship/7")
for event in store.read("order-7"):
    print(event.version, event.type)

position = None  # or the one that you saved
for page in store.read_all(after=position).pages():
    print(len(page), "events")
    position = page[-1].position

receipt = store.append("order-8", sierradb.NewEvent(OrderPlaced(20), tags="customer:3"))
shipments = sierradb.Filter(prefix="order-", type=OrderShipped)
for event in store.read_all(shipments, sierradb.Filter(tags="customer:3")):
    print(event.stream, event.type)

mailer = store.group("mailer", prefix="order-", type=OrderPlaced, tries=5, revisit=30)
worker = mailer.start(lambda event: print("confirming", event.stream))
mailer.wait(receipt)

store.erase("order-8", reason="request-2291")
for notice in store.read_all(prefix="sierradb.erased."):
    print(len(notice.erased_ids), "erased")
store.close()


@dataclass
class Enrolled:
    student: int


@dataclass
class Registered:
    name: str


@dataclass
class Issued:
    number: int


store = sierradb.connect(addresses, events=[Enrolled, Registered, Issued])


def enrol(course: int, student: int) -> None:
    tag = f"course:{course}"

    def decide(tx: sierradb.Transaction) -> None:
        seats = tx.query(type=Enrolled, tags=tag)
        if any(seat.data == Enrolled(student) for seat in seats):
            return
        if len(seats) >= 10:
            raise ValueError("the course is full")
        tx.append(f"student-{student}", sierradb.NewEvent(Enrolled(student), tags=tag))

    store.tenant("school").transact(decide)


def register(request: str, user: int, name: str) -> bool:
    tag = f"name:{name.lower()}"

    def decide(tx: sierradb.Transaction) -> None:
        tx.require_none(tags=tag)
        tx.append(f"user-{user}", sierradb.NewEvent(Registered(name), tags=tag))

    try:
        store.tenant("users").transact(decide, id=f"register/{request}")
    except sierradb.Conflict as conflict:
        if conflict.already_exists:
            return False
        raise
    return True


def invoice(order: int) -> int:
    count = sierradb.Model(lambda: 0, lambda count, _: count + 1, snapshot="count-1")

    def decide(tx: sierradb.Transaction) -> None:
        tx.append("invoices", Issued(tx.load(count, "invoices") + 1))

    return store.transact(decide, id=f"invoice/{order}").versions["invoices"] + 1


for student in [0, *range(11), 0]:
    try:
        enrol(7, student)
    except ValueError as error:
        print(student, error)
for user, name in [(17, "Alice"), (18, "alice"), (17, "Alice")]:
    print(user, "registered" if register(f"request-{user}", user, name) else "refused")
for order in [7, 8, 7]:
    print("invoice", invoice(order))
store.close()
server.close()
