//! The question and the result of a filtered read.

use std::sync::Arc;

use sierradb_protocol::{Filter, Key, StreamId};
use uuid::Uuid;

use super::event::{EventRecord, EventRef};
use super::extension;

const NANOS_PER_MILLI: u64 = 1_000_000;

/// The events that [`Database::search`](crate::Database::search) looks for. Cloning is cheap.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Search {
    filter: Arc<Filter>,
    key: Option<Key>,
    partition_key: Option<Uuid>,
}

impl Search {
    /// Looks for the events that pass `filter`.
    pub fn new(filter: impl Into<Filter>) -> Self {
        Self { filter: Arc::new(filter.into()), key: None, partition_key: None }
    }

    /// Looks only for events with this partition key. A key with a name is found faster than one without.
    #[must_use]
    pub fn with_key(self, key: Key) -> Self {
        Self { partition_key: Some(key.uuid()), key: Some(key), ..self }
    }

    /// Its filter.
    pub fn filter(&self) -> &Filter {
        &self.filter
    }

    /// Its partition key, if it has one.
    pub fn key(&self) -> Option<&Key> {
        self.key.as_ref()
    }

    pub(crate) fn partition_key(&self) -> Option<Uuid> {
        self.partition_key
    }

    /// The one stream that can have the partition key as its default, if it is known.
    pub(crate) fn key_name(&self) -> Option<&StreamId> {
        match &self.key {
            Some(Key::Name(name)) => Some(name),
            Some(Key::Uuid(_)) | None => None,
        }
    }

    pub(crate) fn since_ns(&self) -> u64 {
        self.filter.since_ms.unwrap_or(0).saturating_mul(NANOS_PER_MILLI)
    }

    /// Whether it looks for `event`.
    pub fn matches(&self, event: &EventRef<'_>) -> bool {
        let has_tag = |tag: &[u8]| extension::tags(event.extensions).any(|it| it == tag);
        let mut alternatives = self.filter.alternatives.iter();
        self.partition_key.is_none_or(|key| key == event.partition_key)
            && event.timestamp_ns >= self.since_ns()
            && (alternatives.len() == 0
                || alternatives.any(|it| it.matches(event.stream_id, event.event_name, has_tag)))
    }

    /// Returns `event` as a result of this search.
    ///
    /// A match is copied, because a few matches must not keep the blocks around them in memory.
    #[doc(hidden)]
    pub fn record(&self, event: &EventRef<'_>) -> EventRecord {
        let payload: &[u8] = if self.filter.omits_payload { &[] } else { event.payload };
        let parts = [event.stream_id, event.event_name, event.metadata, payload, event.extensions];
        let mut joined = bytes::Bytes::from(parts.concat());
        let [stream_id, event_name, metadata, payload, extensions] =
            parts.map(|part| joined.split_to(part.len()));
        EventRecord {
            event_id: event.event_id,
            partition_key: event.partition_key,
            partition_id: event.partition_id,
            transaction_id: event.transaction_id,
            partition_sequence: event.partition_sequence,
            stream_version: event.stream_version,
            timestamp_ns: event.timestamp_ns,
            stream_id,
            event_name,
            metadata,
            payload,
            extensions,
        }
    }
}

/// One page of a search. It can be empty although more matches follow, because each call does a bounded amount of work.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Matches {
    /// The matching events, by sequence.
    pub events: Vec<EventRecord>,
    /// The append time of each event, in nanoseconds since the Unix epoch.
    #[doc(hidden)]
    pub append_times_ns: Vec<u64>,
    /// The sequence at which to continue. Every match before it has been returned.
    pub next: u64,
    /// Whether the requested range continues at `next`.
    pub has_more: bool,
    /// The number of trimmed events that the search has passed, whether or not they would match.
    pub trimmed: u64,
}
