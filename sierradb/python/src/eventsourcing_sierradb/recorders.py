"""Recorders for aggregates, applications and the positions of followers."""

from collections.abc import Sequence
from typing import Any
from uuid import UUID

from eventsourcing.persistence import (
    AggregateRecorder,
    ApplicationRecorder,
    Notification,
    ProcessRecorder,
    StoredEvent,
    Subscription,
    Tracking,
    TrackingRecorder,
)

from . import limits, streams
from .client import SierraDBClient
from .log import Event, Follower, Log, Selector, selectors
from .streams import Entry


class SierraDBAggregateRecorder(AggregateRecorder):
    """Stores each aggregate in the stream `<purpose>:{<name>}:<originator id>`.

    Versions must increase. For the purpose "snapshots", a version below the newest is not
    stored, because processes that take snapshots concurrently can finish in any order.
    """

    def __init__(self, client: SierraDBClient, name: str, purpose: str = "events") -> None:
        self._log = Log(client, name)
        self._prefix = self._log.prefix(purpose)
        self._is_snapshots = purpose == "snapshots"

    def insert_events(
        self, stored_events: Sequence[StoredEvent], **kwargs: Any
    ) -> Sequence[int] | None:
        streams.append(self._log, self._entries(stored_events), skip_older=self._is_snapshots)
        return None

    def select_events(
        self,
        originator_id: UUID | str,
        *,
        gt: int | None = None,
        lte: int | None = None,
        desc: bool = False,
        limit: int | None = None,
    ) -> Sequence[StoredEvent]:
        entries = streams.select(
            self._log,
            self._stream_id(originator_id),
            gt,
            lte,
            desc,
            limit,
            optional=self._is_snapshots,
        )
        return [
            StoredEvent(self._originator_id(entry), entry.version, entry.name, entry.payload)
            for entry in entries
        ]

    def _entries(self, stored_events: Sequence[StoredEvent]) -> list[Entry]:
        return [
            Entry(
                stream_id=self._stream_id(event.originator_id),
                version=event.originator_version,
                name=limits.check_text("topic", event.topic),
                payload=event.state,
                metadata={"id_type": "uuid" if isinstance(event.originator_id, UUID) else "str"},
            )
            for event in stored_events
        ]

    def _stream_id(self, originator_id: UUID | str) -> str:
        return limits.check_text("stream id", f"{self._prefix}{originator_id}")

    def _originator_id(self, event: Entry | Event) -> UUID | str:
        text = event.stream_id.removeprefix(self._prefix)
        return UUID(text) if event.metadata["id_type"] == "uuid" else text


class SierraDBApplicationRecorder(SierraDBAggregateRecorder, ApplicationRecorder):
    """Also reads the events of all aggregates in one order. Notification ids can have gaps."""

    def __init__(self, client: SierraDBClient, name: str) -> None:
        super().__init__(client, name)

    def insert_events(
        self, stored_events: Sequence[StoredEvent], **kwargs: Any
    ) -> Sequence[int] | None:
        return list(streams.append(self._log, self._entries(stored_events)))

    def select_notifications(
        self,
        start: int | None,
        limit: int,
        stop: int | None = None,
        topics: Sequence[str] = (),
        *,
        inclusive_of_start: bool = True,
    ) -> Sequence[Notification]:
        after = max((start or 0) - (1 if inclusive_of_start else 0), 0)
        events: list[Event] = []
        for page in self._log.pages(self._query(topics), after, limit):
            events += page.events
            if stop is not None and page.position >= stop:
                break
        return [self._notification(it) for it in events if stop is None or it.position <= stop]

    def max_notification_id(self) -> int | None:
        return self._log.last_position(self._query(()))

    def subscribe(
        self, gt: int | None = None, topics: Sequence[str] = ()
    ) -> Subscription[ApplicationRecorder]:
        return SierraDBSubscription(self, gt, topics)

    def _query(self, topics: Sequence[str]) -> list[Selector]:
        return selectors(self._prefix, topics)

    def _notification(self, event: Event) -> Notification:
        return Notification(
            id=event.position,
            originator_id=self._originator_id(event),
            originator_version=event.metadata["version"],
            topic=event.name,
            state=event.payload,
        )


class SierraDBSubscription(Subscription[SierraDBApplicationRecorder]):
    """Reads notifications in the thread that iterates. Any thread can stop it."""

    def __init__(
        self, recorder: SierraDBApplicationRecorder, gt: int | None, topics: Sequence[str]
    ) -> None:
        super().__init__(recorder, gt, topics)
        self._follower = Follower(recorder._log, recorder._query(topics), gt)

    def __next__(self) -> Notification:
        return self._recorder._notification(self._follower.next(lambda: self._has_been_stopped))


class SierraDBTrackingRecorder(TrackingRecorder):
    """Stores processed notification ids as versions in `tracking:{<name>}:<upstream name>`."""

    def __init__(self, client: SierraDBClient, name: str) -> None:
        self._log = Log(client, name)

    def insert_tracking(self, tracking: Tracking) -> None:
        streams.append(self._log, [self._tracking_entry(tracking)])

    def max_tracking_id(self, application_name: str) -> int | None:
        stream_id = self._tracking_stream_id(application_name)
        head = streams.read_heads(self._log, [stream_id]).get(stream_id)
        return head.version if head else None

    def _tracking_entry(self, tracking: Tracking) -> Entry:
        stream_id = self._tracking_stream_id(tracking.application_name)
        return Entry(stream_id, tracking.notification_id, "Tracking")

    def _tracking_stream_id(self, application_name: str) -> str:
        return limits.check_text("stream id", self._log.prefix("tracking") + application_name)


class SierraDBProcessRecorder(
    SierraDBApplicationRecorder, SierraDBTrackingRecorder, ProcessRecorder
):
    """Stores new events and the id of the notification that caused them in one transaction."""

    def insert_events(
        self, stored_events: Sequence[StoredEvent], **kwargs: Any
    ) -> Sequence[int] | None:
        entries = self._entries(stored_events)
        if tracking := kwargs.get("tracking"):
            entries.append(self._tracking_entry(tracking))
        return list(streams.append(self._log, entries)[: len(stored_events)])
