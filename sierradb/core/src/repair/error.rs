//! The error type of offline repairs, and the function that locks the data directory for a repair.
#![deny(clippy::wildcard_enum_match_arm)]

use std::path::{Path, PathBuf};

use sierradb_io::{DirLock, DiskError, DiskErrorKind, Io};

use crate::base::error::{OpenError, ReadError};
use crate::directory::data_dir::{self, BUCKETS_NAME};

/// The reason why a repair failed. The directory is unchanged, unless the disk failed partway through. In that case the
/// same repair can be retried.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the error messages describe the fields")]
pub enum RepairError {
    #[error("{dir} contains no database; check the path", dir = dir.display())]
    NoDatabase { dir: PathBuf },
    #[error("there is no bucket {bucket_id}: this database has buckets 0 to {last}")]
    NoSuchBucket { bucket_id: u16, last: u16 },
    #[error("the log of bucket {bucket_id} is readable to its end; nothing to repair")]
    LogSound { bucket_id: u16 },
    #[error("the manifest is intact; nothing to rebuild")]
    ManifestSound,
    #[error("cannot rebuild the manifest: no segment header is readable; restore from a backup")]
    NoHeaders,
    #[error(
        "cannot rebuild the manifest: segment headers disagree about {what} ({first} and {second}); check for misplaced segment files"
    )]
    Disagree { what: &'static str, first: u64, second: u64 },
    #[error(
        "cannot rebuild the manifest: the directory of bucket {missing} is missing; put it back"
    )]
    MissingBucket { missing: u16 },
    #[error(
        "cannot keep the events after the corruption: frame {index} has stream version {first_version}, but too few events were lost to explain the gap; see --accept-tail-loss"
    )]
    Contradiction { index: u64, first_version: u64 },
    #[error("cannot finish the interrupted repair: {path}, which lists the segments to replace, is corrupt; restore from a backup", path = path.display())]
    Interrupted { path: PathBuf },
    #[error("cannot finish the repair: {path} is no longer readable; check the disk, and run the repair again. If that fails too, restore from a backup", path = path.display())]
    Unreadable { path: PathBuf },
    #[error("nothing was repaired: the data changed after it was inspected; run the repair again")]
    Changed,
    #[error(
        "segment {segment} of bucket {bucket_id} has no index file; start the server once to rebuild it, then stop the server and run the repair again"
    )]
    Unindexed { bucket_id: u16, segment: u64 },
    #[error("failed to read an index: {0}")]
    Read(#[from] ReadError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Locks the data directory `dir`. Fails if it contains no database, or if another process has locked it.
pub(super) async fn lock(io: &Io, dir: &Path) -> Result<DirLock, RepairError> {
    let buckets = io.disk().list(&dir.join(BUCKETS_NAME)).await;
    if buckets.is_err_and(|error| error.kind == DiskErrorKind::NotFound) {
        return Err(RepairError::NoDatabase { dir: dir.to_owned() });
    }
    data_dir::lock(io, dir).await.map_err(|error| {
        if error.kind == DiskErrorKind::Locked {
            RepairError::Open(OpenError::Locked { dir: dir.to_owned() })
        } else {
            RepairError::Disk(error)
        }
    })
}
