//! Converts stored events to the form that replies and pushes have.

use sierradb::{EventRecord, EventRef};
use sierradb_net::Encoder;
use sierradb_protocol::FieldList;
use sierradb_protocol::reply::EventFields;

/// Event times are kept in nanoseconds and shown in milliseconds.
pub(crate) const NANOS_PER_MILLI: u64 = 1_000_000;

/// Writes the map of an event, or its `row` of selected fields.
pub(crate) fn write_record(sink: &mut Encoder<'_>, event: &EventRecord, row: Option<FieldList>) {
    match (row, event.is_erased()) {
        (None, false) => fields(event).write_tagged(event.tags(), sink),
        (None, true) => fields(event).write_erased(sink),
        (Some(row), false) => fields(event).write_row(row, event.tags(), sink),
        (Some(row), true) => fields(event).write_erased_row(row, sink),
    }
}

/// Converts an event to its wire representation.
pub(crate) fn fields(event: &EventRecord) -> EventFields<'_> {
    EventFields {
        event_id: event.event_id,
        partition_key: event.partition_key,
        partition_id: event.partition_id,
        transaction_id: event.transaction_id,
        partition_sequence: event.partition_sequence,
        stream_version: event.stream_version,
        timestamp_ms: event.timestamp_ns / NANOS_PER_MILLI,
        stream_id: &event.stream_id,
        event_name: &event.event_name,
        metadata: &event.metadata,
        payload: &event.payload,
    }
}

/// Converts a borrowed event to its wire representation.
pub(crate) fn fields_in_place<'a>(event: &EventRef<'a>) -> EventFields<'a> {
    EventFields {
        event_id: event.event_id,
        partition_key: event.partition_key,
        partition_id: event.partition_id,
        transaction_id: event.transaction_id,
        partition_sequence: event.partition_sequence,
        stream_version: event.stream_version,
        timestamp_ms: event.timestamp_ns / NANOS_PER_MILLI,
        stream_id: event.stream_id,
        event_name: event.event_name,
        metadata: event.metadata,
        payload: event.payload,
    }
}
