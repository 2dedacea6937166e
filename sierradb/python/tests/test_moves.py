"""Tests followers and erased events across a restore, and across a dump and an import."""

import json
import pickle
import shutil
from collections.abc import Sequence
from typing import Any, ClassVar
from uuid import UUID

import redis
from eventsourcing.application import Application, ProcessingEvent
from eventsourcing.dcb.api import DCBAppendCondition, DCBEvent
from eventsourcing.domain import Aggregate
from eventsourcing.persistence import DataError, IntegrityError, StoredEvent, Tracking
from eventsourcing.system import ProcessApplication, SingleThreadedRunner, System
from server import ServerTestCase

from eventsourcing_sierradb import (
    SierraDBAggregateRecorder,
    SierraDBDCBRecorder,
    SierraDBProcessRecorder,
    SierraDBTrackingRecorder,
)

STALE = "from before the database was restored or moved"


class Source(Application[UUID]):
    pass


class Counter(ProcessApplication[UUID]):
    seen: ClassVar[list[UUID]] = []

    def policy(self, domain_event: Any, processing_event: ProcessingEvent[UUID]) -> None:
        self.seen.append(domain_event.originator_id)


def stored(*names: str) -> list[StoredEvent]:
    return [StoredEvent(name, 1, "topic", b"state") for name in names]


class Moves(ServerTestCase):
    settings: ClassVar = {"SIERRA_PARTITION__COUNT": "1", "SIERRA_BUCKET__COUNT": "1"}

    def setUp(self) -> None:
        super().setUp()
        self.server_option = f"--server=127.0.0.1:{self.port}"

    @property
    def leader(self) -> SierraDBProcessRecorder:
        return SierraDBProcessRecorder(self.client, "Leader")

    @property
    def tracking(self) -> SierraDBTrackingRecorder:
        return SierraDBTrackingRecorder(self.client, "Follower")

    def send(self, *command: str | int) -> None:
        with redis.Redis.from_url(self.url) as connection:
            connection.execute_command(*command)

    def add_noise(self) -> None:
        """Appends events that a move leaves out, so that later events get lower sequences."""
        self.send("EWRITE", "*", *["EVENT", "noise", "Noise"] * 9)

    def replace_database(self, *, restore: bool = False) -> None:
        self.kill_server()
        shutil.rmtree(self.folder / "data")
        if restore:
            self.tool("restore", "backup", "data")
        self.start_server()
        self.client = self.connect(self.url)

    def move(self) -> None:
        lines = self.tool("dump", "--no-trims", self.server_option).splitlines()
        # Without the mark, an erased event is imported as SierraDB 0.6.0 imported it.
        events = [json.loads(line) | {"erased": False} for line in lines]
        kept = [json.dumps(it) for it in events if it["stream_id"] != "noise"]
        (self.folder / "events.jsonl").write_text("\n".join(kept))
        self.replace_database()
        self.tool("import", "--partial", "--renumber", "events.jsonl", self.server_option)

    def after(self, position: int | None) -> Sequence[UUID | str]:
        found = self.leader.select_notifications(position, 100, inclusive_of_start=False)
        return [it.originator_id for it in found]

    def assert_refused(self, position: int) -> None:
        self.assertRaisesRegex(DataError, STALE, self.after, position)
        self.assertRaisesRegex(DataError, STALE, self.leader.select_notifications, position + 1, 9)
        self.assertRaisesRegex(DataError, STALE, self.leader.subscribe, position)

    def test_a_position_from_before_a_move_is_refused(self) -> None:
        self.add_noise()
        [position] = self.leader.insert_events(stored("a"))
        for names in ["bcdefghijklmn", "op"]:
            self.move()
            self.assert_refused(position)
            start = self.leader.max_notification_id()
            self.assertGreater(start, position)
            ids = self.leader.insert_events(stored(*names))
            self.assert_refused(position)
            self.assertEqual(self.after(start), list(names))
            self.assertEqual(next(self.leader.subscribe(ids[0])).id, ids[1])
            self.assertEqual(self.after(None)[0], "a")
            position = ids[0]

    def test_a_position_from_before_a_restore_is_refused_also_after_a_second_restore(self) -> None:
        self.leader.insert_events(stored("a"))
        self.tool("backup", "backup", self.server_option)
        position = self.leader.insert_events(stored("b", "c"))[-1]
        for _ in range(2):
            self.replace_database(restore=True)
            ids = self.leader.insert_events(stored("d", "e", "f"))
            self.assert_refused(position)
            position = ids[1]

    def test_a_runner_continues_after_a_move_and_after_a_restore(self) -> None:
        def run(count: int) -> list[UUID]:
            with SingleThreadedRunner(System([[Source, Counter]]), self.variables) as runner:
                return save(runner.get(Source), count)

        def save(source: Source, count: int) -> list[UUID]:
            aggregates = [Aggregate() for _ in range(count)]
            for aggregate in aggregates:
                source.save(aggregate)
            return [it.id for it in aggregates]

        def restore() -> None:
            self.tool("backup", "backup", self.server_option)
            self.replace_database(restore=True)

        Counter.seen.clear()
        self.add_noise()
        expected = run(3)
        for replace in [self.move, restore]:
            with Source(self.variables) as source:
                expected += save(source, 2)  # while the follower is down
            replace()
            expected += run(12)
            self.assertEqual(Counter.seen, expected)

    def test_a_follower_whose_last_event_is_gone_raises_until_it_gets_a_new_position(self) -> None:
        ids = self.leader.insert_events(stored("a", "b", "c"))
        self.tracking.insert_tracking(Tracking("Leader", pickle.loads(pickle.dumps(ids[1]))))
        self.send("ETRIM", "events:{Leader}:b", "BEFORE", 1, "PARTITION_KEY", self.leader._log.key)
        self.move()
        self.assert_refused(self.tracking.max_tracking_id("Leader"))
        [first] = self.leader.select_notifications(1, 1)
        self.tracking.insert_tracking(Tracking("Leader", first.id))
        self.assertEqual(self.after(self.tracking.max_tracking_id("Leader")), ["c"])

    def test_dcb_positions_are_refused_or_found_again(self) -> None:
        self.add_noise()
        recorder = SierraDBDCBRecorder(self.client, "Leader")
        recorder.append([DCBEvent("A", b""), DCBEvent("B", b"")])
        position = next(recorder.read()).position
        self.tracking.insert_tracking(Tracking("Leader", position))
        self.move()
        recorder, event = SierraDBDCBRecorder(self.client, "Leader"), DCBEvent("C", b"")
        self.assertRaisesRegex(DataError, STALE, recorder.read, after=position)
        self.assertRaisesRegex(DataError, STALE, recorder.subscribe, after=position)
        with self.assertRaisesRegex(DataError, STALE):
            recorder.append([event], DCBAppendCondition(after=position))
        response = recorder.read(after=self.tracking.max_tracking_id("Leader"))
        self.assertEqual([it.event.type for it in response], ["B"])
        condition = DCBAppendCondition(after=response.head)
        self.assertEqual(recorder.append([event], condition), recorder.read().head)
        self.assertRaises(IntegrityError, recorder.append, [event], condition)

    def test_positions_that_the_previous_release_stored_stay_valid(self) -> None:
        for name in "abc":
            event = ["EVENT", f"events:{{Leader}}:{name}", "topic"]
            metadata = '{"version":1,"id_type":"str"}'
            self.send("EWRITE", "*", "KEY", "Leader", *event, "METADATA", metadata)
        record = ["EVENT", "tracking:{Follower}:Leader", "Tracking", "METADATA", '{"version":2}']
        self.send("EWRITE", "*", "KEY", "Follower", *record)
        self.assertEqual(self.leader.insert_events(stored("d")), [5])
        self.kill_server()
        self.start_server()
        self.assertEqual(self.after(self.tracking.max_tracking_id("Leader")), ["c", "d"])
        self.assertRaisesRegex(DataError, "the log ends at 5", self.after, 6)

    def test_erased_events_and_their_notices_are_left_out_before_and_after_an_import(self) -> None:
        snapshots = SierraDBAggregateRecorder(self.client, "Leader", "snapshots")
        snapshots.insert_events(stored("a"))
        self.leader.insert_events(stored("a", "b", "c", "d", "e"))
        key = ["PARTITION_KEY", self.leader._log.key]
        self.send("ETRIM", "events:{Leader}:d", "BEFORE", 1, *key)
        for stream in ["events:{Leader}:a", "events:{Leader}:e", "snapshots:{Leader}:a"]:
            self.send("EERASE", "STREAM", stream, *key)
        for _ in range(2):
            first, last = self.leader.select_notifications(1, 2)
            self.assertEqual(self.after(None), ["b", "c"])
            self.assertEqual(self.leader.max_notification_id(), last.id)
            self.assertEqual(next(self.leader.subscribe()), first)
            self.assertRaisesRegex(DataError, "erased", self.leader.select_events, "a")
            snapshots = SierraDBAggregateRecorder(self.client, "Leader", "snapshots")
            self.assertEqual(snapshots.select_events("a"), [])
            self.move()
