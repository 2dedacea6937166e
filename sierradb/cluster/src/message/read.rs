//! Read requests that are forwarded to another node.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sierradb::{Direction, EventBatch, EventRecord, Matches, PartitionId, ReadRange};
use uuid::Uuid;

use super::WireSearch;
use crate::base::Reserved;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum ReadRequest {
    Reserved(Reserved),
    /// Reads a range of versions.
    Stream {
        partition: u16,
        stream_id: Bytes,
        range: WireRange,
    },
    /// Reads a range of sequences.
    Partition {
        partition: u16,
        range: WireRange,
    },
    /// Asks for the last version of a stream.
    Version {
        partition: u16,
        stream_id: Bytes,
    },
    /// Asks for the last sequence of a partition.
    Sequence {
        partition: u16,
    },
    /// Looks up an event by id in the receiving node's replica of `bucket_id`.
    EventIn {
        bucket_id: u16,
        event_id: Uuid,
    },
    /// Like `Partition`, but also returns each event's append time. Requires the feature `order`.
    Timed {
        partition: u16,
        range: WireRange,
    },
    /// A filtered read of a partition.
    Search {
        partition: u16,
        search: WireSearch,
        range: WireRange,
    },
    /// Reads a stream, or the whole partition if `stream_id` is `None`, including trimmed events.
    WithTrimmed {
        partition: u16,
        stream_id: Option<Bytes>,
        range: WireRange,
    },
    /// Asks for the positions of all events with this id, including trimmed events.
    Places {
        bucket_id: u16,
        event_id: Uuid,
    },
    /// Like `EventIn`, but a miss is reported at once, and proves nothing.
    LikelyEvent {
        bucket_id: u16,
        event_id: Uuid,
    },
    /// Like `Search`, but includes trimmed events.
    SearchWithTrimmed {
        partition: u16,
        search: WireSearch,
        range: WireRange,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct WireRange {
    start: u64,
    end: u64,
    is_backward: bool,
    max_events: u64,
    max_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum ReadReply {
    /// The reply to a lookup or an unfiltered scan.
    Events { events: Vec<WireEvent>, has_more: bool },
    /// The reply to `Version` or `Sequence`.
    Position(Option<u64>),
    /// The read failed on the remote node too.
    Failed(String),
    /// The remote node cannot determine the commit index right now. A retry may succeed.
    NotNow,
    /// Events with their append times.
    Timed(Vec<(u64, WireEvent)>),
    /// The reply to `Search`.
    Matches(WireMatches),
    /// The reply to `SearchWithTrimmed`.
    CountedMatches { matches: WireMatches, scanned_bytes: u32 },
}

impl ReadReply {
    /// Returns the bytes of the payloads, metadata and extensions in the reply.
    pub(crate) fn content_bytes(&self) -> usize {
        let len = |it: &WireEvent| it.payload.len() + it.metadata.len() + it.extensions.len();
        match self {
            Self::Events { events, .. } => events.iter().map(len).sum(),
            Self::Timed(events)
            | Self::Matches(WireMatches { events, .. })
            | Self::CountedMatches { matches: WireMatches { events, .. }, .. } => {
                events.iter().map(|(_, event)| len(event)).sum()
            }
            Self::Position(_) | Self::Failed(_) | Self::NotNow => 0,
        }
    }
}

/// The wire form of `Matches`, without `scanned_bytes`. Each event is paired with its append time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct WireMatches {
    events: Vec<(u64, WireEvent)>,
    next: u64,
    has_more: bool,
    trimmed: u64,
}

impl From<Matches> for WireMatches {
    fn from(matches: Matches) -> Self {
        let Matches { events, append_times_ns, next, has_more, trimmed, .. } = matches;
        let events = append_times_ns.into_iter().zip(events.into_iter().map(Into::into));
        Self { events: events.collect(), next, has_more, trimmed }
    }
}

impl From<WireMatches> for Matches {
    fn from(WireMatches { events, next, has_more, trimmed }: WireMatches) -> Self {
        let mut matches = Self::default();
        (matches.append_times_ns, matches.events) =
            events.into_iter().map(|(time_ns, event)| (time_ns, event.into())).unzip();
        (matches.next, matches.has_more, matches.trimmed) = (next, has_more, trimmed);
        matches
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct WireEvent {
    event_id: Uuid,
    partition_key: Uuid,
    partition_id: u16,
    transaction_id: Uuid,
    partition_sequence: u64,
    stream_version: u64,
    timestamp_ns: u64,
    stream_id: Bytes,
    event_name: Bytes,
    metadata: Bytes,
    payload: Bytes,
    extensions: Bytes,
}

impl From<ReadRange> for WireRange {
    fn from(range: ReadRange) -> Self {
        let wide = |size: usize| u64::try_from(size).unwrap_or(u64::MAX);
        Self {
            start: range.start,
            end: range.end,
            is_backward: range.direction == Direction::Backward,
            max_events: wide(range.max_events),
            max_bytes: wide(range.max_bytes),
        }
    }
}

impl From<WireRange> for ReadRange {
    fn from(range: WireRange) -> Self {
        let narrow = |size: u64| usize::try_from(size).unwrap_or(usize::MAX);
        Self {
            start: range.start,
            end: range.end,
            direction: if range.is_backward { Direction::Backward } else { Direction::Forward },
            max_events: narrow(range.max_events),
            max_bytes: narrow(range.max_bytes),
        }
    }
}

impl From<EventRecord> for WireEvent {
    fn from(record: EventRecord) -> Self {
        Self {
            event_id: record.event_id,
            partition_key: record.partition_key,
            partition_id: record.partition_id.get(),
            transaction_id: record.transaction_id,
            partition_sequence: record.partition_sequence,
            stream_version: record.stream_version,
            timestamp_ns: record.timestamp_ns,
            stream_id: record.stream_id,
            event_name: record.event_name,
            metadata: record.metadata,
            payload: record.payload,
            extensions: record.extensions,
        }
    }
}

impl From<WireEvent> for EventRecord {
    fn from(event: WireEvent) -> Self {
        Self {
            event_id: event.event_id,
            partition_key: event.partition_key,
            partition_id: PartitionId::new(event.partition_id),
            transaction_id: event.transaction_id,
            partition_sequence: event.partition_sequence,
            stream_version: event.stream_version,
            timestamp_ns: event.timestamp_ns,
            stream_id: event.stream_id,
            event_name: event.event_name,
            metadata: event.metadata,
            payload: event.payload,
            extensions: event.extensions,
        }
    }
}

impl From<EventBatch> for ReadReply {
    fn from(batch: EventBatch) -> Self {
        let events = batch.events.into_iter().map(WireEvent::from).collect();
        Self::Events { events, has_more: batch.has_more }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_are_encoded_as_in_0_6_0() {
        let matches = WireMatches { events: Vec::new(), next: 7, has_more: true, trimmed: 2 };
        let bytes = postcard::to_vec(&ReadReply::Matches(matches)).unwrap();
        assert_eq!(bytes, [5, 0, 7, 1, 2]);
    }
}
