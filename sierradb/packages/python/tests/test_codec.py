"""Python values in events, snapshots and errors."""

import pickle
from collections import Counter
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from enum import Enum
from uuid import UUID, uuid4

from support import Paid, StoreTestCase, account

from sierradb import Codec, Conflict, Invalid, Model, NewEvent


class Currency(Enum):
    EUR = "eur"


@dataclass
class Price:
    amount: Decimal
    currency: Currency


@dataclass
class Ordered:
    id: UUID
    at: datetime
    prices: tuple[Price, ...]
    labels: set[str]
    discount: Price | None = None


class CodecTest(StoreTestCase):
    def test_nested_values_keep_their_types_in_events_and_snapshots(self) -> None:
        applied = []

        def evolve(orders: dict[UUID, Ordered], event: Ordered) -> dict[UUID, Ordered]:
            applied.append(event)
            return orders | {event.id: event}

        store = self.connect(codec=Codec([Ordered]))
        order = Ordered(uuid4(), datetime.now(UTC), (Price(Decimal("0.10"), Currency.EUR),), {"a"})
        store.append("a", [order] * 100)
        model = Model(dict, evolve, snapshot="orders 1")
        for _ in range(2):
            self.assertEqual(store.load(model, "a"), ({order.id: order}, 99))
        self.assertEqual(applied, [order] * 100)
        self.assertEqual({event.stream for event in store.read_all()}, {"a"})

    def test_a_state_that_json_would_change_is_not_saved(self) -> None:
        self.store.append("a", [Paid(1)] * 100)
        for state in ({"sum": Decimal(1)}, {"sum": Counter(a=1)}, {1: 2}):
            with self.subTest(state), self.assertLogs("sierradb", "WARNING"):
                model = Model(state.copy, lambda state, _: state, snapshot=str(state))
                self.assertEqual(self.store.load(model, "a").state, state)
        self.assertEqual(list(self.store.read("snapshot-a")), [])

    def test_the_warning_for_a_state_of_another_type_asks_for_an_annotation(self) -> None:
        self.store.append("a", [Paid(1)] * 100)
        model = Model[str | None](lambda: None, lambda _state, _event: "ada", snapshot="1")
        with self.assertLogs("sierradb", "WARNING") as logs:
            self.assertEqual(self.store.load(model, "a").state, "ada")
        self.assertIn("annotate evolve", logs.output[0])

    def test_data_that_could_not_be_loaded_is_not_stored(self) -> None:
        for event in (Paid(1.5), {}, None, [], NewEvent(Paid(1), metadata={"a": object()})):
            with self.subTest(event), self.assertRaises(Invalid):
                self.store.append("a", event)
        self.assertEqual(self.store.load(account, "a"), (0, "empty"))

    def test_a_codec_upgrades_an_old_type(self) -> None:
        class Upgrading(Codec):
            def decode(self, type: str, payload: bytes) -> object:
                return Paid(int(payload)) if type == "Old" else super().decode(type, payload)

        self.store.call("EAPPEND", "a", "Old", "PAYLOAD", "5", "METADATA", b"\xff")
        self.store.append("a", Paid(1))
        self.assertEqual([event.data for event in self.store.read("a")], [None, Paid(1)])
        with self.assertRaisesRegex(Invalid, "unknown type 'Old'"):
            self.store.load(account, "a")
        self.assertEqual(self.connect(codec=Upgrading([Paid])).load(account, "a"), (6, 1))

    def test_both_kinds_of_conflict_have_fields_that_survive_pickling(self) -> None:
        stream = "a and stream id b"
        self.store.append(stream, [Paid(1), NewEvent(Paid(1), tags="taken")])
        with self.assertRaises(Conflict) as caught:
            self.store.append(stream, Paid(1), expect="empty")
        error = pickle.loads(pickle.dumps(caught.exception))
        self.assertEqual((error.stream, error.expected, error.actual), (stream, "empty", 1))
        with self.assertRaises(Conflict) as caught:
            self.store.transact(lambda tx: (tx.require_none(tags="taken"), tx.append("b", Paid(1))))
        self.assertEqual(pickle.loads(pickle.dumps(caught.exception)).sequence, 1)
