//! Idempotent appends: a retried transaction gets its original result instead of being stored twice.
//!
//! A transaction is identified by its event ids, in order. When one of them is already stored or in flight, the new
//! transaction is compared with the entry that holds the id. If they match, the original result is returned with
//! `duplicate` set. Otherwise the append is rejected.
//!
//! Invariants:
//! - The comparison covers the partition key, the number of events, and each event's id, stream, name, payload,
//!   metadata and extensions. Expected versions are not compared.
//! - A transaction with an erased or permanently trimmed event matches nothing. Its content is unknown, so a retry
//!   cannot be told from a new write, which must not get a receipt.
//! - A timestamp is compared only if the retry supplies one. The original must then have supplied the same one.

use sierradb_protocol::PartitionId;
use smallvec::SmallVec;

use crate::base::event::{AppendResult, AppendedEvent};
use crate::base::transaction::{EventDraft, Transaction};
use crate::segment::event_codec::{EventError, EventFlags, decode_events};
use crate::segment::frame::{Frame, FrameHeader, LogEntry};

/// The result of comparing a transaction with a stored one that shares an event id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RetryMatch {
    /// The transaction is a retry. Holds the original result.
    Same(AppendResult),
    Different,
}

/// Compares `transaction` with the stored `frame`.
///
/// # Errors
/// [`EventError`] if the frame cannot be decoded.
pub(crate) fn compare_stored(
    transaction: &Transaction,
    frame: &Frame,
) -> Result<RetryMatch, EventError> {
    let (partition_key, stored) = decode_events(frame)?;
    let has_as_many = usize::from(frame.header.event_count) == transaction.events.len();
    if partition_key != transaction.partition_key || !has_as_many {
        return Ok(RetryMatch::Different);
    }
    let mut events = SmallVec::with_capacity(transaction.events.len());
    for (event, draft) in stored.zip(&transaction.events) {
        let event = event?;
        let stored_time =
            (!event.flags.contains(EventFlags::TIMESTAMP_ASSIGNED)).then_some(event.timestamp_ns);
        let has_same_content = event.payload == draft.payload
            && event.metadata == draft.metadata
            && event.extensions == draft.extensions;
        let same = event.event_id == draft.event_id
            && event.stream_id == draft.stream_id.as_bytes()
            && event.name == draft.event_name.as_bytes()
            && !event.flags.contains(EventFlags::REDACTED)
            && has_same_content
            && is_same_timestamp(draft, stored_time);
        if !same {
            return Ok(RetryMatch::Different);
        }
        events.push(AppendedEvent {
            event_id: event.event_id,
            stream_version: event.stream_version,
            timestamp_ns: event.timestamp_ns,
        });
    }
    let first = frame.header.first_sequence;
    Ok(RetryMatch::Same(AppendResult {
        partition_key,
        partition_id: PartitionId::new(frame.header.partition),
        first_partition_sequence: first,
        last_partition_sequence: first + u64::from(frame.header.event_count) - 1,
        events,
        duplicate: true,
    }))
}

/// Compares `transaction` with entry `index`, which is in flight.
///
/// # Errors
/// As [`compare_stored`].
pub(crate) fn compare_in_flight(
    transaction: &Transaction,
    entry: &LogEntry,
    index: u64,
) -> Result<RetryMatch, EventError> {
    let header = FrameHeader {
        header_crc: 0,
        body_crc: entry.body_crc,
        body_len: entry.body_len(),
        prev_crc: 0,
        partition: entry.fields.partition,
        event_count: entry.fields.event_count,
        first_sequence: entry.fields.first_sequence,
        commit_hint: entry.fields.commit_hint,
        index,
        term: 1,
        mask: 0,
        kind: entry.fields.kind,
    };
    compare_stored(transaction, &Frame { header, offset: 0, body: entry.body.clone() })
}

/// Whether a retry's timestamp matches. An omitted timestamp always does. A supplied one must equal the timestamp that
/// the original append supplied.
fn is_same_timestamp(draft: &EventDraft, stored: Option<u64>) -> bool {
    draft.timestamp_ns.is_none() || draft.timestamp_ns == stored
}
