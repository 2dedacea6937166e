//! A bucket's support for [ordered reads](crate::base::order): its newest append times, and waiting for in-flight
//! appends.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sierradb_protocol::PartitionId;

use super::state::Bucket;
use crate::base::error::ReadError;
use crate::base::feed::WatchAll;

#[derive(Debug, Default)]
pub(crate) struct AppendTimes {
    /// The number of client-visible partitions. Higher partition ids store internal log records.
    partition_count: u16,
    /// An upper bound on the append times of client-visible events. It ignores ticks (empty log records that advance
    /// the committed time), because otherwise each ordered read of an idle cluster would force another tick.
    pub(crate) newest_event: AtomicU64,
    /// The latest append time of any entry committed since the bucket was opened, including internal log records, or 0
    /// if there is none.
    pub(crate) newest_entry: AtomicU64,
    /// Held while committing a tick (an empty log record that advances the committed time), so that concurrent ordered
    /// reads use one tick instead of each committing its own.
    pub(crate) tick_turn: tokio::sync::Mutex<()>,
}

impl AppendTimes {
    /// Creates the state for a log whose newest transaction was appended at `newest_ns`.
    pub(crate) fn new(partition_count: u16, newest_ns: u64) -> Self {
        Self { partition_count, newest_event: AtomicU64::new(newest_ns), ..Self::default() }
    }
}

impl Bucket {
    /// Records `time_ns` as the latest append time of a batch committed to the partitions in `ends`. Must be called
    /// before the batch's events become visible.
    pub(crate) fn record_commit_time(&self, time_ns: u64, ends: &[(PartitionId, u64)]) {
        self.feed.clock.raise(time_ns);
        self.times.newest_entry.fetch_max(time_ns, Ordering::AcqRel);
        if ends.iter().any(|(partition, _)| partition.get() < self.times.partition_count) {
            self.times.newest_event.fetch_max(time_ns, Ordering::AcqRel);
        }
    }

    /// Waits until all currently planned entries are visible or rolled back. `term` is set only in a cluster.
    ///
    /// # Errors
    /// Fails with [`ReadError`] if this node can no longer learn their outcome.
    pub(crate) async fn wait_for_in_flight(&self, term: Option<u64>) -> Result<(), ReadError> {
        let (last, mut outcome) = (self.admission().last_planned(), None);
        let has_outcome = |_: &WatchAll| {
            outcome = self.admission().outcome_through(last, term);
            outcome.is_some()
        };
        WatchAll::new(Arc::clone(&self.feed)).until(has_outcome).await;
        outcome.expect("the wait ends with an outcome")
    }
}
