"""Decisions and models that would otherwise go wrong in silence."""

import time
from functools import partial

from support import Paid, StoreTestCase, add, warnings_of

from sierradb import Conflict, Model, NewEvent, Transaction

CLAIM = NewEvent(Paid(1), tags="email:ada")


class MistakesTest(StoreTestCase):
    key_rule = "whole-name"

    def test_a_repeated_transaction_has_the_same_uuid(self) -> None:
        for _ in range(3):
            self.store.transact(lambda tx: tx.append(f"a-{tx.uuid()}", Paid(1)), id="book/b")
        streams = [event.stream for event in self.store.read_all()]
        self.assertEqual(streams, ["a-05cf4e0e-b586-58b5-89c0-372001c1469d"])

    def test_require_none_sees_earlier_events_of_its_transaction(self) -> None:
        def register_twice(tx: Transaction) -> None:
            for stream in ("a", "b"):
                tx.require_none(tags="email:ada")
                tx.append(stream, CLAIM)

        with self.assertRaises(Conflict) as caught:
            self.store.keyed("k").transact(register_twice)
        self.assertTrue(caught.exception.already_exists)

    def test_checks_after_a_matching_append_warn_once(self) -> None:
        def decide(check: str, stream: str, tx: Transaction) -> None:
            tx.append(stream, CLAIM)
            getattr(tx, check)(tags="email:ada")

        warnings = warnings_of(self)
        for check, advice in (("require_none", "before append"), ("query", "leaves out")):
            for key in (f"{check}1", f"{check}2"):
                receipt = self.store.keyed(key).transact(partial(decide, check, key))
                self.assertEqual(receipt.versions, {key: 0})
            self.assert_one(warnings, advice)

    def test_a_condition_for_each_of_many_events_is_checked_quickly(self) -> None:
        def decide(tx: Transaction) -> None:
            for _ in range(20_000):
                tx.require_none(tags="closed")
                tx.append("a", Paid(1))
            tx.append("a", NewEvent(Paid(1), tags="closed"))
            tx.require_none(tags="closed")

        began = time.process_time()
        self.assertRaises(Conflict, self.store.keyed("k").transact, decide)
        self.assertLess(time.process_time() - began, 10)

    def test_a_decision_that_returns_its_events_warns_once(self) -> None:
        warnings = warnings_of(self)
        self.store.transact(lambda _: [1])
        self.assertEqual(warnings, [])
        for result in (Paid(1), [Paid(1)], CLAIM):
            store = self.connect()
            for _ in range(2):
                store.transact(lambda _, result=result: result)
            self.assert_one(warnings, "tx.append")

    def test_two_models_do_not_displace_each_others_snapshots(self) -> None:
        self.store.append("a", [Paid(1)] * 100)
        for schema in "121212":
            self.assertEqual(self.store.load(Model(int, add, snapshot=schema), "a").state, 100)
        self.assertEqual(self.store.call("ESVER", "snapshot-a"), 1)
