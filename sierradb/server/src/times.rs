//! Caches the timestamp ranges of the streams and partitions that ESEEK and EPSEEK have searched.
//!
//! Times that clients give need not rise, so only who knows the latest time of all events before a place can say that none
//! of them is as late as the one asked for. That is kept for every [`RUN`](TIME_RUN_EVENTS) of events, a number each: a
//! search reads one run, and goes on reading only where nobody has looked before. Times never change, so neither does
//! what is kept; with too much of it, what was asked for longest ago is forgotten.

use std::sync::{Mutex, MutexGuard, PoisonError};

use sierradb::Subject;
use sierradb_io::{Map, map};
use sierradb_protocol::PartitionId;

use crate::limits::{TIME_RUN_EVENTS, TIME_RUNS_KEPT};

/// What is searched: a stream by version, or a partition by sequence.
pub(crate) type Searched = (PartitionId, Subject);

/// Where to read on, and the latest time before that place, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Start {
    pub(crate) next: u64,
    pub(crate) latest_ms: u64,
}

/// What is known of all that was searched.
#[derive(Debug)]
pub(crate) struct Times(Mutex<Known>);

#[derive(Debug)]
struct Known {
    /// Per run, the latest time up to its end; it never falls. What was asked for last stands last.
    latest: Map<Searched, Vec<u64>>,
    /// Runs of all of them.
    runs: usize,
}

impl Times {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Known { latest: map(0), runs: 0 }))
    }

    /// Before `start.next` every event is earlier than `time_ms`; and if a later run is known, the one that begins there has
    /// an event that is not.
    pub(crate) fn start(&self, searched: &Searched, time_ms: u64) -> Start {
        let mut known = self.lock();
        let Some(latest) = known.latest.shift_remove(searched) else { return Start::default() };
        let earlier = latest.partition_point(|latest| *latest < time_ms);
        let before = earlier.checked_sub(1).and_then(|last| latest.get(last)).copied();
        known.latest.insert(searched.clone(), latest);
        let runs = u64::try_from(earlier).unwrap_or(u64::MAX);
        Start { next: runs.saturating_mul(TIME_RUN_EVENTS), latest_ms: before.unwrap_or(0) }
    }

    /// The run that ends before `next` was read: `latest_ms` is the latest time up to there.
    pub(crate) fn learn(&self, searched: &Searched, next: u64, latest_ms: u64) {
        let mut known = self.lock();
        let Known { latest, runs } = &mut *known;
        let kept = latest.entry(searched.clone()).or_default();
        let is_next = u64::try_from(kept.len()).ok() == (next / TIME_RUN_EVENTS).checked_sub(1);
        if !next.is_multiple_of(TIME_RUN_EVENTS) || !is_next {
            return; // another search was here first
        }
        kept.push(latest_ms);
        *runs += 1;
        while *runs > TIME_RUNS_KEPT
            && let Some((_, forgotten)) = latest.shift_remove_index(0)
        {
            *runs -= forgotten.len();
        }
    }

    /// What is under the lock is changed in one step, so a panic elsewhere leaves nothing half done.
    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(id: u16) -> Searched {
        (PartitionId::new(id), Subject::Partition)
    }

    #[test]
    fn a_search_begins_in_the_first_run_that_reaches_the_time() {
        let (times, it) = (Times::new(), partition(1));
        assert_eq!(times.start(&it, 5), Start::default());
        for (run, latest_ms) in (1..).zip([10, 30, 30, 50]) {
            times.learn(&it, run * TIME_RUN_EVENTS, latest_ms);
        }
        times.learn(&it, TIME_RUN_EVENTS, 99);
        times.learn(&it, 6 * TIME_RUN_EVENTS, 99);
        for (time, run, latest_ms) in
            [(0, 0, 0), (10, 0, 0), (11, 1, 10), (30, 1, 10), (31, 3, 30), (51, 4, 50)]
        {
            let start = Start { next: run * TIME_RUN_EVENTS, latest_ms };
            assert_eq!(times.start(&it, time), start, "{time}");
        }
        assert_eq!(times.start(&partition(2), 11), Start::default(), "another one");
    }

    #[test]
    fn what_was_asked_for_longest_ago_is_forgotten_first() {
        let times = Times::new();
        let half = u64::try_from(TIME_RUNS_KEPT / 2).unwrap();
        for run in 1..=half {
            times.learn(&partition(1), run * TIME_RUN_EVENTS, 1);
            times.learn(&partition(2), run * TIME_RUN_EVENTS, 1);
        }
        assert_eq!(times.start(&partition(1), 2).next, half * TIME_RUN_EVENTS);
        times.learn(&partition(3), TIME_RUN_EVENTS, 1);
        let kept = [1, 2, 3].map(|id| times.start(&partition(id), 2).next / TIME_RUN_EVENTS);
        assert_eq!(kept, [half, 0, 1]);
        assert!(times.lock().runs <= TIME_RUNS_KEPT);
    }
}
