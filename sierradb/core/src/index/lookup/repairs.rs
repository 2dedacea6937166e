//! The queue of corrupt index files: readers request a rebuild and wait, and the maintenance task performs it.
//!
//! An index is derived entirely from its segment, so a corrupt page loses no data. The file is rebuilt from the
//! verified frames, and the failed read is retried. If the frames are corrupt too, the rebuild fails and the reader
//! gets the error.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::base::limits::INDEX_REBUILD_ATTEMPTS;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RebuildOutcome {
    Rebuilt,
    /// The rebuild hit a disk error, and a retry may succeed.
    Failed,
    /// The rebuild ran out of disk space or file handles. The next request tries again.
    Shortage,
    /// The index cannot be rebuilt before the next restart.
    Unrepairable,
}

/// Corrupt index files of one bucket, by segment number.
#[derive(Debug, Default)]
pub(crate) struct IndexRepairs {
    state: Mutex<RepairsState>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct RepairsState {
    wanted: BTreeSet<u64>,
    /// The segments whose index has been rebuilt since startup.
    rebuilt: BTreeSet<u64>,
    /// The number of consecutive failed rebuilds, by segment.
    failed: BTreeMap<u64, u32>,
    given_up: BTreeSet<u64>,
    /// Whether the task that rebuilds indexes has stopped.
    is_closed: bool,
}

impl IndexRepairs {
    /// Requests a rebuild of this segment's index, unless rebuilding it has been given up.
    pub(crate) fn request(&self, segment: u64) {
        let mut state = self.state();
        if !state.is_closed && !state.given_up.contains(&segment) {
            state.wanted.insert(segment);
        }
    }

    /// Whether a failed read of this segment's index should be retried, because a rebuild is pending or was attempted.
    /// The rebuild may already have finished while the read was searching other segments.
    pub(crate) fn should_retry(&self, segment: u64) -> bool {
        let state = self.state();
        let was_tried = state.rebuilt.contains(&segment) || state.failed.contains_key(&segment);
        state.wanted.contains(&segment) || (was_tried && !state.given_up.contains(&segment))
    }

    pub(crate) fn is_requested(&self, segment: u64) -> bool {
        self.state().wanted.contains(&segment)
    }

    pub(crate) fn next(&self) -> Option<u64> {
        self.state().wanted.first().copied()
    }

    /// Records the outcome of a rebuild, and wakes the waiting readers.
    pub(crate) fn complete(&self, segment: u64, outcome: RebuildOutcome) {
        let mut state = self.state();
        state.wanted.remove(&segment);
        match outcome {
            RebuildOutcome::Rebuilt => {
                state.failed.remove(&segment);
                state.rebuilt.insert(segment);
            }
            RebuildOutcome::Failed => {
                let attempts = state.failed.entry(segment).or_default();
                *attempts += 1;
                if *attempts >= INDEX_REBUILD_ATTEMPTS {
                    state.given_up.insert(segment);
                }
            }
            RebuildOutcome::Shortage => {}
            RebuildOutcome::Unrepairable => {
                state.given_up.insert(segment);
            }
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Allows the segment's index to be rebuilt again after its frames were repaired. Returns whether rebuilding had
    /// been given up.
    pub(crate) fn allow_again(&self, segment: u64) -> bool {
        let mut state = self.state();
        state.failed.remove(&segment);
        state.given_up.remove(&segment)
    }

    /// Cancels all pending and future rebuilds. Waiting readers are woken and get their errors.
    pub(crate) fn close(&self) {
        let mut state = self.state();
        state.wanted.clear();
        state.is_closed = true;
        drop(state);
        self.changed.notify_waiters();
    }

    pub(crate) async fn wait_for_rebuild(&self, segment: u64) {
        loop {
            let changed = self.changed.notified();
            if !self.is_requested(segment) {
                return;
            }
            changed.await;
        }
    }

    fn state(&self) -> MutexGuard<'_, RepairsState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_that_cannot_be_rebuilt_is_not_queued_again() {
        let repairs = IndexRepairs::default();
        repairs.request(3);
        repairs.request(2);
        assert_eq!(repairs.next(), Some(2));
        repairs.complete(2, RebuildOutcome::Rebuilt);
        repairs.complete(3, RebuildOutcome::Unrepairable);
        repairs.request(3);
        assert_eq!(repairs.next(), None);
        repairs.request(2);
        assert!(repairs.is_requested(2), "it may rot again");
        repairs.complete(2, RebuildOutcome::Rebuilt);
        assert!(repairs.should_retry(2), "who met the damage before the rebuild asks now");
        assert!(!repairs.should_retry(3), "there is no hope");
        for attempt in 1..=INDEX_REBUILD_ATTEMPTS {
            repairs.request(5);
            assert!(repairs.is_requested(5), "attempt {attempt}");
            repairs.complete(5, RebuildOutcome::Failed);
        }
        assert!(!repairs.should_retry(5), "the disk does not recover");
        for _ in 0..=INDEX_REBUILD_ATTEMPTS {
            repairs.request(6);
            assert!(repairs.is_requested(6), "space returns");
            repairs.complete(6, RebuildOutcome::Shortage);
            assert!(!repairs.should_retry(6), "but not at once");
        }
        assert!(repairs.allow_again(3));
        repairs.request(3);
        assert!(repairs.is_requested(3), "another node has sent its frames");
        repairs.close();
        repairs.request(4);
        assert_eq!(repairs.next(), None);
    }

    #[test]
    fn waiting_reader_resumes_when_the_index_rebuild_finishes() {
        sierradb_io::sim::run(1, |host| async move {
            let io = host.boot();
            let repairs = std::sync::Arc::new(IndexRepairs::default());
            repairs.request(7);
            let maintenance = std::sync::Arc::clone(&repairs);
            let name = sierradb_io::TaskName { role: "maintain", key: 0 };
            let task = Box::pin(async move { maintenance.complete(7, RebuildOutcome::Rebuilt) });
            let _running = io.spawner().spawn(name, task);
            repairs.wait_for_rebuild(7).await;
        });
    }
}
