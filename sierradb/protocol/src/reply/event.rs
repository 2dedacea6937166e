//! Encodes and decodes an event in a reply. An event is either a map, with the keys and key order that [`EventField`]
//! defines, or a *row*: an array of the values selected with `FIELDS`.
//!
//! New map entries may be added only after the eleven entries that every event has. Readers ignore unknown entries.

use bytes::Bytes;
use uuid::Uuid;

use crate::field::{EventField, FieldList};
use crate::partition::PartitionId;
use crate::reply::fields::{Fields, ReplyError};
use crate::reply::tags::{TAGS_OVERHEAD, tags_len, with_tag_slice};
use crate::value::{Sink, Value};

/// A borrowed view of an event, for writing it to a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventFields<'a> {
    /// The id of the event.
    pub event_id: Uuid,
    /// The partition key of the event's stream.
    pub partition_key: Uuid,
    /// The partition that stores the event.
    pub partition_id: PartitionId,
    /// The id that all events of one append share.
    pub transaction_id: Uuid,
    /// Position in the partition, from 0.
    pub partition_sequence: u64,
    /// Position in the stream, from 0.
    pub stream_version: u64,
    /// The timestamp, in milliseconds since the Unix epoch.
    pub timestamp_ms: u64,
    /// The stream id, in UTF-8.
    pub stream_id: &'a [u8],
    /// The name (type) of the event, in UTF-8.
    pub event_name: &'a [u8],
    /// The application's metadata.
    pub metadata: &'a [u8],
    /// The application's payload.
    pub payload: &'a [u8],
}

/// An owned event, decoded from a reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// The id of the event.
    pub event_id: Uuid,
    /// The partition key of the event's stream.
    pub partition_key: Uuid,
    /// The partition that stores the event.
    pub partition_id: PartitionId,
    /// The id that all events of one append share.
    pub transaction_id: Uuid,
    /// Position in the partition, from 0.
    pub partition_sequence: u64,
    /// Position in the stream, from 0.
    pub stream_version: u64,
    /// The timestamp, in milliseconds since the Unix epoch.
    pub timestamp_ms: u64,
    /// The id of the event's stream.
    pub stream_id: Bytes,
    /// The name (type) of the event.
    pub event_name: Bytes,
    /// The application's metadata.
    pub metadata: Bytes,
    /// The application's payload.
    pub payload: Bytes,
}

/// The estimated size of an encoded event map, excluding the stream id, event name, metadata and payload. It is
/// slightly above the typical size in both RESP2 and RESP3.
const MAP_OVERHEAD: usize = 432;

/// The maximum RESP sizes of a UUID, an integer, and the framing of a bulk string.
const UUID_BYTES: usize = 39;
const INTEGER_MAX_BYTES: usize = 22;
pub(super) const BULK_OVERHEAD: usize = 15;

/// The maximum size of the RESP array header for an event that is written as an array of selected fields.
const ROW_OVERHEAD: usize = 5;

impl EventFields<'_> {
    /// Estimates the encoded size of the event in a reply.
    pub fn encoded_len(&self) -> usize {
        let fields = [self.stream_id, self.event_name, self.metadata, self.payload];
        fields.iter().fold(MAP_OVERHEAD, |sum, field| sum.saturating_add(field.len()))
    }

    /// Returns an upper bound for the event's encoded size when it is written as a row: an array of the values of
    /// `fields`.
    #[inline]
    pub fn row_len<'t>(
        &self,
        fields: FieldList,
        tags: impl IntoIterator<Item = &'t [u8]>,
    ) -> usize {
        let tags_len = if fields.contains(EventField::Tags) { tags_len(tags) } else { 0 };
        let len = |field: &EventField| match field {
            EventField::EventId | EventField::PartitionKey | EventField::TransactionId => {
                UUID_BYTES
            }
            EventField::PartitionId
            | EventField::PartitionSequence
            | EventField::StreamVersion
            | EventField::Timestamp => INTEGER_MAX_BYTES,
            EventField::StreamId => BULK_OVERHEAD + self.stream_id.len(),
            EventField::EventName => BULK_OVERHEAD + self.event_name.len(),
            EventField::Metadata => BULK_OVERHEAD + self.metadata.len(),
            EventField::Payload => BULK_OVERHEAD + self.payload.len(),
            EventField::Tags => tags_len.max(TAGS_OVERHEAD),
        };
        fields.as_slice().iter().map(len).fold(ROW_OVERHEAD, usize::saturating_add)
    }

    /// Writes the event as a map with no `tags` entry, without allocating.
    pub fn write_to<S: Sink + ?Sized>(&self, sink: &mut S) {
        sink.event_map(self, &[]);
    }

    /// Writes the event as a map, without allocating. The map has a `tags` entry only if `tags` is not empty.
    #[inline]
    pub fn write_tagged<'t, S: Sink + ?Sized>(
        &self,
        tags: impl IntoIterator<Item = &'t [u8]>,
        sink: &mut S,
    ) {
        with_tag_slice(tags, |tags| sink.event_map(self, tags));
    }

    /// Writes the values of `fields` as an array.
    #[inline]
    pub fn write_row<'t, S: Sink + ?Sized>(
        &self,
        fields: FieldList,
        tags: impl IntoIterator<Item = &'t [u8]>,
        sink: &mut S,
    ) {
        if fields.contains(EventField::Tags) {
            with_tag_slice(tags, |tags| sink.event_row(self, fields, tags));
        } else {
            sink.event_row(self, fields, &[]);
        }
    }

    /// Writes the value of one field. This is for implementations of [`Sink`].
    #[inline]
    pub fn write_field<S: Sink + ?Sized>(&self, field: EventField, tags: &[&[u8]], sink: &mut S) {
        match field {
            EventField::EventId => sink.uuid(self.event_id),
            EventField::PartitionKey => sink.uuid(self.partition_key),
            EventField::PartitionId => sink.integer(u64::from(self.partition_id.get())),
            EventField::TransactionId => sink.uuid(self.transaction_id),
            EventField::PartitionSequence => sink.integer(self.partition_sequence),
            EventField::StreamVersion => sink.integer(self.stream_version),
            EventField::Timestamp => sink.integer(self.timestamp_ms),
            EventField::StreamId => sink.bulk(self.stream_id),
            EventField::EventName => sink.bulk(self.event_name),
            EventField::Metadata => sink.bulk(self.metadata),
            EventField::Payload => sink.bulk(self.payload),
            EventField::Tags => {
                sink.array(tags.len());
                tags.iter().for_each(|tag| sink.bulk(tag));
            }
        }
    }
}

impl Event {
    /// Returns a borrowed view of the event.
    pub fn fields(&self) -> EventFields<'_> {
        EventFields {
            event_id: self.event_id,
            partition_key: self.partition_key,
            partition_id: self.partition_id,
            transaction_id: self.transaction_id,
            partition_sequence: self.partition_sequence,
            stream_version: self.stream_version,
            timestamp_ms: self.timestamp_ms,
            stream_id: &self.stream_id,
            event_name: &self.event_name,
            metadata: &self.metadata,
            payload: &self.payload,
        }
    }

    /// Decodes an event map.
    ///
    /// # Errors
    ///
    /// Fails if `value` is not a map, or if a field is missing or has the wrong type.
    pub fn read(value: &Value) -> Result<Self, ReplyError> {
        Self::from_fields(&Fields::of(value)?)
    }

    pub(super) fn from_fields(fields: &Fields<'_>) -> Result<Self, ReplyError> {
        Ok(Self {
            event_id: fields.get("event_id")?.uuid()?,
            partition_key: fields.get("partition_key")?.uuid()?,
            partition_id: PartitionId::new(fields.get("partition_id")?.number()?),
            transaction_id: fields.get("transaction_id")?.uuid()?,
            partition_sequence: fields.get("partition_sequence")?.number()?,
            stream_version: fields.get("stream_version")?.number()?,
            timestamp_ms: fields.get("timestamp")?.number()?,
            stream_id: fields.get("stream_id")?.bytes()?,
            event_name: fields.get("event_name")?.bytes()?,
            metadata: fields.get("metadata")?.bytes()?,
            payload: fields.get("payload")?.bytes()?,
        })
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::test_support::{any_bytes, any_uuid};
    use crate::reply::fields::to_resp2;

    pub(crate) fn any_event() -> impl Strategy<Value = Event> {
        let number = || 0..=u64::MAX >> 1;
        let ids = (any_uuid(), any_uuid(), any_uuid(), any::<u16>());
        let numbers = (number(), number(), number());
        let bytes = (any_bytes(), any_bytes(), any_bytes(), any_bytes());
        (ids, numbers, bytes).prop_map(|(ids, numbers, bytes)| Event {
            event_id: ids.0,
            partition_key: ids.1,
            partition_id: PartitionId::new(ids.3),
            transaction_id: ids.2,
            partition_sequence: numbers.0,
            stream_version: numbers.1,
            timestamp_ms: numbers.2,
            stream_id: bytes.0,
            event_name: bytes.1,
            metadata: bytes.2,
            payload: bytes.3,
        })
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn an_event_round_trips(event in any_event()) {
            let value = Value::collect(|sink| event.fields().write_to(sink));
            prop_assert_eq!(Event::read(&value), Ok(event.clone()));
            prop_assert_eq!(Event::read(&to_resp2(value)), Ok(event));
        }
    }

    #[test]
    fn event_map_keys_are_in_the_documented_order() {
        let event = Event {
            event_id: Uuid::nil(),
            partition_key: Uuid::nil(),
            partition_id: PartitionId::new(21),
            transaction_id: Uuid::nil(),
            partition_sequence: 1,
            stream_version: 2,
            timestamp_ms: 3,
            stream_id: "s".into(),
            event_name: "E".into(),
            metadata: Bytes::new(),
            payload: "p".into(),
        };
        let mut value = Value::collect(|sink| event.fields().write_to(sink));
        let keys: Vec<_> = Fields::of(&value).unwrap().keys().collect();
        let expected = [
            "event_id",
            "partition_key",
            "partition_id",
            "transaction_id",
            "partition_sequence",
            "stream_version",
            "timestamp",
            "stream_id",
            "event_name",
            "metadata",
            "payload",
        ];
        assert_eq!(keys, expected);
        let Value::Map(entries) = &mut value else { panic!("a map") };
        entries.push((Value::Simple("new".into()), Value::Null));
        assert_eq!(Event::read(&value).as_ref(), Ok(&event), "what is new is skipped");
        let Value::Map(entries) = &mut value else { panic!("a map") };
        entries.remove(0);
        assert_eq!(Event::read(&value), Err(ReplyError::Missing { name: "event_id" }));
    }
}
