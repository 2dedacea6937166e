//! Why a repair was not made.
#![deny(clippy::wildcard_enum_match_arm)]

use std::path::{Path, PathBuf};

use sierradb_io::{DirLock, DiskError, DiskErrorKind, Io};

use crate::base::error::{OpenError, ReadError};
use crate::directory::data_dir::{self, BUCKETS_NAME};

/// Why a repair was not made. The directory is as it was, unless the disk failed half-way; then the same repair can
/// be asked for again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum RepairError {
    #[error("{dir} holds no database", dir = dir.display())]
    NoDatabase { dir: PathBuf },
    #[error("there is no bucket {bucket_id}: this database has buckets 0 to {last}")]
    NoSuchBucket { bucket_id: u16, last: u16 },
    #[error("the log of bucket {bucket_id} is readable to its end: nothing to accept")]
    LogSound { bucket_id: u16 },
    #[error("the manifest is readable: nothing to rebuild")]
    ManifestSound,
    #[error("no segment header can be read: what the manifest held is not known")]
    NoHeaders,
    #[error("segment headers disagree about {what}: {first} and {second}")]
    Disagree { what: &'static str, first: u64, second: u64 },
    #[error("bucket {missing} is missing between others")]
    MissingBucket { missing: u16 },
    #[error(
        "frame {index} holds version {first_version} of a stream, but too few events were lost before it: what is readable cannot be kept, see --accept-tail-loss"
    )]
    Contradiction { index: u64, first_version: u64 },
    #[error("{path} is damaged: it says which segments an interrupted repair was replacing", path = path.display())]
    Interrupted { path: PathBuf },
    #[error("the directory has changed since it was looked at: look again")]
    Changed,
    #[error(
        "segment {segment} of bucket {bucket_id} has no index, though later ones have: start the server once, which builds it, and repair then"
    )]
    Unindexed { bucket_id: u16, segment: u64 },
    #[error("an index cannot be read")]
    Read(#[from] ReadError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

/// Takes the lock of a directory that has a database.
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
