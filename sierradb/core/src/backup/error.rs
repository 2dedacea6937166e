//! Why a backup was not made, or not restored.

use std::path::PathBuf;

use sierradb_io::DiskError;

use super::origin::LogPlace;
use crate::base::error::{OpenError, ReadError};

/// What went wrong. The backup keeps the snapshots that it had.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum BackupError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Of an [`Origin`](super::Origin) that is reached from outside.
    #[error(transparent)]
    Origin(Box<dyn std::error::Error + Send + Sync>),
    #[error("could not take a consistent snapshot; retry")]
    NoMoment,
    #[error(
        "bucket {} has no valid entry {} at offset {} of segment {}: {cause}", place.bucket_id, place.index, place.offset, place.segment
    )]
    NoFrame { place: LogPlace, cause: String },
    #[error("{dir} is in use by another process", dir = dir.display())]
    InUse { dir: PathBuf },
    #[error("{dir} holds {name}: take an empty directory", dir = dir.display())]
    NotEmpty { dir: PathBuf, name: String },
    #[error("{dir} holds no finished backup", dir = dir.display())]
    NoBackup { dir: PathBuf },
    #[error("the backup in {dir} is corrupt: {cause}", dir = dir.display())]
    Damaged { dir: PathBuf, cause: String },
    #[error("the backup in {dir} has format {format}, this version reads 1", dir = dir.display())]
    Format { dir: PathBuf, format: String },
    #[error(
        "{dir} is the backup of another database, or of this one before it was restored: take a new directory", dir = dir.display()
    )]
    OtherDatabase { dir: PathBuf },
    #[error(
        "bucket {bucket_id} does not continue what {dir} has of it: it was repaired, or put back from a copy. Keep this backup, and take a new directory", dir = dir.display()
    )]
    Diverged { dir: PathBuf, bucket_id: u16 },
    #[error("the backup has no snapshot that early")]
    TooEarly { first_ms: u64 },
    #[error("failed to restore into {dir}: {cause}", dir = dir.display())]
    Unrestored { dir: PathBuf, cause: String },
}
