//! The errors of building a transaction, appending, reading and opening a database.
#![deny(clippy::wildcard_enum_match_arm)]

use std::path::{Path, PathBuf};
use std::time::Duration;

use sierradb_io::DiskError;
use sierradb_protocol::tenant::Tenant;
use sierradb_protocol::{
    CurrentVersion, EventNameError, ExpectedVersion, FilterError, StreamId, Syntax, quote_word,
};
use uuid::Uuid;

use crate::base::extension::ExtensionError;
use crate::base::transaction::{KeyOrigin, Transaction};

/// The reason why a transaction is invalid. Nothing was written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the error messages describe the fields")]
pub enum InvalidTransaction {
    #[error("a transaction needs at least one event")]
    Empty,
    #[error("{count} events exceed the limit of 65535 per transaction")]
    TooManyEvents { count: usize },
    #[error("the event name is not valid: it must be 1 to 255 bytes of UTF-8")]
    EventName {
        #[source]
        source: EventNameError,
    },
    #[error("timestamp {timestamp_ns} ns is after the year 2262")]
    Timestamp { timestamp_ns: u64 },
    #[error("{field} of {len} bytes is too large to encode")]
    FieldTooLarge { field: &'static str, len: usize },
    #[error("event id {event_id} appears twice in this transaction")]
    RepeatedId { event_id: Uuid },
    #[error("partition key {partition_key} and selector {selector} hash to different partitions")]
    SelectorMismatch { partition_key: Uuid, selector: Uuid },
    #[error("partition key {partition_key} belongs to partition {expected}, not to {found}")]
    WrongPartition { partition_key: Uuid, expected: u16, found: u16 },
    #[error("event {event} does not exist: the transaction has {count} events")]
    NoSuchEvent { event: usize, count: usize },
    #[error("event {event} has an {what}, which this version does not support; use event ids")]
    Reserved { event: usize, what: &'static str },
    #[error("the extension of event {event} is not valid")]
    Extension {
        event: usize,
        #[source]
        source: ExtensionError,
    },
    #[error(transparent)]
    Condition(#[from] FilterError),
}

/// The error of a failed append.
///
/// After [`AppendError::OutcomeUnknown`] the transaction may or may not be stored. Every other variant means that this
/// attempt stored nothing and never will.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the error messages describe the fields")]
pub enum AppendError {
    /// A stream is not at the expected version. Read it again before deciding whether to retry.
    #[error(
        "current stream version is {current} but expected {expected} for partition key {partition_key} and stream id {stream_id}"
    )]
    WrongVersion {
        current: CurrentVersion,
        expected: ExpectedVersion,
        partition_key: Uuid,
        stream_id: StreamId,
    },
    /// An event matches a [`Condition::Absent`](crate::Condition::Absent). Read again before deciding whether to retry.
    #[error(
        "event {sequence} of partition {partition_id} has {matched}: expected none from {from} on"
    )]
    ConditionFailed { partition_id: u16, sequence: u64, matched: String, from: u64 },
    /// A condition's start sequence is past the end of its partition, so that sequence cannot have come from a read of
    /// this database.
    #[error("sequence {from} is beyond the end of partition {partition_id}")]
    BeyondEnd { partition_id: u16, from: u64 },
    /// An event id is already used by a different transaction. An exact retry succeeds instead.
    #[error("event id {event_id} is already used in partition {partition_id} by a different event")]
    Duplicate { event_id: Uuid, partition_id: u16 },
    /// The append's partition key differs from the key of the stream's first event, or is not that of the stream's tenant.
    #[error(
        "partition key must be the same for all events in a stream: expected {expected}, got {got}"
    )]
    KeyMismatch { stream_id: StreamId, expected: Uuid, got: Uuid },
    /// A transaction without a key of its own is for a stream with another key than its default. The database and the
    /// server then append it with that key, so applications never see this error.
    #[error("stream {stream_id} has the partition key {expected}")]
    Misplaced { stream_id: StreamId, expected: Uuid, transaction: Box<Transaction> },
    /// An operator has closed the tenant of the transaction's streams.
    #[error("tenant {tenant} is closed for writes")]
    TenantClosed { tenant: Tenant },
    /// The transaction is invalid.
    #[error(transparent)]
    Invalid(#[from] InvalidTransaction),
    /// The transaction exceeds the size limit.
    #[error("transaction of {size_bytes} bytes exceeds the limit of {limit_bytes} bytes")]
    TooLarge { size_bytes: u64, limit_bytes: u64 },
    /// The bucket is overloaded. Retry after a pause.
    #[error("too many appends in flight for partition {partition_id}")]
    Busy { partition_id: u16 },
    /// The log search that checks the conditions of this append, or of an append queued before it, exceeded the append
    /// timeout. A retry helps only if the disk was temporarily slow. Otherwise give each condition a tag or a later
    /// start sequence.
    #[error(
        "the conditions of an append took too long to search partition {partition_id}; give each a tag or a recent start"
    )]
    SlowConditions { partition_id: u16 },
    /// The database is closing or closed.
    #[error("the database is shutting down")]
    Closing,
    /// Free disk space is below the minimum. Appends resume by themselves once space is freed.
    #[error(
        "disk is nearly full: {free_bytes} bytes free, {needed_bytes} needed; appends are refused"
    )]
    DiskFull { free_bytes: u64, needed_bytes: u64 },
    /// A segment file would exceed the process's file size limit.
    #[error(
        "file size limit reached: appends are refused; raise the limit (ulimit -f) and restart"
    )]
    FileLimit,
    /// A disk error or corruption has stopped appends to the bucket. Fix the cause, then reopen the database.
    #[error("bucket {bucket_id} is read-only after a disk error: {cause}")]
    ReadOnly { bucket_id: u16, cause: String },
    /// The stored events needed to check versions or event ids could not be read.
    #[error("failed to read the stored events needed to validate the append")]
    Read(#[source] ReadError),
    /// In a cluster, this node does not lead the bucket. Retry on the leader with the same event ids, which also
    /// reveals whether an earlier attempt was stored.
    #[error("this node is not the leader of bucket {bucket_id}")]
    NotLeader { bucket_id: u16 },
    /// In a cluster, the append was delayed by a leader change or a repair, and later appends to its partition were
    /// stored first. It is not retried automatically, because that would reorder them.
    #[error("not stored: a later append to partition {partition_id} overtook this one; retry")]
    Outrun { partition_id: u16 },
    /// In a cluster, no leader was found before the timeout.
    #[error("bucket {bucket_id} had no leader for {waited:?}; nothing was stored, retry later")]
    NoLeader { bucket_id: u16, waited: Duration },
    /// The transaction may or may not be stored. A retry with the same event ids stores it at most once.
    #[error(
        "the outcome of the append to bucket {bucket_id} is unknown after {waited:?}: {cause}; retry with the same event ids"
    )]
    OutcomeUnknown { bucket_id: u16, waited: Duration, cause: String },
}

impl AppendError {
    /// Returns the error for a transaction whose stream `stream_id` has the key `expected` instead of the transaction's.
    pub fn other_key(transaction: &Transaction, stream_id: StreamId, expected: Uuid) -> Self {
        match transaction.key_origin() {
            KeyOrigin::Implied => {
                let mut transaction = Box::new(transaction.clone());
                transaction.unshare_buffers();
                Self::Misplaced { stream_id, expected, transaction }
            }
            KeyOrigin::Given | KeyOrigin::Copied => {
                Self::KeyMismatch { stream_id, expected, got: transaction.partition_key() }
            }
        }
    }

    /// Returns whether the same append may succeed if it is retried unchanged.
    ///
    /// Returns `false` for [`AppendError::OutcomeUnknown`], because that retry is safe only if it reuses the event ids.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Busy { .. }
            | Self::SlowConditions { .. }
            | Self::Closing
            | Self::DiskFull { .. }
            | Self::NotLeader { .. }
            | Self::Outrun { .. }
            | Self::NoLeader { .. } => true,
            Self::WrongVersion { .. }
            | Self::ConditionFailed { .. }
            | Self::BeyondEnd { .. }
            | Self::Duplicate { .. }
            | Self::KeyMismatch { .. }
            | Self::Misplaced { .. }
            | Self::TenantClosed { .. }
            | Self::Invalid(_)
            | Self::TooLarge { .. }
            | Self::FileLimit
            | Self::ReadOnly { .. }
            | Self::Read(_)
            | Self::OutcomeUnknown { .. } => false,
        }
    }
}

/// The error of a failed read or subscription.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the error messages describe the fields")]
pub enum ReadError {
    /// Stored data is corrupt or missing. Restore a backup or run `sierradb repair`. A cluster repairs it from another
    /// replica. `segment` is 0 if the location is unknown.
    #[error("{cause} in bucket {bucket_id}{}", describe_location(*.segment, *.offset))]
    Damaged { bucket_id: u16, segment: u64, offset: u64, cause: String },
    /// The disk failed a read.
    #[error("bucket {bucket_id} could not be read")]
    Disk {
        bucket_id: u16,
        #[source]
        source: DiskError,
    },
    /// In a cluster, no leader could be reached. Retry later.
    #[error("bucket {bucket_id} has no leader to confirm which events are committed; retry later")]
    NoLeader { bucket_id: u16 },
    /// The partition id is out of range.
    #[error("partition {partition_id} does not exist: this database has partitions 0 to {last}")]
    NoSuchPartition { partition_id: u16, last: u16 },
    /// A server has trimmed the beginning of the stream, so its remaining events would give a wrong state.
    #[error(
        "stream {stream_id} is trimmed before version {first_version}; undo the trim with a server, or get the remaining events with `read_stream`"
    )]
    Trimmed { stream_id: StreamId, first_version: u64 },
    /// A [`Follower`](crate::Follower) has reached events that a server has trimmed. It can continue after them.
    #[error(
        "{count} events to follow in partition {partition_id} are trimmed; call `next` again to continue without them"
    )]
    PassedTrimmed { partition_id: u16, count: u64 },
    /// An older release has created several streams with the id, so a call without a key cannot choose. `key` is that of one
    /// of them.
    #[error(
        "stream id {stream_id} names several streams, one with the key {key}; choose one with `read_stream` and `append_events`"
    )]
    AmbiguousId { stream_id: StreamId, key: Uuid },
    /// The database was closed.
    #[error("the database was closed; no more events will be delivered")]
    Closed,
    /// A read in append-time order cannot determine the final order of the newest events, because some appends to this
    /// bucket have neither committed nor failed yet.
    #[error(
        "the order is not final, because appends to bucket {bucket_id} have no outcome: {cause}"
    )]
    Unsettled { bucket_id: u16, cause: String },
}

/// The reason why a data directory could not be opened.
///
/// No stored event was changed. Recovery may already have truncated a torn write or rebuilt an index.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the error messages describe the fields")]
pub enum OpenError {
    /// The options are invalid.
    #[error("{rule}")]
    Options { rule: String },
    /// The directory is already open.
    #[error("data directory {dir} is in use by another process", dir = dir.display())]
    Locked { dir: PathBuf },
    /// The partition or bucket count differs from the one that the directory was created with.
    #[error(
        "{name} is {configured} but the data directory was created with {stored}; it cannot be changed"
    )]
    Fixed { name: &'static str, configured: u64, stored: u64 },
    /// The directory has a format that this version cannot read.
    #[error("data directory {dir} needs format {needs}, this version reads 1.x", dir = dir.display())]
    Format { dir: PathBuf, needs: String },
    /// The manifest is corrupt, or missing although the directory holds events.
    #[error("manifest of {dir} is corrupt or missing: {cause}; rebuild it from the segment files with `sierradb repair {word} --manifest --accept`", word = shell_word(dir), dir = dir.display())]
    Manifest { dir: PathBuf, cause: String },
    /// The directory belongs to a cluster node and cannot be opened as a single-node database.
    #[error(
        "data directory {dir} belongs to a cluster: bucket {bucket_id} has {voters} voters; it can only be opened by a node of that cluster", dir = dir.display()
    )]
    Clustered { dir: PathBuf, bucket_id: u16, voters: usize },
    /// The directory belongs to another node or another cluster layout.
    #[error(
        "data directory {dir} holds replica {found} of bucket {bucket_id} with voters {voters:?}, which does not match this node's configuration; check `dir` and the cluster settings", dir = dir.display()
    )]
    OtherMembers { dir: PathBuf, bucket_id: u16, found: u64, voters: Vec<u64> },
    /// An index file was rebuilt but cannot be read back.
    #[error(
        "failed to read back the rebuilt index of segment {segment} of bucket {bucket_id}; check the disk, then restart"
    )]
    Index { bucket_id: u16, segment: u64, source: Box<dyn std::error::Error + Send + Sync> },
    /// A repair was interrupted and must be run again.
    #[error(
        "a repair of bucket {bucket_id} was interrupted; finish it with `sierradb repair {word} --bucket {bucket_id}`", word = shell_word(dir)
    )]
    Repairing { dir: PathBuf, bucket_id: u16 },
    /// Segment files that held events are missing.
    #[error(
        "data directory {dir} is incomplete: the log of bucket {bucket_id} went up to {noted}, but {found}; restore {file} and all later files to {path}, or accept the loss of their events: `sierradb repair {word} --bucket {bucket_id} --accept-tail-loss`", word = shell_word(dir), dir = dir.display(), path = path.display()
    )]
    Incomplete {
        dir: PathBuf,
        bucket_id: u16,
        path: PathBuf,
        noted: Box<str>,
        found: Box<str>,
        file: Box<str>,
    },
    /// The manifest and all buckets are missing from a directory that held events.
    #[error(
        "data directory {dir} has lost its manifest and all buckets, which held events; restore them, or remove {notes} to start with an empty database", dir = dir.display(), notes = notes.display()
    )]
    Emptied { dir: PathBuf, notes: PathBuf },
    /// A restore into the directory was interrupted and must be run again.
    #[error("a restore into {dir} was interrupted: run the same `sierradb restore` again", dir = dir.display())]
    Restoring { dir: PathBuf },
    /// The directory is a backup, which must be restored before use.
    #[error("{dir} is a backup, not a data directory; restore it with `sierradb restore {word} <new directory>`", word = shell_word(dir), dir = dir.display())]
    Backup { dir: PathBuf },
    /// A disk operation failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A startup task was stopped before it completed, for example because the database was closing.
    #[error("startup was interrupted: a recovery task ended unexpectedly")]
    Interrupted,
}

fn describe_location(segment: u64, offset: u64) -> String {
    if segment == 0 { String::new() } else { format!(" segment {segment} at offset {offset}") }
}

fn shell_word(path: &Path) -> String {
    quote_word(path.as_os_str().as_encoded_bytes(), Syntax::Shell)
}
