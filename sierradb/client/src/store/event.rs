//! Events before and after they are stored.
#![expect(
    clippy::disallowed_types,
    reason = "the time of an event is the server's, so no clock is read"
)]

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use sierradb_protocol::reply::TaggedEvent;
use sierradb_protocol::{PartitionId, Position, Selector};
use uuid::Uuid;

use super::Store;
use super::codec::decode_error;
use super::error::{BoxError, Error};
use super::warnings::Warning;
use crate::store::snapshot_format as snapshot;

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
    /// The name of its stream.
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

/// A stored event whose data is still its payload.
pub(super) type RawEvent = Event<Bytes>;

impl RawEvent {
    pub(super) fn new(stored: TaggedEvent) -> Self {
        let erased_ids = erased_ids(&stored);
        let TaggedEvent { event, tags, is_erased, .. } = stored;
        let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
        Self {
            data: (!is_erased).then_some(event.payload),
            event_type: text(&event.event_name),
            tags: tags.iter().map(text).collect(),
            id: event.event_id,
            stream: text(&event.stream_id),
            version: event.stream_version,
            partition: event.partition_id,
            sequence: event.partition_sequence,
            time: SystemTime::UNIX_EPOCH + Duration::from_millis(event.timestamp_ms),
            is_erased,
            erased_ids,
            position: None,
            delivery: None,
            metadata: event.metadata,
        }
    }

    pub(super) fn from_non_snapshot(stored: TaggedEvent) -> Option<Self> {
        let is_snapshot = stored.event_name == snapshot::EVENT_NAME
            && stored.stream_id.starts_with(snapshot::STREAM_PREFIX.as_bytes());
        (!is_snapshot).then(|| Self::new(stored))
    }
}

/// Reads the payload `{"event_ids":["…"]}` of a notice, also without the feature `json`.
fn erased_ids(event: &TaggedEvent) -> Vec<Uuid> {
    if !is_notice(&event.stream_id, &event.event_name) {
        return Vec::new();
    }
    event.payload.split(|it| *it == b'"').filter_map(|it| Uuid::try_parse_ascii(it).ok()).collect()
}

fn is_notice(stream: &[u8], event_type: &[u8]) -> bool {
    // Permissions protect only the streams of notices. Any writer can use their type.
    event_type == NOTICE_TYPE.as_bytes() && stream.starts_with(NOTICE_PREFIX.as_bytes())
}

/// Returns the data of a payload, and its current type if that is not the stored one.
pub(super) fn decode_payload<E>(
    store: &Store<E>,
    stream: &str,
    stored: &str,
    payload: Option<&[u8]>,
) -> Result<(Option<E>, Option<String>), BoxError> {
    let (codec, types) = (&store.codec, &store.scope.session.types);
    if is_notice(stream.as_bytes(), stored.as_bytes()) {
        return Ok((payload.map_or(Ok(None), |it| codec.inner.decode_notice(it))?, None));
    }
    let data = payload.map_or(Ok(None), |it| codec.inner.decode(stored, it))?;
    let name = types.upgraded(stored);
    let alias = data.as_ref().and_then(|data| codec.resolve_alias(types, name, data));
    Ok((data, alias.or_else(|| (name != stored).then(|| name.to_owned()))))
}

pub(super) fn decode<E>(store: &Store<E>, events: Vec<RawEvent>) -> Result<Vec<Event<E>>, Error> {
    let mut decoded = Vec::with_capacity(events.len());
    for raw in events {
        let (data, current) =
            decode_payload(store, &raw.stream, &raw.event_type, raw.data.as_deref())
                .map_err(|error| decode_error(&raw.stream, raw.version, &error))?;
        decoded.push(Event {
            data,
            event_type: current.unwrap_or(raw.event_type),
            tags: raw.tags,
            id: raw.id,
            stream: raw.stream,
            version: raw.version,
            partition: raw.partition,
            sequence: raw.sequence,
            time: raw.time,
            is_erased: raw.is_erased,
            erased_ids: raw.erased_ids,
            position: raw.position,
            delivery: raw.delivery,
            metadata: raw.metadata,
        });
    }
    Ok(decoded)
}

/// An event to append, with tags or metadata.
#[derive(Debug, Clone)]
pub struct NewEvent<E> {
    data: E,
    tags: Vec<String>,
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
    fn encode(self, _call: &Self) -> Result<Vec<u8>, Error> {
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

/// Encodes events, and shows each to `inspect` together with its data.
pub(super) fn encode<E>(
    store: &Store<E>,
    stream: &str,
    events: impl IntoIterator<Item: Into<NewEvent<E>>>,
    call: &Metadata,
    inspect: impl Fn(&E, &EncodedEvent),
) -> Result<Vec<EncodedEvent>, Error> {
    let mut encoded = Vec::new();
    for event in events {
        let NewEvent { data, tags, metadata } = event.into();
        let (event_type, payload) = (store.codec.inner.encode(&data))
            .map_err(|error| Error::invalid(format!("failed to encode an event: {error}")))?;
        let metadata = metadata.encode(call)?;
        let event = EncodedEvent { stream: stream.to_owned(), event_type, payload, metadata, tags };
        inspect(&data, &event);
        encoded.push(event);
    }
    Ok(encoded)
}

/// Warns if an event comes back unequal, for a reason that the codec cannot see, such as a skipped field.
pub(super) fn warn_if_altered<E: PartialEq>(store: &Store<E>, data: &E, event: &EncodedEvent) {
    let (session, event_type) = (&store.scope.session, event.event_type.as_str());
    // The codec of a program that only writes may leave `decode` unimplemented, so only an enum's is asked.
    if session.types.known.is_some()
        && session.types.upgraded(event_type) == event_type
        && let Ok(Some(decoded)) = store.codec.inner.decode(event_type, &event.payload)
        && decoded != *data
        && session.warnings.is_first(Warning::AlteredEvent, event_type)
    {
        tracing::warn!(
            event_type,
            "an event will be read back with other data: check its skipped fields and untagged enums"
        );
    }
}
