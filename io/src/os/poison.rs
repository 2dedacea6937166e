//! Tracks files whose write or sync failed, and refuses further writes to them until the process ends.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A file's device and inode, so that poisoning applies to all of its handles and names.
pub(super) type FileId = (u64, u64);

#[derive(Debug, Default)]
pub(super) struct PoisonSet {
    /// The length of `files`. It lets `contains` skip the mutex while no file is poisoned.
    count: AtomicUsize,
    files: Mutex<BTreeSet<FileId>>,
}

impl PoisonSet {
    pub(super) fn contains(&self, id: FileId) -> bool {
        self.count.load(Ordering::Acquire) > 0 && self.files().contains(&id)
    }

    pub(super) fn insert(&self, id: FileId) {
        let mut files = self.files();
        files.insert(id);
        self.count.store(files.len(), Ordering::Release);
    }

    /// Removes an inode from the poisoned set. Called when a newly created file reuses the inode.
    pub(super) fn remove(&self, id: FileId) {
        if self.contains(id) {
            let mut files = self.files();
            files.remove(&id);
            self.count.store(files.len(), Ordering::Release);
        }
    }

    fn files(&self) -> MutexGuard<'_, BTreeSet<FileId>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forget_removes_only_the_given_inode_from_the_poisoned_set() {
        let set = PoisonSet::default();
        assert!(!set.contains((1, 2)));
        set.insert((1, 2));
        set.insert((1, 3));
        assert!(set.contains((1, 2)) && set.contains((1, 3)) && !set.contains((2, 2)));
        set.remove((1, 2));
        assert!(!set.contains((1, 2)) && set.contains((1, 3)));
    }
}
