//! The events that `load_stream` returns.

use bytes::Bytes;
use sierradb_protocol::reply::{EventRow, ReplyError};
use sierradb_protocol::{EventField, FieldList};

/// The fields of an event that an application needs to rebuild the state of an aggregate.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LoadedEvent {
    /// The position of the event in its stream, from 0.
    pub stream_version: u64,
    /// The name of the event.
    pub event_name: Bytes,
    /// The payload of the event.
    pub payload: Bytes,
    /// Whether the event is erased. Its payload is then empty.
    pub is_erased: bool,
}

impl LoadedEvent {
    /// The fields to request from the server.
    pub(crate) const FIELDS: FieldList = FieldList::new(EventField::StreamVersion)
        .with(EventField::EventName)
        .with(EventField::Payload);

    pub(crate) fn from_row(row: EventRow) -> Result<Self, ReplyError> {
        let missing = |field: EventField| ReplyError::Missing { name: field.name() };
        Ok(Self {
            stream_version: row.stream_version.ok_or_else(|| missing(EventField::StreamVersion))?,
            event_name: row.event_name.ok_or_else(|| missing(EventField::EventName))?,
            is_erased: row.payload.is_none(),
            payload: row.payload.unwrap_or_default(),
        })
    }
}
