//! Parses and encodes the events of append commands, with options such as `PAYLOAD` and `EVENT_ID`.

use bytes::Bytes;
use uuid::Uuid;

use crate::args::{Args, parse_number, set_once};
use crate::command::words::Words;
use crate::keyword::PackedKeyword;
use crate::limits::{EVENT_OVERHEAD_BYTES, TIMESTAMP_MAX_MS};
use crate::parse_error::ParseError;
use crate::quote::Quoted;
use crate::stream_id::{EventName, StreamId};
use crate::version::ExpectedVersion;

/// An event to append, as the client sent it.
///
/// Its bytes are slices of the request. An event may not round-trip if its stream id is an option keyword or its name
/// is an upper-case keyword, because the parsers reject those where they are ambiguous.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppendEvent {
    /// The stream to append to.
    pub stream_id: StreamId,
    /// The name (type) of the event.
    pub event_name: EventName,
    /// The event id. Without one, the server generates it, and the request cannot be retried safely.
    pub event_id: Option<Uuid>,
    /// The version that the stream must have before this event is appended, after applying the earlier events of the
    /// same request.
    pub expected_version: ExpectedVersion,
    /// Milliseconds since the Unix epoch, at most 9223372036854. The default is the server's time.
    pub timestamp_ms: Option<u64>,
    /// The payload, which is empty by default.
    pub payload: Bytes,
    /// The metadata, which is empty by default.
    pub metadata: Bytes,
}

impl AppendEvent {
    /// Creates an event with all options at their defaults.
    pub fn new(stream_id: StreamId, event_name: EventName) -> Self {
        Self {
            stream_id,
            event_name,
            event_id: None,
            expected_version: ExpectedVersion::Any,
            timestamp_ms: None,
            payload: Bytes::new(),
            metadata: Bytes::new(),
        }
    }

    /// Returns whether the event brings its own id and timestamp, as the copy of an event from another database does.
    pub fn is_copy(&self) -> bool {
        self.event_id.is_some() && self.timestamp_ms.is_some()
    }

    /// Returns the number of bytes that the event counts towards the transaction size limit.
    pub fn size_bytes(&self) -> usize {
        let names = self.stream_id.as_bytes().len() + self.event_name.as_bytes().len();
        names + self.payload.len() + self.metadata.len() + EVENT_OVERHEAD_BYTES
    }

    pub(super) fn encode(&self, words: &mut Words, partition_key: Option<Uuid>) {
        words.bytes(self.stream_id.to_bytes());
        words.bytes(self.event_name.to_bytes());
        words.option("EVENT_ID", self.event_id);
        words.option("PARTITION_KEY", partition_key);
        let expected = Some(self.expected_version).filter(|e| *e != ExpectedVersion::Any);
        words.option("EXPECTED_VERSION", expected);
        words.option("TIMESTAMP", self.timestamp_ms);
        words.option_bytes("PAYLOAD", Some(&self.payload).filter(|bytes| !bytes.is_empty()));
        words.option_bytes("METADATA", Some(&self.metadata).filter(|bytes| !bytes.is_empty()));
    }
}

/// An option keyword of `EAPPEND`.
pub(super) enum Keyword {
    PartitionKey,
    OfEvent(EventOption),
}

pub(super) enum EventOption {
    EventId,
    ExpectedVersion,
    Timestamp,
    Payload,
    Metadata,
}

const PARTITION_KEY: PackedKeyword = PackedKeyword::new("PARTITION_KEY");

const EVENT_ID: PackedKeyword = PackedKeyword::new("EVENT_ID");

const EXPECTED_VERSION: PackedKeyword = PackedKeyword::new("EXPECTED_VERSION");

const TIMESTAMP: PackedKeyword = PackedKeyword::new("TIMESTAMP");

const PAYLOAD: PackedKeyword = PackedKeyword::new("PAYLOAD");

const METADATA: PackedKeyword = PackedKeyword::new("METADATA");

#[derive(Debug, Default)]
pub(super) struct EventOptions {
    event_id: Option<Uuid>,
    expected_version: Option<ExpectedVersion>,
    timestamp_ms: Option<u64>,
    payload: Option<Bytes>,
    metadata: Option<Bytes>,
}

impl EventOptions {
    pub(super) fn parse_option(
        &mut self,
        option: EventOption,
        args: &mut Args<'_>,
    ) -> Result<(), ParseError> {
        match option {
            EventOption::EventId => {
                let id = args.uuid("EVENT_ID", "event id")?;
                set_once(&mut self.event_id, "EVENT_ID", id)
            }
            EventOption::ExpectedVersion => {
                let read = ExpectedVersion::from_word;
                let fault = |word| ParseError::InvalidExpectedVersion { word };
                let expected = args.read("EXPECTED_VERSION", read, fault)?;
                set_once(&mut self.expected_version, "EXPECTED_VERSION", expected)
            }
            EventOption::Timestamp => {
                let read = |word: &[u8]| parse_number(word).filter(|ms| *ms <= TIMESTAMP_MAX_MS);
                let fault = |word| ParseError::InvalidTimestamp { word };
                let timestamp_ms = args.read("TIMESTAMP", read, fault)?;
                set_once(&mut self.timestamp_ms, "TIMESTAMP", timestamp_ms)
            }
            EventOption::Payload => {
                set_once(&mut self.payload, "PAYLOAD", args.value("PAYLOAD")?.to_bytes())
            }
            EventOption::Metadata => {
                set_once(&mut self.metadata, "METADATA", args.value("METADATA")?.to_bytes())
            }
        }
    }

    pub(super) fn into_event(self, stream_id: StreamId, event_name: EventName) -> AppendEvent {
        AppendEvent {
            stream_id,
            event_name,
            event_id: self.event_id,
            expected_version: self.expected_version.unwrap_or_default(),
            timestamp_ms: self.timestamp_ms,
            payload: self.payload.unwrap_or_default(),
            metadata: self.metadata.unwrap_or_default(),
        }
    }
}

impl Keyword {
    /// Parses `word` as a keyword, ignoring case.
    pub(super) fn parse(word: &[u8]) -> Option<Self> {
        Some(match word {
            _ if PAYLOAD.matches(word) => Self::OfEvent(EventOption::Payload),
            _ if METADATA.matches(word) => Self::OfEvent(EventOption::Metadata),
            _ if EVENT_ID.matches(word) => Self::OfEvent(EventOption::EventId),
            _ if EXPECTED_VERSION.matches(word) => Self::OfEvent(EventOption::ExpectedVersion),
            _ if TIMESTAMP.matches(word) => Self::OfEvent(EventOption::Timestamp),
            _ if PARTITION_KEY.matches(word) => Self::PartitionKey,
            _ => return None,
        })
    }
}

/// Rejects an option keyword where a stream id is expected.
pub(super) fn refuse_keyword(word: &[u8]) -> Result<(), ParseError> {
    match Keyword::parse(word) {
        Some(Keyword::PartitionKey) => Err(ParseError::PartitionKeyOfEvent),
        Some(Keyword::OfEvent(_)) => Err(ParseError::KeywordAsStreamId { word: Quoted::new(word) }),
        None => Ok(()),
    }
}

/// Parses the event name. An upper-case option keyword in its place is reported as a missing name.
pub(super) fn parse_event_name(
    args: &mut Args<'_>,
    stream_id: &StreamId,
) -> Result<EventName, ParseError> {
    // Check for lower-case letters first. Nearly every event name has one, so this usually avoids the keyword lookup.
    let is_keyword =
        |word: &[u8]| !word.iter().any(u8::is_ascii_lowercase) && Keyword::parse(word).is_some();
    if args.peek().is_none_or(|word| is_keyword(&word)) {
        let stream = Quoted::new(stream_id.as_bytes());
        return Err(ParseError::MissingEventName { stream });
    }
    args.event_name()
}

#[cfg(test)]
mod tests;
