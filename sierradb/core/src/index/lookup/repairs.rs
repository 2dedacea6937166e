//! The queue of corrupt index files: readers request a rebuild and wait, and the maintenance task performs it.
//!
//! An index is derived entirely from its segment, so a corrupt page loses no data. The file is rebuilt from the
//! verified frames, and the failed read is retried. If the frames are corrupt too, the rebuild fails and the reader
//! gets the error.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use crate::base::limits::INDEX_REBUILD_ATTEMPTS;

/// How a rebuild ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The segment has a valid index again.
    Rebuilt,
    /// The rebuild hit a disk error, and a retry may succeed.
    Failed,
    /// The rebuild ran out of disk space or file handles. The next request tries again.
    Shortage,
    /// The index cannot be rebuilt before the next restart.
    Hopeless,
}

/// Damaged index files of one bucket, by segment number.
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
    hopeless: BTreeSet<u64>,
    /// Whether the task that rebuilds indexes has stopped.
    is_over: bool,
}

impl IndexRepairs {
    /// Requests a rebuild of this segment's index, unless rebuilding it has been given up.
    pub(crate) fn want(&self, segment: u64) {
        let mut state = self.state();
        if !state.is_over && !state.hopeless.contains(&segment) {
            state.wanted.insert(segment);
        }
    }

    /// Whether a failed read of this segment's index should be retried, because a rebuild is pending or was attempted.
    /// The rebuild may already have finished while the read was searching other segments.
    pub(crate) fn is_worth_a_retry(&self, segment: u64) -> bool {
        let state = self.state();
        let was_tried = state.rebuilt.contains(&segment) || state.failed.contains_key(&segment);
        state.wanted.contains(&segment) || (was_tried && !state.hopeless.contains(&segment))
    }

    /// Whether a rebuild of this segment's index is due.
    pub(crate) fn is_wanted(&self, segment: u64) -> bool {
        self.state().wanted.contains(&segment)
    }

    /// The next index to rebuild.
    pub(crate) fn next(&self) -> Option<u64> {
        self.state().wanted.first().copied()
    }

    /// Records the outcome of a rebuild, and wakes the waiting readers.
    pub(crate) fn done(&self, segment: u64, outcome: Outcome) {
        let mut state = self.state();
        state.wanted.remove(&segment);
        match outcome {
            Outcome::Rebuilt => {
                state.failed.remove(&segment);
                state.rebuilt.insert(segment);
            }
            Outcome::Failed => {
                let attempts = state.failed.entry(segment).or_default();
                *attempts += 1;
                if *attempts >= INDEX_REBUILD_ATTEMPTS {
                    state.hopeless.insert(segment);
                }
            }
            Outcome::Shortage => {}
            Outcome::Hopeless => {
                state.hopeless.insert(segment);
            }
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Allows the segment's index to be rebuilt again after its frames were repaired. Returns whether rebuilding had
    /// been given up.
    pub(crate) fn revive(&self, segment: u64) -> bool {
        let mut state = self.state();
        state.failed.remove(&segment);
        state.hopeless.remove(&segment)
    }

    /// Cancels all pending and future rebuilds. Waiting readers are woken and get their errors.
    pub(crate) fn end(&self) {
        let mut state = self.state();
        state.wanted.clear();
        state.is_over = true;
        drop(state);
        self.changed.notify_waiters();
    }

    /// Waits until no rebuild of this segment's index is pending.
    pub(crate) async fn settled(&self, segment: u64) {
        loop {
            let changed = self.changed.notified();
            if !self.is_wanted(segment) {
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
        repairs.want(3);
        repairs.want(2);
        assert_eq!(repairs.next(), Some(2));
        repairs.done(2, Outcome::Rebuilt);
        repairs.done(3, Outcome::Hopeless);
        repairs.want(3);
        assert_eq!(repairs.next(), None);
        repairs.want(2);
        assert!(repairs.is_wanted(2), "it may rot again");
        repairs.done(2, Outcome::Rebuilt);
        assert!(repairs.is_worth_a_retry(2), "who met the damage before the rebuild asks now");
        assert!(!repairs.is_worth_a_retry(3), "there is no hope");
        for attempt in 1..=INDEX_REBUILD_ATTEMPTS {
            repairs.want(5);
            assert!(repairs.is_wanted(5), "attempt {attempt}");
            repairs.done(5, Outcome::Failed);
        }
        assert!(!repairs.is_worth_a_retry(5), "the disk does not recover");
        for _ in 0..=INDEX_REBUILD_ATTEMPTS {
            repairs.want(6);
            assert!(repairs.is_wanted(6), "space returns");
            repairs.done(6, Outcome::Shortage);
            assert!(!repairs.is_worth_a_retry(6), "but not at once");
        }
        assert!(repairs.revive(3));
        repairs.want(3);
        assert!(repairs.is_wanted(3), "another node has sent its frames");
        repairs.end();
        repairs.want(4);
        assert_eq!(repairs.next(), None);
    }

    #[test]
    fn waiting_reader_resumes_when_the_index_rebuild_finishes() {
        sierradb_io::sim::run(1, |host| async move {
            let io = host.boot();
            let repairs = std::sync::Arc::new(IndexRepairs::default());
            repairs.want(7);
            let maintenance = std::sync::Arc::clone(&repairs);
            let name = sierradb_io::TaskName { role: "maintain", key: 0 };
            let task = Box::pin(async move { maintenance.done(7, Outcome::Rebuilt) });
            let _running = io.spawner().spawn(name, task);
            repairs.settled(7).await;
        });
    }
}
