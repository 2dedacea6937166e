//! The body of a transaction frame: the partition key and append time, then the events.
//!
//! | Off | Size | Transaction field | | Off | Size | Event field |
//! |--:|--:|---|---|--:|--:|---|
//! | 0 | 16 | partition key | | 0 | 16 | event id |
//! | 16 | 8 | append time, ns | | 16 | 8 | stream version |
//! | 24 | … | events | | 24 | 8 | timestamp, ns |
//! | | | | | 32 | 4 | payload length |
//! | | | | | 36 | 4 | metadata length |
//! | | | | | 40 | 2 | extensions length |
//! | | | | | 42 | 1 | stream id length, from 1 |
//! | | | | | 43 | 1 | name length |
//! | | | | | 44 | 2 | flags |
//! | | | | | 46 | … | stream id, name, extensions, metadata, payload |
//!
//! Little endian. Event i has sequence `first_sequence + i` of the frame. Two ways to read: [`decode_events`], which
//! borrows, and [`TransactionView`] with [`EventView`]s whose parts are slices of the frame's body, to be kept. Neither
//! looks inside the parts; text is checked before it is written, and the checksum vouches for it since.

use bytes::{Buf, BufMut, Bytes};
use uuid::Uuid;

use super::frame::{Frame, FrameHeader, FrameKind};
use crate::base::extension::{ExtensionError, SALT_HEADER, SALT_LEN, Salt};
use crate::base::limits::{
    MAX_EVENT_NAME_LEN, MAX_EVENTS_PER_TRANSACTION, MAX_EXTENSIONS_LEN, MAX_STREAM_ID_LEN,
};

pub(crate) const TRANSACTION_HEADER_LEN: usize = 24;

pub(crate) const EVENT_HEADER_LEN: usize = 46;

/// The offset of the length fields in an event header. The event's flags follow them.
pub(super) const EVENT_LENGTHS_AT: usize = 32;

const _: () = assert!(MAX_STREAM_ID_LEN == u8::MAX as usize);
const _: () = assert!(MAX_EVENT_NAME_LEN == u8::MAX as usize);
const _: () = assert!(MAX_EXTENSIONS_LEN == u16::MAX as usize);
const _: () = assert!(MAX_EVENTS_PER_TRANSACTION == u16::MAX as usize);

/// The flags of a stored event, such as which fields the server assigned. Unknown bits are preserved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct EventFlags(u16);

impl EventFlags {
    pub(crate) const NONE: Self = Self(0);
    /// The client gave no timestamp, so the event's timestamp is the append time.
    pub(crate) const TIMESTAMP_ASSIGNED: Self = Self(1);
    /// The server generated the event id.
    pub(crate) const ID_ASSIGNED: Self = Self(2);
    /// The event's content was overwritten with filler bytes.
    pub(crate) const REDACTED: Self = Self(4);
    /// The event's content was overwritten with filler bytes because the event was permanently trimmed.
    pub(crate) const COMPACTED: Self = Self(4 | 8);
    /// The event's last extension holds the transaction's salt: random bytes that keep the frame checksum from
    /// revealing erased content.
    const SALTED: Self = Self(16);

    pub(super) const fn bits(self) -> u16 {
        self.0
    }

    #[must_use]
    pub(crate) const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    #[must_use]
    pub(super) const fn without_salt(self) -> Self {
        Self(self.0 & !Self::SALTED.0)
    }

    pub(crate) const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

/// An event to be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NewEventRef<'a> {
    pub(crate) event_id: Uuid,
    /// The event's version in its stream, starting at 0.
    pub(crate) stream_version: u64,
    /// The client's timestamp, or else the append time, in nanoseconds since the Unix epoch.
    pub(crate) timestamp_ns: u64,
    pub(crate) flags: EventFlags,
    /// Stream id, 1..=255 bytes.
    pub(crate) stream_id: &'a [u8],
    /// Event name, 0..=255 bytes.
    pub(crate) name: &'a [u8],
    /// Extensions as [`crate::base::extension`] encodes them, at most 65 535 bytes.
    pub(crate) extensions: &'a [u8],
    pub(crate) metadata: &'a [u8],
    pub(crate) payload: &'a [u8],
}

impl NewEventRef<'_> {
    pub(crate) fn encoded_len(&self) -> usize {
        let parts = [self.stream_id, self.name, self.extensions, self.metadata, self.payload];
        parts.iter().fold(EVENT_HEADER_LEN, |sum, part| sum.saturating_add(part.len()))
    }
}

pub(crate) fn encoded_len(events: &[NewEventRef<'_>]) -> usize {
    let events = events.iter().map(NewEventRef::encoded_len);
    events.fold(TRANSACTION_HEADER_LEN, usize::saturating_add)
}

/// Encodes a transaction and appends it to `out`. The caller must already have checked all size limits.
///
/// # Panics
/// Panics if there are no events or too many, if a field is longer than the format allows, or if a stream id is empty.
pub(crate) fn put_transaction<'a>(
    out: &mut Vec<u8>,
    partition_key: Uuid,
    append_time_ns: u64,
    mut salt: Option<Salt>,
    events: impl IntoIterator<Item = NewEventRef<'a>>,
) {
    out.extend_from_slice(partition_key.as_bytes());
    out.extend_from_slice(&append_time_ns.to_le_bytes());
    let mut event_count = 0;
    for event in events {
        put_event(&event, salt.take(), out);
        event_count += 1;
    }
    assert!(event_count > 0, "a transaction has at least one event");
    assert!(event_count <= MAX_EVENTS_PER_TRANSACTION, "{event_count} events");
}

/// Encodes a transaction into a new buffer.
///
/// # Panics
/// As [`put_transaction`].
pub(crate) fn encode_transaction(
    partition_key: Uuid,
    append_time_ns: u64,
    events: &[NewEventRef<'_>],
) -> Bytes {
    let mut body = Vec::with_capacity(encoded_len(events));
    put_transaction(&mut body, partition_key, append_time_ns, None, events.iter().copied());
    Bytes::from(body)
}

fn put_event(event: &NewEventRef<'_>, salt: Option<Salt>, out: &mut Vec<u8>) {
    assert!(!event.stream_id.is_empty(), "event {} has an empty stream id", event.event_id);
    let limit = "the planner checks lengths before anything is encoded";
    let (salt_len, salted) = salt.map_or((0, 0), |_| (SALT_LEN, EventFlags::SALTED.0));
    let mut header = [0; EVENT_HEADER_LEN];
    let mut fields = header.as_mut_slice();
    fields.put_slice(event.event_id.as_bytes());
    fields.put_u64_le(event.stream_version);
    fields.put_u64_le(event.timestamp_ns);
    fields.put_u32_le(u32::try_from(event.payload.len()).expect(limit));
    fields.put_u32_le(u32::try_from(event.metadata.len()).expect(limit));
    fields.put_u16_le(u16::try_from(event.extensions.len() + salt_len).expect(limit));
    fields.put_u8(u8::try_from(event.stream_id.len()).expect(limit));
    fields.put_u8(u8::try_from(event.name.len()).expect(limit));
    fields.put_u16_le(event.flags.0 | salted);
    out.extend_from_slice(&header);
    for part in [event.stream_id, event.name, event.extensions] {
        out.extend_from_slice(part);
    }
    if let Some(salt) = salt {
        out.extend_from_slice([SALT_HEADER, salt].as_flattened());
    }
    out.extend_from_slice(event.metadata);
    out.extend_from_slice(event.payload);
}

/// A decoded event that borrows from its frame, so that indexing and recovery avoid reference counting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DecodedEvent<'a> {
    /// The event's position in its frame, starting at 0.
    pub(crate) position: u16,
    pub(crate) event_id: Uuid,
    pub(crate) stream_version: u64,
    /// The client's timestamp, or else the append time, in nanoseconds since the Unix epoch.
    pub(crate) timestamp_ns: u64,
    pub(crate) flags: EventFlags,
    pub(crate) stream_id: &'a [u8],
    pub(crate) name: &'a [u8],
    /// The event's encoded extensions, excluding the extension that holds `salt`.
    pub(crate) extensions: &'a [u8],
    /// The transaction's random salt, if this event stores it. A redaction replaces the salt with bytes that keep the
    /// frame checksum valid.
    pub(crate) salt: Option<Salt>,
    pub(crate) metadata: &'a [u8],
    pub(crate) payload: &'a [u8],
}

impl DecodedEvent<'_> {
    pub(crate) fn encoded_len(&self) -> u32 {
        let parts = [self.stream_id, self.name, self.extensions, self.metadata, self.payload];
        let len = parts.iter().fold(EVENT_HEADER_LEN, |sum, part| sum.saturating_add(part.len()));
        u32::try_from(len.saturating_add(self.salt.map_or(0, |_| SALT_LEN))).unwrap_or(u32::MAX)
    }
}

/// An iterator over the encoded events after a transaction's header.
#[derive(Debug, Clone)]
struct EventDecoder<'a> {
    rest: &'a [u8],
    next_position: u16,
    event_count: u16,
}

impl<'a> EventDecoder<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], EventError> {
        let Some((part, rest)) = self.rest.split_at_checked(len) else {
            let (position, available) = (self.next_position, self.rest.len());
            return Err(EventError::Short { position, needed: len, available });
        };
        self.rest = rest;
        Ok(part)
    }

    fn read_event(&mut self) -> Result<DecodedEvent<'a>, EventError> {
        let mut fields = self.take(EVENT_HEADER_LEN)?;
        let event_id = Uuid::from_u128(fields.get_u128());
        let (stream_version, timestamp_ns) = (fields.get_u64_le(), fields.get_u64_le());
        let (payload_len, metadata_len) = (fields.get_u32_le(), fields.get_u32_le());
        let extensions_len = usize::from(fields.get_u16_le());
        let stream_id_len = usize::from(fields.get_u8());
        let name_len = usize::from(fields.get_u8());
        let flags = EventFlags(fields.get_u16_le());
        if stream_id_len == 0 {
            return Err(EventError::StreamId { position: self.next_position });
        }
        // A length that overflows `usize` saturates, and then fails the bounds check.
        let metadata_len = usize::try_from(metadata_len).unwrap_or(usize::MAX);
        let payload_len = usize::try_from(payload_len).unwrap_or(usize::MAX);
        let mut event = DecodedEvent {
            position: self.next_position,
            event_id,
            stream_version,
            timestamp_ns,
            flags,
            stream_id: self.take(stream_id_len)?,
            name: self.take(name_len)?,
            extensions: self.take(extensions_len)?,
            salt: None,
            metadata: self.take(metadata_len)?,
            payload: self.take(payload_len)?,
        };
        if flags.contains(EventFlags::SALTED)
            && let Some((rest, salt)) = event.extensions.split_last_chunk()
            && let Some(others) = rest.strip_suffix(&SALT_HEADER)
        {
            (event.extensions, event.salt) = (others, Some(*salt));
        }
        self.next_position += 1;
        Ok(event)
    }
}

impl<'a> Iterator for EventDecoder<'a> {
    type Item = Result<DecodedEvent<'a>, EventError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.next_position < self.event_count {
            let event = self.read_event();
            if event.is_err() {
                (self.rest, self.event_count) = (&[], 0); // later events cannot be located
            }
            return Some(event);
        }
        let trailing = std::mem::take(&mut self.rest).len();
        (trailing > 0).then_some(Err(EventError::Trailing { trailing }))
    }
}

fn split_header<'a>(
    header: &FrameHeader,
    body: &'a [u8],
) -> Result<(Uuid, u64, EventDecoder<'a>), EventError> {
    match header.kind {
        FrameKind::Transaction => {}
        kind @ (FrameKind::NoOp | FrameKind::Membership | FrameKind::Control) => {
            return Err(EventError::Kind { kind });
        }
    }
    let Some((mut fields, rest)) = body.split_at_checked(TRANSACTION_HEADER_LEN) else {
        return Err(EventError::Header { available: body.len() });
    };
    let (partition_key, append_time_ns) = (Uuid::from_u128(fields.get_u128()), fields.get_u64_le());
    let events = EventDecoder { rest, next_position: 0, event_count: header.event_count };
    Ok((partition_key, append_time_ns, events))
}

/// Like [`decode_events`], but takes a header and a body, and also returns the append time.
///
/// # Errors
/// As [`decode_events`].
pub(crate) fn decode_timed_events<'a>(
    header: &FrameHeader,
    body: &'a [u8],
) -> Result<(Uuid, u64, impl Iterator<Item = Result<DecodedEvent<'a>, EventError>>), EventError> {
    split_header(header, body)
}

/// Checks that all events of a transaction can be decoded.
///
/// # Errors
/// As [`decode_events`], for the first invalid event.
pub(crate) fn check_events(header: &FrameHeader, body: &[u8]) -> Result<(), EventError> {
    let (.., mut events) = split_header(header, body)?;
    events.try_for_each(|event| event.map(drop))
}

/// Returns the partition key of `frame` and an iterator over its borrowed events, which ends after the first error.
///
/// # Errors
/// [`EventError`] if the frame is not a transaction. The iterator fails if an event extends beyond the body.
pub(crate) fn decode_events(
    frame: &Frame,
) -> Result<(Uuid, impl Iterator<Item = Result<DecodedEvent<'_>, EventError>>), EventError> {
    let (partition_key, _, events) = split_header(&frame.header, &frame.body)?;
    Ok((partition_key, events))
}

pub(crate) fn first_event_offset() -> u32 {
    u32::try_from(TRANSACTION_HEADER_LEN).expect("the header has 24 bytes")
}

/// Decodes event number `position`, which begins at offset `start` of `body`.
///
/// # Errors
/// As [`decode_events`], for this event.
pub(crate) fn event_at(
    body: &[u8],
    start: u32,
    position: u16,
) -> Result<DecodedEvent<'_>, EventError> {
    let rest = usize::try_from(start).ok().and_then(|start| body.get(start..)).unwrap_or_default();
    EventDecoder { rest, next_position: position, event_count: u16::MAX }.read_event()
}

/// Returns the stream id of each of the `event_count` events in `body`, which this process has just encoded.
///
/// # Panics
/// If the body is malformed.
pub(crate) fn stream_ids(body: &[u8], event_count: u16) -> impl Iterator<Item = &[u8]> {
    let rest = body.get(TRANSACTION_HEADER_LEN..).unwrap_or_default();
    let events = EventDecoder { rest, next_position: 0, event_count };
    events.map(|event| event.expect("the body was just encoded").stream_id)
}

/// Returns the append time of the transaction in `frame`, in nanoseconds since the Unix epoch on the leader's clock.
/// Returns `None` if the frame is not a transaction.
pub(crate) fn append_time_ns(frame: &Frame) -> Option<u64> {
    split_header(&frame.header, &frame.body).ok().map(|(_, append_time_ns, _)| append_time_ns)
}

/// Returns the append time from the body of a frame that is known to be a transaction.
pub(crate) fn append_time_of_body(body: &[u8]) -> Option<u64> {
    body.get(size_of::<Uuid>()..)?.try_get_u64_le().ok()
}

pub(crate) fn is_salted(body: &[u8]) -> bool {
    event_at(body, first_event_offset(), 0).is_ok_and(|first| first.salt.is_some())
}

/// A transaction in a verified frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TransactionView<'a> {
    /// The partition key shared by all events of the transaction.
    pub(crate) partition_key: Uuid,
    /// The append time on the leader's wall clock, in nanoseconds since the Unix epoch. It never decreases within a
    /// bucket.
    pub(crate) append_time_ns: u64,
    pub(crate) header: FrameHeader,
    body: &'a Bytes,
}

impl TransactionView<'_> {
    /// Returns the events in order, ending after the first error. Trailing bytes after the last event are an error too.
    pub(crate) fn events(&self) -> impl Iterator<Item = Result<EventView, EventError>> {
        let rest = self.body.get(TRANSACTION_HEADER_LEN..).unwrap_or_default();
        let events = EventDecoder { rest, next_position: 0, event_count: self.header.event_count };
        events.map(|event| event.map(|event| EventView::new(&event, self.body)))
    }
}

/// Decodes the transaction header in `frame`, and returns a view for reading its events.
///
/// # Errors
/// [`EventError`] if the frame is not a transaction.
pub(crate) fn decode_transaction(frame: &Frame) -> Result<TransactionView<'_>, EventError> {
    let (partition_key, append_time_ns, _) = split_header(&frame.header, &frame.body)?;
    Ok(TransactionView { partition_key, append_time_ns, header: frame.header, body: &frame.body })
}

/// A decoded event whose variable-length fields share the buffer of its frame's body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EventView {
    /// The event's position in its frame, starting at 0.
    pub(crate) position: u16,
    pub(crate) event_id: Uuid,
    pub(crate) stream_version: u64,
    /// The client's timestamp, or else the append time, in nanoseconds since the Unix epoch.
    pub(crate) timestamp_ns: u64,
    pub(crate) flags: EventFlags,
    pub(crate) stream_id: Bytes,
    pub(crate) name: Bytes,
    /// Extensions, still encoded.
    pub(crate) extensions: Bytes,
    pub(crate) metadata: Bytes,
    pub(crate) payload: Bytes,
}

impl EventView {
    fn new(event: &DecodedEvent<'_>, body: &Bytes) -> Self {
        Self {
            position: event.position,
            event_id: event.event_id,
            stream_version: event.stream_version,
            timestamp_ns: event.timestamp_ns,
            flags: event.flags,
            stream_id: body.slice_ref(event.stream_id),
            name: body.slice_ref(event.name),
            extensions: body.slice_ref(event.extensions),
            metadata: body.slice_ref(event.metadata),
            payload: body.slice_ref(event.payload),
        }
    }
}

/// The reason why the body of a verified frame is not a valid transaction. The frame's checksums match, so the body was
/// already invalid when it was written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EventError {
    #[error("frame holds a {kind:?} entry, expected a transaction")]
    Kind { kind: FrameKind },
    #[error("transaction header needs {TRANSACTION_HEADER_LEN} bytes, {available} available")]
    Header { available: usize },
    /// A field extends beyond the end of the body.
    #[error("event {position} needs {needed} more bytes, {available} available")]
    Short { position: u16, needed: usize, available: usize },
    #[error("stored event {position} of the frame is corrupt: its stream id is empty")]
    StreamId { position: u16 },
    #[error("{trailing} unexpected bytes after the last event")]
    Trailing { trailing: usize },
    /// The event's extensions are malformed or not understood, so it cannot be returned.
    #[error("event {position} has invalid extensions")]
    Extensions {
        position: u16,
        #[source]
        source: ExtensionError,
    },
}

#[cfg(test)]
mod tests;
