//! Builds transactions for tests in which only the event ids, the key and the size matter.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::ops::Range;

use sierradb::{ExpectedVersion, NewEvent, StreamId, Transaction};
use uuid::Uuid;

/// Returns a transaction for partition key `key` with one event in the stream named `stream`. Its payload has
/// `payload_len` bytes.
pub(crate) fn one_event(key: Uuid, event_id: u64, payload_len: usize) -> Transaction {
    events(key, event_id..event_id + 1, payload_len)
}

/// Like `one_event`, but with one event for each id.
pub(crate) fn events(key: Uuid, event_ids: Range<u64>, payload_len: usize) -> Transaction {
    let event = |event_id| new_event(u128::from(event_id), "stream", vec![7; payload_len]);
    Transaction::new(key, key, event_ids.map(event)).unwrap()
}

/// Returns an event without metadata that expects any version of its stream.
pub(crate) fn new_event(event_id: u128, stream: &str, payload: Vec<u8>) -> NewEvent {
    NewEvent {
        event_id: Uuid::from_u128(event_id),
        stream_id: StreamId::new(stream).unwrap(),
        stream_version: ExpectedVersion::Any,
        event_name: "Happened".into(),
        timestamp: 1,
        payload,
        metadata: vec![],
    }
}
