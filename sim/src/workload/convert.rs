//! Converts between the simulator's own event and append types and those of the embedded store's API.

use bytes::Bytes;
use sierradb::internal::{EventDraft, IdOrigin};
use sierradb::{
    AppendError, AppendResult, CurrentVersion, Direction, EventName, EventRecord, ExpectedVersion,
    PartitionId, ReadRange, StreamId, Transaction,
};
use uuid::Uuid;

use crate::history::{
    AppendAck, AppendFailure, SeenEvent, Submission, SubmittedEvent, VersionCheck,
};
use crate::violation::{CheckResult, Violation};

pub(super) fn ascending_events(events: &[EventRecord], is_backward: bool) -> Vec<SeenEvent> {
    let mut events: Vec<SeenEvent> = events.iter().map(to_seen_event).collect();
    if is_backward {
        events.reverse();
    }
    events
}

pub(super) fn read_range(start: u64, count: usize, is_backward: bool) -> ReadRange {
    let direction = if is_backward { Direction::Backward } else { Direction::Forward };
    ReadRange { direction, ..ReadRange::from(start, count) }
}

pub(super) fn stream_id(name: &str) -> CheckResult<StreamId> {
    StreamId::new(name).map_err(|error| Violation::new("workload", "stream-id", error.to_string()))
}

pub(super) fn to_transaction(submission: &Submission) -> CheckResult<Transaction> {
    let drafts = submission.events.iter().map(to_event_draft).collect::<Result<Vec<_>, _>>()?;
    let key = Uuid::from_u128(submission.partition_key);
    Transaction::from_drafts(key, PartitionId(submission.partition), drafts)
        .map_err(|error| Violation::new("workload", "transaction", error.to_string()))
}

pub(super) fn to_event_draft(draft: &SubmittedEvent) -> CheckResult<EventDraft> {
    let event_name = EventName::new(draft.name.as_str())
        .map_err(|error| Violation::new("workload", "event-name", error.to_string()))?;
    Ok(EventDraft {
        event_id: Uuid::from_u128(draft.id),
        id_origin: IdOrigin::Given,
        stream_id: stream_id(&draft.stream)?,
        expected: match draft.expected {
            VersionCheck::Any => ExpectedVersion::Any,
            VersionCheck::Exists => ExpectedVersion::Exists,
            VersionCheck::Empty => ExpectedVersion::Empty,
            VersionCheck::Exact(version) => ExpectedVersion::Exact(version),
        },
        event_name,
        timestamp_ns: draft.timestamp_ns,
        payload: draft.payload.clone(),
        metadata: draft.metadata.clone(),
        extensions: Bytes::new(),
    })
}

pub(super) fn to_ack(result: &AppendResult) -> AppendAck {
    AppendAck {
        sequences: result.first_partition_sequence..result.last_partition_sequence + 1,
        events: result
            .events
            .iter()
            .map(|event| (event.event_id.as_u128(), event.stream_version, event.timestamp_ns))
            .collect(),
        is_duplicate: result.duplicate,
    }
}

pub(super) fn to_failure(error: &AppendError) -> AppendFailure {
    match error {
        AppendError::WrongVersion { current, stream_id, .. } => AppendFailure::WrongVersion {
            stream: stream_id.as_str().to_owned(),
            next: match current {
                CurrentVersion::Empty => 0,
                CurrentVersion::Current(last) => last + 1,
            },
        },
        AppendError::Duplicate { .. } => AppendFailure::Duplicate,
        AppendError::KeyMismatch { .. } => AppendFailure::KeyMismatch,
        AppendError::TooLarge { .. } => AppendFailure::TooLarge,
        AppendError::Busy { .. } | AppendError::SlowConditions { .. } | AppendError::Closing => {
            AppendFailure::Busy
        }
        AppendError::DiskFull { .. } | AppendError::FileLimit | AppendError::ReadOnly { .. } => {
            AppendFailure::Unavailable
        }
        AppendError::Read(_) => AppendFailure::Unreadable,
        // This also covers future error variants, and invalid transactions, which the workload never generates.
        _ => AppendFailure::Unknown,
    }
}

pub(crate) fn to_seen_event(record: &EventRecord) -> SeenEvent {
    SeenEvent {
        id: record.event_id.as_u128(),
        partition: record.partition_id.get(),
        sequence: record.partition_sequence,
        version: record.stream_version,
        partition_key: record.partition_key.as_u128(),
        transaction_id: Some(record.transaction_id.as_u128()),
        timestamp_ns: record.timestamp_ns,
        stream: record.stream_id.clone(),
        name: record.event_name.clone(),
        metadata: record.metadata.clone(),
        payload: record.payload.clone(),
        is_erased: record.is_erased(),
        tags: record.tags().map(Bytes::copy_from_slice).collect(),
    }
}
