"""Tests lost replies, restarts and permissions."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any
from unittest import mock

import redis
from eventsourcing.dcb.api import DCBAppendCondition, DCBEvent
from eventsourcing.persistence import OperationalError, StoredEvent, Tracking
from server import ServerTestCase

from eventsourcing_sierradb import SierraDBDCBRecorder, SierraDBProcessRecorder

EVENT = DCBEvent("A", b"", ["x"])
STORED = StoredEvent("a", 1, "topic", b"")


class Failures(ServerTestCase):
    @contextmanager
    def failing_write(self, error: Exception) -> Iterator[None]:
        """Lets the next write reach the server, and replaces its reply with an error."""
        errors = [error]
        execute = redis.client.Pipeline.execute

        def fail_once(pipeline: redis.client.Pipeline, **options: Any) -> Any:
            is_write = any(command[0] == "EWRITE" for command, _ in pipeline.command_stack)
            replies = execute(pipeline, **options)
            if is_write and errors:
                raise errors.pop()
            return replies

        with mock.patch.object(redis.client.Pipeline, "execute", fail_once):
            yield
        self.assertEqual(errors, [])

    def test_a_write_is_stored_once_after_a_lost_reply(self) -> None:
        dcb = SierraDBDCBRecorder(self.client, "Test")
        with self.failing_write(redis.ConnectionError()):
            self.assertEqual(dcb.append([EVENT], DCBAppendCondition()), 1)
        with self.failing_write(redis.ResponseError("TIMEOUT write operation timed out")):
            self.assertEqual(dcb.append([EVENT]), 2)
        recorder = SierraDBProcessRecorder(self.client, "Test")
        with self.failing_write(redis.TimeoutError()):
            self.assertEqual(recorder.insert_events([STORED], tracking=Tracking("Other", 7)), [3])
        self.assertEqual(dcb.append([EVENT]), 5)

    def test_a_subscription_and_a_write_survive_a_restart(self) -> None:
        recorder = SierraDBDCBRecorder(self.client, "Test")
        recorder.append([EVENT])
        with ThreadPoolExecutor(2) as pool, recorder.subscribe() as subscription:
            self.assertEqual(next(subscription).position, 1)
            received = pool.submit(next, subscription)
            self.kill_server()
            written = pool.submit(recorder.append, [EVENT])
            self.start_server()
            self.assertEqual((written.result(30), received.result(30).position), (2, 2))

    def test_a_write_without_retries_reports_an_unknown_outcome(self) -> None:
        recorder = SierraDBDCBRecorder(self.connect(self.url, retry_seconds=0), "Test")
        with (
            self.failing_write(redis.ConnectionError()),
            self.assertRaisesRegex(OperationalError, "may or may not have been stored"),
        ):
            recorder.append([EVENT])

    def test_a_user_needs_only_the_prefixes_of_its_application(self) -> None:
        patterns = [f"~{purpose}:{{Test}}:*" for purpose in ["events", "tracking", "dcb"]]
        with redis.Redis.from_url(self.url) as admin:
            admin.execute_command("ACL", "SETUSER", "app", "on", ">secret", "+@all", *patterns)
        client = self.connect(self.url.replace("//", "//app:secret@"))
        recorder = SierraDBProcessRecorder(client, "Test")
        recorder.insert_events([STORED], tracking=Tracking("Other", 7))
        self.assertEqual(recorder.max_notification_id(), next(recorder.subscribe()).id)
        SierraDBDCBRecorder(client, "Test").append([EVENT], DCBAppendCondition())
        self.assertRaises(OperationalError, SierraDBDCBRecorder(client, "Other").read)

        stranger = self.connect(self.url.replace("//", "//app:wrong@"))
        with self.assertRaisesRegex(OperationalError, "^invalid username-password"):
            SierraDBDCBRecorder(stranger, "Test").read()
