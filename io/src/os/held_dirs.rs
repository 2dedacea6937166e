//! Directory locks. A locked directory is not modified after another directory has replaced it at its path.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::errno::{disk_error, refused};
use super::poison::FileId;
use crate::{DiskError, DiskErrorKind, DiskOp};

/// A few at most: one for each open database.
#[derive(Debug, Default)]
pub(super) struct HeldDirs(Mutex<Vec<Arc<HeldDir>>>);

#[derive(Debug)]
struct HeldDir {
    path: PathBuf,
    id: FileId,
}

/// Ends the watch over a directory when dropped.
pub(super) struct DirHold {
    all: Arc<HeldDirs>,
    held: Arc<HeldDir>,
}

impl HeldDirs {
    /// Holds the directory at `path`, with a lock of its own: one on a file in it ends with the file.
    pub(super) fn hold(self: &Arc<Self>, path: &Path) -> Result<(File, DirHold), DiskError> {
        let failed = |cause: io::Error| disk_error(DiskOp::Lock, path, None, &cause);
        let opened = File::open(path).map_err(failed)?;
        let id = id_of(&opened.metadata().map_err(failed)?);
        let locked =
            rustix::io::retry_on_intr(|| flock(&opened, FlockOperation::NonBlockingLockExclusive));
        // Some file systems of networks lock no directories.
        if let Err(errno @ Errno::WOULDBLOCK) = locked {
            return Err(failed(errno.into()));
        }
        let held = Arc::new(HeldDir { path: path.to_owned(), id });
        self.all().push(held.clone());
        Ok((opened, DirHold { all: self.clone(), held }))
    }

    /// # Errors
    /// `ESTALE` if `path` lies in a held directory whose place another one has by now, or none. The same if that
    /// happened to a held one further down: somebody replaced what is in it.
    pub(super) fn check(&self, op: DiskOp, path: &Path) -> Result<(), DiskError> {
        let held: Vec<_> = {
            let all = self.all();
            let Some(root) = all.iter().find(|held| path.starts_with(&held.path)) else {
                return Ok(());
            };
            all.iter().filter(|held| held.path.starts_with(&root.path)).cloned().collect()
        };
        if held.iter().all(|held| held.is_there()) {
            Ok(())
        } else {
            Err(refused(op, path, DiskErrorKind::Other, Errno::STALE))
        }
    }

    fn all(&self) -> MutexGuard<'_, Vec<Arc<HeldDir>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HeldDir {
    fn is_there(&self) -> bool {
        match fs::metadata(&self.path) {
            Ok(metadata) => id_of(&metadata) == self.id,
            Err(error) => error.kind() != io::ErrorKind::NotFound, // else whoever asks meets the same error
        }
    }
}

impl Drop for DirHold {
    fn drop(&mut self) {
        self.all.all().retain(|held| !Arc::ptr_eq(held, &self.held));
    }
}

fn id_of(metadata: &fs::Metadata) -> FileId {
    (metadata.dev(), metadata.ino())
}
