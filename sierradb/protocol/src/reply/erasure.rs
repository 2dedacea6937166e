//! The replies of `EERASURE`.

use bytes::Bytes;
use uuid::Uuid;

use crate::command::ErasureCursor;
use crate::partition::PartitionId;
use crate::reply::fields::{Fields, ReplyError};
use crate::reply::group::write_number;
use crate::value::{Sink, Value};

/// The fields that identify an event. They remain readable after the event is erased.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ListedEvent {
    /// The event id.
    pub event_id: Uuid,
    /// The partition key.
    pub partition_key: Uuid,
    /// The stream id.
    pub stream_id: Bytes,
    /// The position in the stream.
    pub stream_version: u64,
    /// The event name.
    pub event_name: Bytes,
}

impl ListedEvent {
    const ENTRIES: usize = 5;

    fn write_entries<S: Sink + ?Sized>(&self, sink: &mut S) {
        sink.word("event_id");
        sink.uuid(self.event_id);
        sink.word("partition_key");
        sink.uuid(self.partition_key);
        sink.word("stream_id");
        sink.bulk(&self.stream_id);
        write_number(sink, "stream_version", self.stream_version);
        sink.word("event_name");
        sink.bulk(&self.event_name);
    }

    fn read(fields: &Fields<'_>) -> Result<Self, ReplyError> {
        Ok(Self {
            event_id: fields.get("event_id")?.uuid()?,
            partition_key: fields.get("partition_key")?.uuid()?,
            stream_id: fields.get("stream_id")?.bytes()?,
            stream_version: fields.get("stream_version")?.number()?,
            event_name: fields.get("event_name")?.bytes()?,
        })
    }
}

/// The reply of `EERASURE FIND`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TagPage {
    /// The cursor of the next page, or `None` after the last one.
    pub next: Option<ErasureCursor>,
    /// The number of events that are corrupt, and so could not be checked for the requested tag.
    pub unreadable: u64,
    /// The number of nodes that did not reply to the search. Such a node may still store trimmed events that compaction
    /// has already removed from the other nodes.
    pub unsearched: u64,
    /// The events that have the requested tag. A page never has more events than one `EERASE` request accepts.
    pub events: Vec<ListedEvent>,
}

impl TagPage {
    /// Writes the reply.
    pub fn write_to<S: Sink + ?Sized>(&self, sink: &mut S) {
        sink.map(5);
        write_next_cursor(sink, self.next);
        write_number(sink, "unreadable", self.unreadable);
        write_number(sink, "unsearched", self.unsearched);
        sink.word("events");
        sink.array(self.events.len());
        for event in &self.events {
            sink.map(ListedEvent::ENTRIES);
            event.write_entries(sink);
        }
    }

    /// Decodes the reply.
    ///
    /// # Errors
    ///
    /// Fails if `value` is an error or a different kind of reply.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        let events = fields.get("events")?.items()?.iter();
        Ok(Self {
            next: read_next_cursor(&fields)?,
            unreadable: fields.get("unreadable")?.number()?,
            unsearched: fields.get("unsearched")?.number()?,
            events: events
                .map(|it| ListedEvent::read(&Fields::of(it)?))
                .collect::<Result<_, _>>()?,
        })
    }
}

/// The record of the erasure of one event.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Erasure {
    /// The time of the erasure, in milliseconds since the Unix epoch.
    pub erased_at_ms: u64,
    /// The user who sent the `EERASE` command.
    pub user: String,
    /// The `REASON` argument of the `EERASE` command, or an empty string if it was omitted.
    pub reason: String,
    /// The partition of the event.
    pub partition_id: PartitionId,
    /// The event's position in its partition.
    pub partition_sequence: u64,
    /// The identifying fields of the erased event, or `None` if the event is corrupt.
    pub event: Option<ListedEvent>,
}

impl Erasure {
    /// Creates an erasure record with only the event's partition and sequence filled in.
    pub fn new(partition_id: PartitionId, partition_sequence: u64) -> Self {
        let (erased_at_ms, user, reason, event) = Default::default();
        Self { erased_at_ms, user, reason, partition_id, partition_sequence, event }
    }

    fn write_to<S: Sink + ?Sized>(&self, sink: &mut S) {
        sink.map(5 + self.event.as_ref().map_or(0, |_| ListedEvent::ENTRIES));
        write_number(sink, "erased_at", self.erased_at_ms);
        for (name, text) in [("user", &self.user), ("reason", &self.reason)] {
            sink.word(name);
            sink.bulk(text.as_bytes());
        }
        write_number(sink, "partition_id", self.partition_id.get());
        write_number(sink, "partition_sequence", self.partition_sequence);
        if let Some(event) = &self.event {
            event.write_entries(sink);
        }
    }

    fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        Ok(Self {
            erased_at_ms: fields.get("erased_at")?.number()?,
            user: fields.get("user")?.text()?.to_owned(),
            reason: fields.get("reason")?.text()?.to_owned(),
            partition_id: PartitionId::new(fields.get("partition_id")?.number()?),
            partition_sequence: fields.get("partition_sequence")?.number()?,
            event: fields.find("event_id").map(|_| ListedEvent::read(&fields)).transpose()?,
        })
    }
}

/// The reply of `EERASURE LIST`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ErasurePage {
    /// The cursor of the next page, or `None` after the last one.
    pub next: Option<ErasureCursor>,
    /// The number of corrupt erasure or trim records that this page skipped.
    pub unreadable: u64,
    /// The erasure records of this page, oldest first. The order applies only within a page: a later page can have
    /// older records.
    pub erasures: Vec<Erasure>,
}

impl ErasurePage {
    /// Writes the reply.
    pub fn write_to<S: Sink + ?Sized>(&self, sink: &mut S) {
        sink.map(4);
        write_next_cursor(sink, self.next);
        write_number(sink, "unreadable", self.unreadable);
        sink.word("erasures");
        sink.array(self.erasures.len());
        self.erasures.iter().for_each(|erasure| erasure.write_to(sink));
    }

    /// Decodes the reply.
    ///
    /// # Errors
    ///
    /// Fails if `value` is an error or a different kind of reply.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        let fields = Fields::of(value)?;
        let erasures = fields.get("erasures")?.items()?.iter().map(Erasure::read);
        Ok(Self {
            next: read_next_cursor(&fields)?,
            unreadable: fields.get("unreadable")?.number()?,
            erasures: erasures.collect::<Result<_, _>>()?,
        })
    }
}

/// Writes the entries `cursor` and `has_more`.
fn write_next_cursor<S: Sink + ?Sized>(sink: &mut S, next: Option<ErasureCursor>) {
    sink.word("cursor");
    sink.bulk(next.unwrap_or_default().to_string().as_bytes());
    sink.word("has_more");
    sink.boolean(next.is_some());
}

fn read_next_cursor(fields: &Fields<'_>) -> Result<Option<ErasureCursor>, ReplyError> {
    let value = fields.get("cursor")?;
    let cursor = ErasureCursor::from_word(&value.bytes()?);
    let cursor = cursor.ok_or_else(|| value.unexpected("a cursor"))?;
    Ok(fields.get("has_more")?.boolean()?.then_some(cursor))
}
