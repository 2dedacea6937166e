//! The errors of backups and restores.

use std::path::PathBuf;

use sierradb_io::{DiskError, ObjectError};

use super::origin::LogPlace;
use super::point::{PointError, RestoreRange};
use crate::base::error::{OpenError, ReadError};

/// An error from a backup, check or restore. The backup keeps the snapshots that it had.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the error messages describe the fields")]
pub enum BackupError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The error of a remote [`Origin`](super::Origin), such as a server.
    #[error(transparent)]
    Origin(Box<dyn std::error::Error + Send + Sync>),
    #[error("could not take a consistent snapshot; retry")]
    NoSnapshot,
    // `sierradb backup` looks for this text in the server's reply, so it must stay the same across versions.
    #[error(
        "bucket {} has no valid entry {} at offset {} of segment {}: {cause}", place.bucket_id, place.index, place.offset, place.segment
    )]
    NoFrame { place: LogPlace, cause: String },
    #[error("{dir} is in use by another process", dir = dir.display())]
    InUse { dir: PathBuf },
    #[error("{dir} is not empty (it contains {name}); use an empty directory", dir = dir.display())]
    NotEmpty { dir: PathBuf, name: String },
    #[error("{dir} contains no completed backup; check the path, or run `sierradb backup` again if it was interrupted", dir = dir.display())]
    NoBackup { dir: PathBuf },
    #[error("the backup in {dir} is corrupt: {cause}", dir = dir.display())]
    Damaged { dir: PathBuf, cause: String },
    #[error("the backup in {dir} has format {format}, but this version reads only formats 1 and 2 in a directory, and formats 3 and 4 in S3; use the version and the kind of storage that it was written with", dir = dir.display())]
    Format { dir: PathBuf, format: String },
    #[error("{dir} is a backup of another database, or of this one before it was restored. If you have restored or recovered it, back up into a new directory. Otherwise keep this backup, and check that the server is the right one and that its disk is mounted", dir = dir.display())]
    OtherDatabase { dir: PathBuf },
    #[error(
        "the log of bucket {bucket_id} has diverged from the backup in {dir}: it was repaired or replaced with a copy; keep this backup, and back up into a new directory", dir = dir.display()
    )]
    Diverged { dir: PathBuf, bucket_id: u16 },
    #[error("the backup has no snapshot at or before the requested time")]
    TooEarly { first_ms: u64 },
    #[error("{cause}")]
    Point { cause: PointError, range: Option<RestoreRange> },
    #[error("a restore to a moment cannot also take a snapshot by its time, or skip corruption")]
    PointOptions,
    #[error("the source cannot close an append time, which a continuous backup needs")]
    NotClosed,
    #[error("failed to restore into {dir}: {cause}", dir = dir.display())]
    Unrestored { dir: PathBuf, cause: String },
    #[error("failed to write the compacted segment {path}: {cause}; check the disk, then retry", path = path.display())]
    Compaction { path: PathBuf, cause: String },
    #[error("a backup with --keep has removed this snapshot from {dir} during the restore; restore a newer snapshot", dir = dir.display())]
    Pruned { dir: PathBuf },
    #[error(transparent)]
    Objects(#[from] ObjectError),
    #[error("another backup run is writing to {dir}, so this one has stopped; the backup is unharmed. Run one backup at a time", dir = dir.display())]
    Superseded { dir: PathBuf },
    #[error("the server of {dir} ignores If-Match or If-None-Match, so two runs at once could corrupt the backup; use a server that supports conditional writes", dir = dir.display())]
    Unconditional { dir: PathBuf },
    #[error("cannot restore with {bucket_count} buckets: {cause}")]
    Split { bucket_count: u16, cause: String },
    #[error("the server of {dir} refuses a write although its If-Match or If-None-Match condition holds; use a server that supports conditional writes, and no proxy that caches replies or changes entity tags", dir = dir.display())]
    ConditionRefused { dir: PathBuf },
    #[error(
        "the new snapshot is complete, but {count} obsolete objects remain, which can hold erased or pruned content until a later run deletes them: {cause}"
    )]
    Undeleted { count: usize, cause: String },
}
