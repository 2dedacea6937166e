//! Caches the timestamp ranges of the streams and partitions that ESEEK and EPSEEK have searched.
//!
//! Client-supplied timestamps need not be monotonic, so a search can skip the events before a position only if it knows
//! their maximum timestamp. The cache keeps that running maximum for every [run](TIME_RUN_EVENTS) of events. A search
//! then reads one run, plus any events that no search has read before. Timestamps never change, so entries never become
//! stale. When the cache is full, the least recently used stream or partition is evicted.

use std::sync::{Mutex, MutexGuard, PoisonError};

use sierradb::internal::Subject;
use sierradb_io::{Map, map};
use sierradb_protocol::PartitionId;

use crate::base::knobs::{TIME_RUN_EVENTS, TIME_RUNS_KEPT};

pub(crate) type SeekTarget = (PartitionId, Subject);

/// The position at which a timestamp search starts, and the maximum timestamp of all earlier events, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct SeekStart {
    pub(crate) next: u64,
    pub(crate) latest_ms: u64,
}

#[derive(Debug)]
pub(crate) struct TimestampCache(Mutex<CacheState>);

#[derive(Debug)]
struct CacheState {
    /// For each stream or partition, the running maximum timestamp after every `TIME_RUN_EVENTS` events. The most
    /// recently used entry is last.
    latest: Map<SeekTarget, Vec<u64>>,
    /// The total number of timestamps in `latest`.
    runs: usize,
}

impl TimestampCache {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(CacheState { latest: map(0), runs: 0 }))
    }

    /// Returns where to start a search for `time_ms`. All events before the returned position are older than `time_ms`.
    /// If the cache covers the next `TIME_RUN_EVENTS` events, one of them is at or after `time_ms`.
    pub(crate) fn seek_start(&self, searched: &SeekTarget, time_ms: u64) -> SeekStart {
        let mut known = self.lock();
        let Some(latest) = known.latest.shift_remove(searched) else { return SeekStart::default() };
        let earlier = latest.partition_point(|latest| *latest < time_ms);
        let before = earlier.checked_sub(1).and_then(|last| latest.get(last)).copied();
        known.latest.insert(searched.clone(), latest);
        let runs = u64::try_from(earlier).unwrap_or(u64::MAX);
        let next = runs.saturating_mul(TIME_RUN_EVENTS.get());
        SeekStart { next, latest_ms: before.unwrap_or(0) }
    }

    /// Caches `latest_ms` as the maximum timestamp of all events before position `next`, which must be the first
    /// uncached multiple of `TIME_RUN_EVENTS`. Other positions are ignored.
    pub(crate) fn record(&self, searched: &SeekTarget, next: u64, latest_ms: u64) {
        let mut known = self.lock();
        let CacheState { latest, runs } = &mut *known;
        let kept = latest.entry(searched.clone()).or_default();
        let is_next =
            u64::try_from(kept.len()).ok() == (next / TIME_RUN_EVENTS.get()).checked_sub(1);
        if !next.is_multiple_of(TIME_RUN_EVENTS.get()) || !is_next {
            return; // another search has already cached this run
        }
        kept.push(latest_ms);
        *runs += 1;
        while *runs > TIME_RUNS_KEPT.get()
            && let Some((_, forgotten)) = latest.shift_remove_index(0)
        {
            *runs -= forgotten.len();
        }
    }

    /// Locks the cache, ignoring poisoning. It changes in a single step, so a panic cannot leave it inconsistent.
    fn lock(&self) -> MutexGuard<'_, CacheState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partition(id: u16) -> SeekTarget {
        (PartitionId::new(id), Subject::Partition)
    }

    #[test]
    fn timestamp_search_skips_cached_ranges_whose_events_are_all_older() {
        let (times, it) = (TimestampCache::new(), partition(1));
        assert_eq!(times.seek_start(&it, 5), SeekStart::default());
        for (run, latest_ms) in (1..).zip([10, 30, 30, 50]) {
            times.record(&it, run * TIME_RUN_EVENTS.get(), latest_ms);
        }
        times.record(&it, TIME_RUN_EVENTS.get(), 99);
        times.record(&it, 6 * TIME_RUN_EVENTS.get(), 99);
        for (time, run, latest_ms) in
            [(0, 0, 0), (10, 0, 0), (11, 1, 10), (30, 1, 10), (31, 3, 30), (51, 4, 50)]
        {
            let start = SeekStart { next: run * TIME_RUN_EVENTS.get(), latest_ms };
            assert_eq!(times.seek_start(&it, time), start, "{time}");
        }
        assert_eq!(times.seek_start(&partition(2), 11), SeekStart::default(), "another one");
    }

    #[test]
    fn least_recently_used_entry_is_evicted_first() {
        let times = TimestampCache::new();
        let half = u64::try_from(TIME_RUNS_KEPT.get() / 2).unwrap();
        for run in 1..=half {
            times.record(&partition(1), run * TIME_RUN_EVENTS.get(), 1);
            times.record(&partition(2), run * TIME_RUN_EVENTS.get(), 1);
        }
        assert_eq!(times.seek_start(&partition(1), 2).next, half * TIME_RUN_EVENTS.get());
        times.record(&partition(3), TIME_RUN_EVENTS.get(), 1);
        let kept =
            [1, 2, 3].map(|id| times.seek_start(&partition(id), 2).next / TIME_RUN_EVENTS.get());
        assert_eq!(kept, [half, 0, 1]);
        assert!(times.lock().runs <= TIME_RUNS_KEPT.get());
    }
}
