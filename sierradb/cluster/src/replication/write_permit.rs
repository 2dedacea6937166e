//! Lets the buckets that a node leads take turns to store their next round.
//!
//! A round costs a sync and several thread switches on each replica, however few entries it carries. If dozens of
//! buckets start a round whenever they have an entry, the node spends its CPU time on those costs. So only a few of its
//! leaders write at a time, and the others collect entries while they wait, in order of arrival. A turn ends when the
//! leader's own sync does, so the distance to the followers does not limit the number of rounds in flight.
//!
//! There are two turns for every two workers. A round of 64 entries or more needs none.
//!
//! # Invariants
//!
//! - Nothing waits while a turn is free.
//! - A leader neither holds a turn nor waits for one beyond its second tick, so a stalled log cannot stall the others.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use sierradb_io::Fut;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

use crate::base::knobs::ROUND_TURNS;
use crate::base::limits::PERMIT_TICKS;

/// The turns of a node, and the load of all its replicas.
pub(crate) struct NodeLoad {
    permits: Arc<Semaphore>,
    /// The number of uncommitted entries. It guards no other memory.
    open: AtomicU64,
}

impl NodeLoad {
    pub(crate) fn new(workers: usize) -> Self {
        let turns = ROUND_TURNS.get() * workers.div_ceil(2).max(1);
        Self { permits: Arc::new(Semaphore::new(turns)), open: AtomicU64::new(0) }
    }
}

/// One replica's claim on the turns of its node.
pub(crate) struct WritePermit {
    node: Arc<NodeLoad>,
    /// This replica's part of `NodeLoad::open`.
    open: u64,
    /// The place in the queue, which survives the cancellation of `acquire`.
    waiting: Option<Fut<'static, Result<OwnedSemaphorePermit, AcquireError>>>,
    held: Option<OwnedSemaphorePermit>,
    /// The ticks since the wait or the turn began.
    ticks: u32,
}

impl WritePermit {
    pub(crate) fn new(node: Arc<NodeLoad>) -> Self {
        Self { node, open: 0, waiting: None, held: None, ticks: 0 }
    }

    /// Records this replica's number of uncommitted entries, and returns that of the node's other replicas.
    pub(crate) fn report_uncommitted(&mut self, open: u64) -> u64 {
        let before = std::mem::replace(&mut self.open, open);
        self.node.open.fetch_add(open.wrapping_sub(before), Ordering::Relaxed) - before
    }

    /// Waits for a turn, unless the wait has become too long. Cancel-safe.
    pub(crate) async fn acquire(&mut self) {
        if self.waiting.is_none() {
            (self.held, self.ticks) = (Arc::clone(&self.node.permits).try_acquire_owned().ok(), 0);
        }
        if self.held.is_none() && self.ticks < PERMIT_TICKS {
            let enqueue = || Box::pin(Arc::clone(&self.node.permits).acquire_owned()) as Fut<'_, _>;
            self.held = self.waiting.get_or_insert_with(enqueue).await.ok();
            self.ticks = 0;
        }
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.waiting.is_some()
    }

    /// Leaves the queue. Must be called when the round starts, and when it is no longer wanted.
    pub(crate) fn stop_waiting(&mut self) {
        self.waiting = None;
    }

    pub(crate) fn release(&mut self) {
        self.held = None;
    }

    pub(crate) fn tick(&mut self) {
        self.ticks = self.ticks.saturating_add(1);
        if self.ticks >= PERMIT_TICKS {
            self.release();
        }
    }
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        self.report_uncommitted(0);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn starts(turn: &mut WritePermit) -> bool {
        turn.acquire().now_or_never().inspect(|()| turn.stop_waiting()).is_some()
    }

    /// Returns four leaders of one node, of which the first two have a turn and the others wait.
    fn leaders() -> [WritePermit; 4] {
        let node = Arc::new(NodeLoad::new(1));
        let mut all = [(); 4].map(|()| WritePermit::new(Arc::clone(&node)));
        assert_eq!(all.each_mut().map(starts), [true, true, false, false]);
        all
    }

    #[test]
    fn leaders_get_turns_in_order_of_arrival() {
        let [mut first, _second, mut third, mut fourth] = leaders();
        first.release();
        assert_eq!([&mut first, &mut fourth, &mut third].map(starts), [false, false, true]);
        third.release();
        fourth.stop_waiting();
        assert!(starts(&mut first));
    }

    #[test]
    fn a_turn_and_a_wait_both_end_at_the_second_tick() {
        let [mut stalled, _second, mut third, mut fourth] = leaders();
        for has_ended in [false, true] {
            stalled.tick();
            fourth.tick();
            assert_eq!([&mut third, &mut fourth].map(starts), [has_ended; 2]);
        }
    }

    #[test]
    fn the_load_counts_the_latest_report_of_each_other_running_replica() {
        let [mut first, mut second, mut third, _] = leaders();
        assert_eq!(first.report_uncommitted(9), 0);
        assert_eq!(second.report_uncommitted(5), 9);
        assert_eq!(first.report_uncommitted(2), 5);
        assert_eq!(third.report_uncommitted(1), 7);
        drop(second);
        assert_eq!(third.report_uncommitted(1), 2);
    }
}
