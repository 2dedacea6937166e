"""The replies to EERASE that a healthy server does not send."""

from unittest.mock import patch

from support import StoreTestCase

from sierradb import Unavailable
from sierradb._client import Client

DONE, PENDING = {b"pending": 0}, {b"pending": 1}


class EraseTest(StoreTestCase):
    def test_erase_repeats_while_a_node_is_pending(self) -> None:
        with patch.object(Client, "request", side_effect=[DONE, PENDING, DONE, DONE]) as request:
            self.store.erase("a")
        self.assertEqual(request.call_count, 4)

    def test_corrupt_events_fail_the_call(self) -> None:
        with patch.object(Client, "request", return_value=PENDING | {b"unreadable": 1}):
            self.assertRaisesRegex(Unavailable, "corrupt", self.store.erase, "a")

    def test_partitions_that_stay_unchecked_cause_a_warning(self) -> None:
        self.store._client.timeout = 0.1
        reply = DONE | {b"unchecked_partitions": 1}
        with patch.object(Client, "request", return_value=reply), self.assertLogs("sierradb"):
            self.store.erase("a")
