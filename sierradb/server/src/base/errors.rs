//! Converts store errors to [`Refusal`], which defines the code and message of each error reply.

use sierradb::internal::Feature;
use sierradb::limits::MAX_EVENTS_PER_TRANSACTION;
use sierradb::{AppendError, InvalidTransaction, ReadError};
use sierradb_cluster::EnableError;
use sierradb_protocol::{PartitionId, Quoted, Refusal};

pub(crate) fn append_refusal(error: AppendError) -> Refusal {
    match error {
        AppendError::WrongVersion { current, expected, partition_key, stream_id } => {
            Refusal::WrongVersion { current, expected, partition_key, stream_id }
        }
        AppendError::ConditionFailed { partition_id, sequence, matched, from } => {
            let partition = PartitionId::new(partition_id);
            Refusal::ConditionFailed { partition, sequence, matched, from }
        }
        AppendError::BeyondEnd { partition_id, from } => {
            Refusal::BeyondEnd { partition: PartitionId::new(partition_id), from }
        }
        AppendError::Duplicate { event_id, partition_id } => {
            let partition = PartitionId::new(partition_id);
            Refusal::DuplicateEvent { event_id, partition, first: None }
        }
        AppendError::KeyMismatch { expected, got, .. } => {
            Refusal::OtherPartitionKey { expected, got }
        }
        AppendError::TenantClosed { tenant } => Refusal::TenantClosed { tenant },
        AppendError::Invalid(invalid) => transaction_refusal(invalid),
        AppendError::TooLarge { size_bytes, limit_bytes } => {
            Refusal::TransactionTooLarge { size_bytes, limit_bytes }
        }
        AppendError::Busy { partition_id } => {
            Refusal::TooManyAppends { partition: PartitionId::new(partition_id) }
        }
        AppendError::SlowConditions { partition_id } => {
            Refusal::SlowConditions { partition: PartitionId::new(partition_id) }
        }
        AppendError::Closing => Refusal::ShuttingDown,
        AppendError::DiskFull { free_bytes, needed_bytes } => {
            Refusal::DiskNearlyFull { free_bytes, needed_bytes }
        }
        AppendError::FileLimit => Refusal::FileLimit,
        AppendError::ReadOnly { bucket_id, cause } => {
            Refusal::BucketReadOnly { bucket: bucket_id, cause }
        }
        AppendError::Read(read) => read_refusal(read),
        AppendError::OutcomeUnknown { .. } => Refusal::OutcomeUnknown,
        AppendError::Outrun { partition_id } => {
            Refusal::Outrun { partition: PartitionId::new(partition_id) }
        }
        AppendError::NoLeader { .. } | AppendError::NotLeader { .. } => {
            Refusal::PartitionUnavailable
        }
        other => internal(&other.to_string()),
    }
}

pub(crate) fn transaction_refusal(error: InvalidTransaction) -> Refusal {
    match error {
        InvalidTransaction::RepeatedId { event_id } => Refusal::RepeatedEvent { event_id },
        InvalidTransaction::TooManyEvents { count } => {
            Refusal::TooManyEvents { count, limit: MAX_EVENTS_PER_TRANSACTION }
        }
        InvalidTransaction::EventName { source } => Refusal::Invalid { rule: source.to_string() },
        other => Refusal::Invalid { rule: other.to_string() },
    }
}

pub(crate) fn read_refusal(error: ReadError) -> Refusal {
    match error {
        ReadError::NoSuchPartition { .. } | ReadError::Closed => {
            Refusal::Invalid { rule: error.to_string() }
        }
        ReadError::Disk { ref source, .. } => Refusal::Read { cause: format!("{error}: {source}") },
        ReadError::NoLeader { .. } => Refusal::PartitionUnavailable,
        ReadError::Unsettled { bucket_id, cause } => {
            Refusal::OrderUnsettled { bucket: bucket_id, cause }
        }
        ReadError::AmbiguousId { stream_id, key } => {
            Refusal::AmbiguousId { stream_id: Quoted::new(stream_id.as_bytes()), key }
        }
        ReadError::Damaged { .. } => Refusal::Read { cause: error.to_string() },
        other => internal(&other.to_string()),
    }
}

pub(crate) fn enable_refusal(feature: Feature, error: EnableError) -> Refusal {
    let feature = feature.name();
    match error {
        EnableError::Unconfirmed(node) => Refusal::FeatureUnconfirmed { feature, node },
        EnableError::Unsupported(node) => Refusal::FeatureUnsupported { feature, node },
        EnableError::TooManyPartitions => Refusal::FeatureNeedsPartitions { feature },
        EnableError::Unavailable => Refusal::PartitionUnavailable,
    }
}

/// Logs an unexpected error as a bug, and returns a reply with an id that identifies the log line.
pub(crate) fn internal(text: &str) -> Refusal {
    // The id is the FNV-1a hash of the error text, so the same error has the same id on every server.
    let hash = text.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    let id = format!("{hash:016x}");
    tracing::error!(target: "sierradb", "internal error {id}: {text}; this is a bug, please report it with a debug bundle");
    Refusal::Internal { id }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn an_append_that_stored_nothing_is_never_reported_as_an_unknown_outcome() {
        let (event_id, partition) = (uuid::Uuid::from_u128(7), PartitionId::new(3));
        let cases = [
            (AppendError::Busy { partition_id: 3 }, Refusal::TooManyAppends { partition }),
            (
                AppendError::SlowConditions { partition_id: 3 },
                Refusal::SlowConditions { partition },
            ),
            (AppendError::Closing, Refusal::ShuttingDown),
            (AppendError::FileLimit, Refusal::FileLimit),
            (AppendError::NotLeader { bucket_id: 1 }, Refusal::PartitionUnavailable),
            (
                AppendError::NoLeader { bucket_id: 1, waited: Duration::ZERO },
                Refusal::PartitionUnavailable,
            ),
            (
                AppendError::Read(ReadError::NoLeader { bucket_id: 1 }),
                Refusal::PartitionUnavailable,
            ),
            (
                AppendError::Duplicate { event_id, partition_id: 3 },
                Refusal::DuplicateEvent { event_id, partition, first: None },
            ),
            (
                AppendError::Invalid(InvalidTransaction::TooManyEvents { count: 70_000 }),
                Refusal::TooManyEvents { count: 70_000, limit: MAX_EVENTS_PER_TRANSACTION },
            ),
        ];
        for (error, expected) in cases {
            assert_eq!(append_refusal(error), expected);
        }
    }

    #[test]
    fn an_internal_error_has_an_id_that_depends_only_on_its_text() {
        assert_eq!(internal("a"), Refusal::Internal { id: "af63dc4c8601ec8c".to_owned() });
        assert_ne!(internal("a"), internal("b"));
    }
}
