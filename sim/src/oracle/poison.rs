//! P12: after a write or sync of a file fails, the file is neither written nor synced again, and no append that depends
//! on the file is acknowledged, until the process restarts.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::violation::{CheckResult, require};

/// The files that have had a failed write or sync during one boot.
#[derive(Debug, Default)]
pub struct PoisonedFiles {
    files: BTreeSet<PathBuf>,
}

impl PoisonedFiles {
    /// Records that a write or sync of `path` failed.
    pub fn insert(&mut self, path: &Path) {
        self.files.insert(path.to_owned());
    }

    /// Records that `path` no longer exists, so a new file may use the name.
    pub fn remove(&mut self, path: &Path) {
        self.files.remove(path);
    }

    /// Checks that the store may write or sync `path`.
    ///
    /// # Errors
    /// Fails if an earlier write or sync of the file failed.
    pub fn check_writable(&self, path: &Path, op: &str) -> CheckResult {
        require(!self.files.contains(path), "poison", "touched-again", || {
            format!("{op} of {} after a write or sync of it failed", path.display())
        })
    }

    /// Returns whether a write or sync of one of the segments of `bucket` has failed.
    pub fn has_segment_of(&self, bucket: u16) -> bool {
        let dir = format!("{bucket:05}");
        self.files.iter().any(|path| {
            path.extension().is_some_and(|ext| ext == "seg")
                && path.parent().and_then(Path::file_name).is_some_and(|name| *name == *dir)
        })
    }
}

/// Checks that `bucket` was allowed to store a new append.
///
/// # Errors
/// Fails if a write or sync of one of the bucket's segments had already failed when the append began (`was_poisoned`).
pub fn check_append_allowed(bucket: u16, was_poisoned: bool) -> CheckResult {
    require(!was_poisoned, "poison", "acknowledged", || {
        format!("bucket {bucket} stored an append that began after its segment had failed")
    })
}
