//! Events before and after they are stored.
#![expect(
    clippy::disallowed_types,
    reason = "the time of an event is the server's, so no clock is read"
)]

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use sierradb_protocol::tenant::{is_server_stream, local_name};
use sierradb_protocol::{PartitionId, Position, Selector, reply};
use uuid::Uuid;

use super::snapshot_format::{EVENT_NAME, STREAM_PREFIX, split_id};

pub(super) const NOTICE_TYPE: &str = "sierradb.erased";
pub(super) const NOTICE_PREFIX: &str = "sierradb.erased.";

/// A stored event.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event<E> {
    /// The data, or `None` if the event is erased or its type is unknown.
    pub data: Option<E>,
    /// The type, which the protocol and [`Selector`](super::Selector) call its name. An upgraded event has its new type.
    pub event_type: String,
    /// The tags.
    pub tags: Vec<String>,
    /// The event id.
    pub id: Uuid,
    /// The whole id of its stream, such as `@acme/order-7`, in every store.
    pub stream: String,
    /// Its place in the stream, from 0.
    pub version: u64,
    /// Its partition.
    pub partition: PartitionId,
    /// Its place in the partition, from 0.
    pub sequence: u64,
    /// Its timestamp, in whole milliseconds.
    pub time: SystemTime,
    /// Whether its content is erased.
    pub is_erased: bool,
    /// The ids of the erased events if this is an erasure notice, and otherwise empty.
    pub erased_ids: Vec<Uuid>,
    /// Its place in the order of all events. Only [`read_all`](super::Store::read_all) sets it.
    pub position: Option<Position>,
    /// The fencing token of a consumer group. Only workers set it.
    pub delivery: Option<u64>,
    pub(super) metadata: Bytes,
}

impl<E> Event<E> {
    /// Returns the tenant of its stream, if it has one.
    pub fn tenant(&self) -> Option<&str> {
        split_id(&self.stream).0.strip_prefix('@')?.strip_suffix('/')
    }

    /// Returns the id of its stream without the tenant.
    pub fn local_stream(&self) -> &str {
        split_id(&self.stream).1
    }
}

/// A stored event whose data is still its payload.
pub(super) type RawEvent = Event<Bytes>;

impl RawEvent {
    pub(super) fn new(event: reply::Event) -> Self {
        let (erased_ids, is_erased) = (erased_ids(&event), event.is_erased);
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        Self {
            data: (!is_erased).then_some(event.payload),
            event_type: text(&event.event_name),
            tags: event.tags.iter().map(text).collect(),
            id: event.event_id,
            stream: text(&event.stream_id),
            version: event.stream_version,
            partition: event.partition_id,
            sequence: event.partition_sequence,
            time: SystemTime::UNIX_EPOCH + Duration::from_millis(event.timestamp_ms),
            is_erased,
            erased_ids,
            position: event.position,
            delivery: None,
            metadata: event.metadata,
        }
    }

    pub(super) fn from_non_snapshot(stored: reply::Event) -> Option<Self> {
        let is_snapshot = stored.event_name == EVENT_NAME
            && local_name(&stored.stream_id).starts_with(STREAM_PREFIX.as_bytes());
        (!is_snapshot).then(|| Self::new(stored))
    }
}

/// Reads the payload `{"event_ids":["…"]}` of a notice, also without the feature `json`.
fn erased_ids(event: &reply::Event) -> Vec<Uuid> {
    if !is_notice(&event.stream_id, &event.event_name) {
        return Vec::new();
    }
    event.payload.split(|it| *it == b'"').filter_map(|it| Uuid::try_parse_ascii(it).ok()).collect()
}

pub(super) fn is_notice(stream: &[u8], event_type: &[u8]) -> bool {
    event_type == NOTICE_TYPE.as_bytes() && is_server_event(stream, event_type)
}

/// Permissions protect only the server's streams. Any writer can use its types.
pub(super) fn is_server_event(stream: &[u8], event_type: &[u8]) -> bool {
    (event_type.starts_with(b"sierradb.") && is_server_stream(stream))
        || (event_type == NOTICE_TYPE.as_bytes() && stream.starts_with(NOTICE_PREFIX.as_bytes()))
}

/// An event to append, with tags or metadata.
#[derive(Debug, Clone)]
pub struct NewEvent<E> {
    pub(super) data: E,
    pub(super) tags: Vec<String>,
    pub(super) metadata: Metadata,
}

impl<E> NewEvent<E> {
    /// Creates an event without tags or metadata.
    pub fn new(data: E) -> Self {
        Self { data, tags: Vec::new(), metadata: Metadata::default() }
    }

    /// Adds a tag, by which filters and conditions can find the event. An event has at most 64 tags of 1 to 255 bytes.
    #[must_use]
    pub fn tag(mut self, tag: impl Into<String>) -> Self {
        self.tags.push(tag.into());
        self
    }
}

impl<E> From<E> for NewEvent<E> {
    fn from(data: E) -> Self {
        Self::new(data)
    }
}

/// The metadata of a new event. Without the feature `json`, it is always empty.
#[derive(Debug, Clone, Default)]
pub(super) struct Metadata {
    #[cfg(feature = "json")]
    pub(super) entries: serde_json::Map<String, serde_json::Value>,
    /// The key of an entry that has lost its number.
    #[cfg(feature = "json")]
    pub(super) non_finite: Option<String>,
}

#[cfg(not(feature = "json"))]
impl Metadata {
    pub(super) fn encode(self, _call: &Self) -> Result<Vec<u8>, super::error::Error> {
        Ok(Vec::new())
    }

    pub(super) fn is_same(left: &[u8], right: &[u8]) -> bool {
        left == right
    }
}

#[derive(Debug, Clone)]
pub(super) struct EncodedEvent {
    pub(super) stream: String,
    pub(super) event_type: String,
    pub(super) payload: Vec<u8>,
    pub(super) metadata: Vec<u8>,
    pub(super) tags: Vec<String>,
}

impl EncodedEvent {
    pub(super) fn matches(&self, selector: &Selector) -> bool {
        let has_tag = |tag: &[u8]| self.tags.iter().any(|it| it.as_bytes() == tag);
        selector.matches(self.stream.as_bytes(), self.event_type.as_bytes(), has_tag)
    }
}
