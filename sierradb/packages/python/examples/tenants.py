"""The programs of the guide's page on tenants. They run against a throw-away server."""

from dataclasses import dataclass

import sierradb
from sierradb.testing import Server


@dataclass
class Issued:
    total: int


@dataclass
class Sent:
    pass


server = Server()
store = sierradb.connect(server.address, events=[Issued, Sent])

acme, beta = store.tenant("acme"), store.tenant("beta")
first = acme.append("invoice-1", Issued(100), id="issue/1")
second = beta.append("invoice-1", Issued(25), id="issue/1")


def send(event: sierradb.Event) -> None:
    if isinstance(event.data, Issued):
        store.append(event.stream, Sent(), id=f"send/{event.id}")


mailer = store.group("mailer", prefix="@*/invoice-")
with mailer.start(send):
    mailer.wait(first)
    mailer.wait(second)

for event in acme.read_all():
    print(event.stream, event.type)

store.erase_tenant("beta")
print([event.is_erased for event in beta.read("invoice-1")])
store.close()
server.close()
