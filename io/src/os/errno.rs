//! Maps OS error numbers to [`DiskErrorKind`], keeping the number.

use std::io;
use std::path::Path;

use rustix::io::Errno;

use crate::{DiskError, DiskErrorKind, DiskOp};

pub(super) fn disk_error(
    op: DiskOp,
    path: &Path,
    offset: Option<u64>,
    cause: &io::Error,
) -> DiskError {
    let errno = cause.raw_os_error();
    let kind =
        errno.map_or(DiskErrorKind::Other, |number| classify(op, Errno::from_raw_os_error(number)));
    DiskError { op, path: path.to_owned(), offset, kind, errno }
}

pub(super) fn rejection_error(
    op: DiskOp,
    path: &Path,
    kind: DiskErrorKind,
    errno: Errno,
) -> DiskError {
    DiskError { op, path: path.to_owned(), offset: None, kind, errno: Some(errno.raw_os_error()) }
}

fn classify(op: DiskOp, errno: Errno) -> DiskErrorKind {
    match errno {
        Errno::NOENT => DiskErrorKind::NotFound,
        Errno::EXIST => DiskErrorKind::Exists,
        // Treat `EFBIG` like a full disk, because the stored data is intact.
        Errno::NOSPC | Errno::DQUOT | Errno::FBIG => DiskErrorKind::NoSpace,
        Errno::ROFS | Errno::ACCESS | Errno::PERM => DiskErrorKind::ReadOnly,
        Errno::WOULDBLOCK if op == DiskOp::Lock => DiskErrorKind::Locked,
        _ if is_device_failure(errno) => DiskErrorKind::Io,
        _ => DiskErrorKind::Other,
    }
}

/// Returns whether `errno` reports a failure of the storage medium or of the connection to it.
fn is_device_failure(errno: Errno) -> bool {
    #[cfg(target_os = "linux")]
    if matches!(errno, Errno::UCLEAN | Errno::REMOTEIO | Errno::NODATA | Errno::NOLINK) {
        return true; // corrupt metadata; target failure; medium error; lost path
    }
    matches!(
        errno,
        Errno::IO | Errno::NXIO | Errno::NODEV | Errno::BADMSG | Errno::ILSEQ | Errno::TIMEDOUT
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(op: DiskOp, errno: Errno) -> DiskErrorKind {
        let error = disk_error(op, Path::new("/x"), Some(7), &io::Error::from(errno));
        assert_eq!(error.errno, Some(errno.raw_os_error()), "the number is kept");
        assert_eq!(error.offset, Some(7));
        error.kind
    }

    #[test]
    fn full_disk_quota_and_size_limit_errnos_map_to_no_space() {
        for errno in [Errno::NOSPC, Errno::DQUOT, Errno::FBIG] {
            assert_eq!(kind(DiskOp::Write, errno), DiskErrorKind::NoSpace, "{errno}");
        }
    }

    #[test]
    fn device_errnos_map_to_io_and_unknown_errnos_to_other() {
        for errno in [Errno::IO, Errno::NXIO, Errno::UCLEAN, Errno::NODATA] {
            assert_eq!(kind(DiskOp::Read, errno), DiskErrorKind::Io, "{errno}");
        }
        assert_eq!(kind(DiskOp::Read, Errno::ISDIR), DiskErrorKind::Other);
        assert_eq!(kind(DiskOp::Read, Errno::WOULDBLOCK), DiskErrorKind::Other);
        assert_eq!(kind(DiskOp::Lock, Errno::WOULDBLOCK), DiskErrorKind::Locked);
    }
}
