//! What can go wrong, per operation, and what the caller can do about it.
#![deny(clippy::wildcard_enum_match_arm)]

use std::path::PathBuf;
use std::time::Duration;

use sierradb_io::DiskError;
use sierradb_protocol::{CurrentVersion, EventNameError, ExpectedVersion, StreamId};
use uuid::Uuid;

use crate::base::extension::ExtensionError;

/// A transaction that cannot be made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum InvalidTransaction {
    #[error("a transaction needs at least one event")]
    Empty,
    #[error("{count} events exceed the limit of 65535 per transaction")]
    TooManyEvents { count: usize },
    #[error("the event name is not valid")]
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
}

/// Why an append did not succeed. Only [`AppendError::OutcomeUnknown`] leaves open whether it was stored; all
/// others mean that nothing was written and nothing will be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum AppendError {
    #[error(
        "current stream version is {current} but expected {expected} for partition key {partition_key} and stream id {stream_id}"
    )]
    WrongVersion {
        current: CurrentVersion,
        expected: ExpectedVersion,
        partition_key: Uuid,
        stream_id: StreamId,
    },
    #[error("event id {event_id} is already used in partition {partition_id} by a different event")]
    Duplicate { event_id: Uuid, partition_id: u16 },
    #[error(
        "partition key must be the same for all events in a stream: expected {expected}, got {got}"
    )]
    KeyMismatch { stream_id: StreamId, expected: Uuid, got: Uuid },
    #[error(transparent)]
    Invalid(#[from] InvalidTransaction),
    #[error("transaction of {size_bytes} bytes exceeds the limit of {limit_bytes} bytes")]
    TooLarge { size_bytes: u64, limit_bytes: u64 },
    #[error("too many appends in flight for partition {partition_id}")]
    Busy { partition_id: u16 },
    #[error("the database is shutting down")]
    Closing,
    #[error(
        "disk is nearly full: {free_bytes} bytes free, {needed_bytes} needed; appends are refused"
    )]
    DiskFull { free_bytes: u64, needed_bytes: u64 },
    #[error(
        "files may not grow further: raise the limit of file sizes (ulimit -f) and restart; appends are refused"
    )]
    FileLimit,
    #[error("bucket {bucket_id} is read-only after a disk error: {cause}")]
    ReadOnly { bucket_id: u16, cause: String },
    #[error("failed to read the stored events needed to validate the append")]
    Read(#[source] ReadError),
    /// In a cluster: whether it was stored, a retry with the same event ids tells, wherever the bucket is led now.
    #[error("this node is not the leader of bucket {bucket_id}")]
    NotLeader { bucket_id: u16 },
    /// In a cluster: its leader was replaced, or had to get back from another node what it depends on. Appends that came
    /// after this one are stored, so it is not tried again.
    #[error("not stored: a later append to partition {partition_id} overtook this one; retry")]
    Outrun { partition_id: u16 },
    #[error("bucket {bucket_id} had no leader for {waited:?}; nothing was stored, retry later")]
    NoLeader { bucket_id: u16, waited: Duration },
    /// Stored or not, nobody knows yet; a retry with the same event ids tells.
    #[error(
        "the outcome of the append to bucket {bucket_id} is unknown after {waited:?}: {cause}; retry with the same event ids"
    )]
    OutcomeUnknown { bucket_id: u16, waited: Duration, cause: String },
}

impl AppendError {
    /// Whether the same append may succeed later without any change. A retry after
    /// [`AppendError::OutcomeUnknown`] is safe too, but only with given event ids, hence `false`.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Busy { .. }
            | Self::Closing
            | Self::DiskFull { .. }
            | Self::NotLeader { .. }
            | Self::Outrun { .. }
            | Self::NoLeader { .. } => true,
            Self::WrongVersion { .. }
            | Self::Duplicate { .. }
            | Self::KeyMismatch { .. }
            | Self::Invalid(_)
            | Self::TooLarge { .. }
            | Self::FileLimit
            | Self::ReadOnly { .. }
            | Self::Read(_)
            | Self::OutcomeUnknown { .. } => false,
        }
    }
}

/// Why a read did not succeed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum ReadError {
    #[error("{cause} in bucket {bucket_id} segment {segment} at offset {offset}")]
    Damaged { bucket_id: u16, segment: u64, offset: u64, cause: String },
    #[error("bucket {bucket_id} could not be read")]
    Disk {
        bucket_id: u16,
        #[source]
        source: DiskError,
    },
    #[error("bucket {bucket_id} has no leader to confirm which events are committed; retry later")]
    NoLeader { bucket_id: u16 },
    #[error("partition {partition_id} does not exist: this database has partitions 0 to {last}")]
    NoSuchPartition { partition_id: u16, last: u16 },
    #[error("the database was closed; no more events will be delivered")]
    Closed,
}

/// Why a directory was not opened. Nothing in it was changed, except where a torn end was cut before the error.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum OpenError {
    #[error("{rule}")]
    Options { rule: String },
    #[error("data directory {dir} is in use by another process", dir = dir.display())]
    Locked { dir: PathBuf },
    #[error(
        "{name} is {configured} but the data directory was created with {stored}; it cannot be changed"
    )]
    Fixed { name: &'static str, configured: u64, stored: u64 },
    #[error("data directory {dir} needs format {needs}, this version reads 1.x", dir = dir.display())]
    Format { dir: PathBuf, needs: String },
    #[error("manifest of {dir} is corrupt or missing: {cause}; rebuild it from the segment files with `sierradb repair {dir} --manifest --accept`", dir = dir.display())]
    Manifest { dir: PathBuf, cause: String },
    #[error(
        "data directory {dir} belongs to a cluster: bucket {bucket_id} has {voters} voters; it can only be opened by a node of that cluster", dir = dir.display()
    )]
    Clustered { dir: PathBuf, bucket_id: u16, voters: usize },
    #[error(
        "data directory {dir} holds replica {found} of bucket {bucket_id} with voters {voters:?}, which does not match this node's configuration; check `dir` and the cluster settings", dir = dir.display()
    )]
    OtherMembers { dir: PathBuf, bucket_id: u16, found: u64, voters: Vec<u64> },
    #[error(
        "failed to read back the rebuilt index of segment {segment} of bucket {bucket_id}; check the disk, then restart"
    )]
    Index { bucket_id: u16, segment: u64, source: Box<dyn std::error::Error + Send + Sync> },
    #[error(
        "a repair of bucket {bucket_id} was interrupted; finish it with `sierradb repair {dir} --bucket {bucket_id}`", dir = dir.display()
    )]
    Repairing { dir: PathBuf, bucket_id: u16 },
    #[error(
        "data directory {dir} is incomplete: the log of bucket {bucket_id} went up to {noted}, but {found}; restore {file} and all later files to {path}, or accept the loss of their events: `sierradb repair {dir} --bucket {bucket_id} --accept-tail-loss`", dir = dir.display(), path = path.display()
    )]
    Incomplete {
        dir: PathBuf,
        bucket_id: u16,
        path: PathBuf,
        noted: Box<str>,
        found: Box<str>,
        file: Box<str>,
    },
    #[error(
        "data directory {dir} has lost its manifest and all buckets, which held events; restore them, or remove {notes} to start with an empty database", dir = dir.display(), notes = notes.display()
    )]
    Emptied { dir: PathBuf, notes: PathBuf },
    #[error("a restore into {dir} was interrupted: run the same `sierradb restore` again", dir = dir.display())]
    Restoring { dir: PathBuf },
    #[error("{dir} is a backup, not a data directory; restore it with `sierradb restore {dir} <new directory>`", dir = dir.display())]
    Backup { dir: PathBuf },
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("startup was interrupted: a recovery task ended unexpectedly")]
    Interrupted,
}
