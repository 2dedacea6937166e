//! Whether a bucket accepts appends, and if not, why.

use sierradb_io::{DiskError, DiskErrorKind, DiskOp};

use crate::base::error::AppendError;

/// Whether a bucket accepts appends. It returns to `Serving` only when a full disk has space again or corruption has
/// been repaired.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Health {
    /// The bucket accepts appends.
    Serving,
    /// The file system is nearly full. Until space is available, only internal log records that help to free space are
    /// written.
    Full { free_bytes: u64, needed_bytes: u64 },
    /// The process's file size limit was reached. The bucket is read-only, and the error names the limit to raise.
    FileLimit,
    /// Corruption was found, or a segment cannot be sealed. Appends are rejected until the process restarts or an
    /// operator accepts the loss. In-flight appends are finished or rejected.
    ReadOnly { cause: String },
    /// A write or sync failed. The bucket is read-only, and in-flight appends are not finished either, because no
    /// segment file is modified again.
    Poisoned { cause: String },
    /// The bucket is shutting down.
    Closing,
}

impl Health {
    /// Returns true if the bucket has neither failed nor begun to close, so that only free disk space decides whether
    /// it accepts appends.
    pub(crate) fn depends_on_space(&self) -> bool {
        matches!(self, Self::Serving | Self::Full { .. })
    }

    pub(crate) fn is_read_only(&self) -> bool {
        matches!(self, Self::FileLimit | Self::ReadOnly { .. } | Self::Poisoned { .. })
    }

    /// Whether a write or sync has failed, in which case all in-flight appends have been failed too.
    pub(crate) fn is_poisoned(&self) -> bool {
        matches!(self, Self::Poisoned { .. })
    }

    /// Returns a human-readable reason why the bucket rejects appends.
    pub(crate) fn cause(&self) -> String {
        match self {
            Self::ReadOnly { cause } | Self::Poisoned { cause } => cause.clone(),
            Self::FileLimit => "the file size limit was reached (ulimit -f)".to_owned(),
            Self::Serving | Self::Full { .. } | Self::Closing => "it was stopped".to_owned(),
        }
    }

    pub(crate) fn append_error(&self, bucket_id: u16) -> Option<AppendError> {
        match self {
            Self::Serving => None,
            Self::Full { free_bytes, needed_bytes } => {
                Some(AppendError::DiskFull { free_bytes: *free_bytes, needed_bytes: *needed_bytes })
            }
            Self::FileLimit => Some(AppendError::FileLimit),
            Self::ReadOnly { cause } | Self::Poisoned { cause } => {
                Some(AppendError::ReadOnly { bucket_id, cause: cause.clone() })
            }
            Self::Closing => Some(AppendError::Closing),
        }
    }
}

/// Returns true if this error on a segment file must stop the bucket's appends until the process restarts.
///
/// A failed sync always stops them, even if the cause is a full disk: the kernel has marked the pages clean, so the
/// next sync would falsely succeed. A failed write stops them too, unless the cause is a full disk, which leaves the
/// existing data unchanged.
pub(crate) fn is_fatal(error: &DiskError) -> bool {
    match error.op {
        _ if error.lacks_handles() => false, // the operation never started
        _ if error.is_stale() => true,       // a restart would not find further writes
        DiskOp::Sync | DiskOp::SyncDir | DiskOp::SetLen => true,
        DiskOp::Write | DiskOp::Allocate | DiskOp::Zero => error.kind != DiskErrorKind::NoSpace,
        DiskOp::Open
        | DiskOp::List
        | DiskOp::CreateDir
        | DiskOp::Rename
        | DiskOp::Remove
        | DiskOp::Space
        | DiskOp::Lock
        | DiskOp::Read
        | DiskOp::Len => false,
    }
}
