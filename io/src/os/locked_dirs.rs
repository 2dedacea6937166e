//! Directory locks. If a locked directory is moved or replaced, operations on paths below it fail, so that they cannot
//! modify the wrong directory. A replacement can also fall between that check and the operation, so modifications name
//! their path relative to the open directory.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{CWD, FlockOperation, flock};
use rustix::io::Errno;

use super::errno::{disk_error, rejection_error};
use super::poison::FileId;
use crate::{DiskError, DiskErrorKind, DiskOp};

/// The locked directories. There are only a few: one per open database.
#[derive(Debug, Default)]
pub(super) struct LockedDirs(Mutex<Vec<Arc<LockedDir>>>);

#[derive(Debug)]
struct LockedDir {
    path: PathBuf,
    id: FileId,
    opened: File,
}

/// A path for the `*at` system calls. Below a locked directory, it refers to that directory wherever it is moved.
pub(super) struct AnchoredPath<'a> {
    anchor: Option<Arc<LockedDir>>,
    pub(super) rest: &'a Path,
}

impl AnchoredPath<'_> {
    pub(super) fn dir(&self) -> BorrowedFd<'_> {
        self.anchor.as_ref().map_or(CWD, |anchor| anchor.opened.as_fd())
    }
}

/// A guard that removes its directory from `LockedDirs` on drop.
pub(super) struct LockedDirGuard {
    all: Arc<LockedDirs>,
    held: Arc<LockedDir>,
}

impl LockedDirs {
    /// Locks the directory at `path` itself, because a lock file inside it could be deleted.
    pub(super) fn lock_dir(
        self: &Arc<Self>,
        path: &Path,
    ) -> Result<(File, LockedDirGuard), DiskError> {
        let failed = |cause: io::Error| disk_error(DiskOp::Lock, path, None, &cause);
        let opened = File::open(path).map_err(failed)?;
        let id = file_id(&opened.metadata().map_err(failed)?);
        let locked =
            rustix::io::retry_on_intr(|| flock(&opened, FlockOperation::NonBlockingLockExclusive));
        // Fail only if the lock is already held. Other errors are ignored, because some network file systems cannot
        // lock directories.
        if let Err(errno @ Errno::WOULDBLOCK) = locked {
            return Err(failed(errno.into()));
        }
        let held = Arc::new(LockedDir {
            path: path.to_owned(),
            id,
            opened: opened.try_clone().map_err(failed)?,
        });
        self.dirs().push(held.clone());
        Ok((opened, LockedDirGuard { all: self.clone(), held }))
    }

    /// Checks that the locked directory that contains `path`, if any, is still in place.
    ///
    /// # Errors
    /// Fails with `ESTALE` if that directory, or a locked directory below it, was moved, removed or replaced.
    pub(super) fn check_in_place(&self, op: DiskOp, path: &Path) -> Result<(), DiskError> {
        let held: Vec<_> = {
            let all = self.dirs();
            let Some(root) = all.iter().find(|held| path.starts_with(&held.path)) else {
                return Ok(());
            };
            all.iter().filter(|held| held.path.starts_with(&root.path)).cloned().collect()
        };
        if held.iter().all(|held| held.is_in_place()) {
            Ok(())
        } else {
            Err(rejection_error(op, path, DiskErrorKind::Other, Errno::STALE))
        }
    }

    /// Makes `path` relative to the innermost locked directory above it, if there is one.
    pub(super) fn anchor<'a>(&self, path: &'a Path) -> AnchoredPath<'a> {
        let all = self.dirs();
        let above = all.iter().filter_map(|held| Some((held, path.strip_prefix(&held.path).ok()?)));
        let innermost = above
            .filter(|(_, rest)| !rest.is_empty())
            .min_by_key(|(_, rest)| rest.as_os_str().len());
        match innermost {
            Some((held, rest)) => AnchoredPath { anchor: Some(Arc::clone(held)), rest },
            None => AnchoredPath { anchor: None, rest: path },
        }
    }

    fn dirs(&self) -> MutexGuard<'_, Vec<Arc<LockedDir>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LockedDir {
    fn is_in_place(&self) -> bool {
        match fs::metadata(&self.path) {
            Ok(metadata) => file_id(&metadata) == self.id,
            Err(error) => error.kind() != io::ErrorKind::NotFound, // the caller's operation reports other errors
        }
    }
}

impl Drop for LockedDirGuard {
    fn drop(&mut self) {
        self.all.dirs().retain(|held| !Arc::ptr_eq(held, &self.held));
    }
}

fn file_id(metadata: &fs::Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}
