"""The warnings of erase, and the replies to EERASE that a healthy server does not send."""

from dataclasses import dataclass
from unittest.mock import patch

from support import StoreTestCase

from sierradb import Model, Unavailable, connect
from sierradb._client import Client
from sierradb.testing import Server

EMPTY_PAGE = {b"events": [], b"has_more": False}
DONE, PENDING = {b"pending": 0}, {b"pending": 1}


@dataclass
class One:
    amount: int = 1


class EraseTest(StoreTestCase):
    def test_erase_repeats_while_a_node_is_pending(self) -> None:
        replies = [DONE, EMPTY_PAGE, PENDING, DONE, EMPTY_PAGE, DONE]
        with patch.object(Client, "request", side_effect=replies) as request:
            self.store.erase("a")
        self.assertEqual(request.call_count, 6)

    def test_corrupt_events_fail_the_call(self) -> None:
        reply = EMPTY_PAGE | PENDING | {b"unreadable": 1}
        with patch.object(Client, "request", return_value=reply):
            self.assertRaisesRegex(Unavailable, "corrupt", self.store.erase, "a")

    def test_partitions_that_stay_unchecked_cause_a_warning(self) -> None:
        self.store._client.timeout = 0.1
        reply = EMPTY_PAGE | DONE | {b"unchecked_partitions": 1}
        with patch.object(Client, "request", return_value=reply), self.assertLogs("sierradb"):
            self.store.erase("a")

    def test_only_snapshots_that_remain_cause_a_warning(self) -> None:
        with Server() as server, connect(server.address, events=[]) as store:
            store.call("EAPPEND", "a", "Joined")
            store.call("EAPPEND", "snapshot-a", "Snapshot", "KEY", "a")
            store.call(
                "EWRITE", "*", "COPY", "KEY", "snapshot-a", "EVENT", "snapshot-a", "Snapshot"
            )
            with self.assertNoLogs("sierradb", "WARNING"):
                store.erase("a")
            store.call("EAPPEND", "b", "Joined")
            store.call("EAPPEND", "snapshot-b", "Snapshot")
            store.call("EWRITE", "*", "COPY", "KEY", "other", "EVENT", "snapshot-b", "Snapshot")
            with self.assertLogs("sierradb", "WARNING"):
                store.erase("b")

    def test_other_events_among_the_snapshots_cause_a_warning(self) -> None:
        self.store.call("EAPPEND", "a", "Joined")
        self.store.call("EAPPEND", "snapshot-a", "Taken")
        with self.assertLogs("sierradb", "WARNING") as logs:
            self.store.erase("a")
        self.assertEqual(["not snapshots" in it for it in logs.output], [True])

    def test_both_keys_of_the_snapshots_can_have_the_same_partition(self) -> None:
        settings = {"partition.count": 1, "bucket.count": 1}
        with Server(settings=settings) as server, connect(server.address, events=[One]) as store:
            model = Model(int, lambda count, _: count + 1, snapshot="v1")
            with self.assertNoLogs("sierradb", "WARNING"):
                for each in (store, store.keyed("a")):
                    each.append("a", [One()] * 100)
                    each.load(model, "a")
                store.keyed("a").erase("a")
            self.assertEqual([it.is_erased for it in store.read("snapshot-a")], [True, True])
