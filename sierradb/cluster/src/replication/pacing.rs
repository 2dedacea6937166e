//! Decides when a leader under load sends its next batch of log entries to its followers (a replication *round*).
//!
//! A batch costs each node an fsync and several thread switches, however many entries it carries, so fewer and larger
//! batches give more throughput. After a batch of more than a few entries, the next one waits for two things:
//!
//! - All followers but one have stored the last batch, which keeps them from falling behind. Appends to the remaining
//!   follower are [deferred](crate::replica::DeferredAppends). That follower is the slow one if there is one; otherwise
//!   the bucket id selects it.
//! - Almost as many entries are waiting as the last batch carried. Clients that have just received a reply send their
//!   next append at once, and a batch that left before those appends arrive would be half empty. This wait lasts at
//!   most [`BATCH_WAIT`], and its target shrinks when the load drops.
//!
//! What counts as a few entries depends on the whole node, because its load can be spread thinly over many buckets.
//!
//! The threshold is eight entries, or two while the node's other buckets together have more than eight uncommitted
//! ones. The next batch waits for seven eighths as many entries as the last one had.
//!
//! # Invariants
//!
//! - Under light load, nothing waits.
//! - A follower that took more than twice as long as the commit is not waited for until it has been fast again.
//! - The next tick ends both waits.

use std::collections::BTreeSet;
use std::time::Duration;

use sierradb_io::Mono;

use crate::base::limits::{BATCH_SLACK_DIVISOR, BATCH_WAIT, FEW_ENTRIES_IF_BUSY};

/// A leader's pacing state: the last batch of entries that it replicated, and which followers were slow.
#[derive(Debug)]
pub(crate) struct BatchPacer {
    /// After replicating a batch of at most this many entries, the leader sends the next batch without waiting.
    few: u64,
    /// Whether the node's other buckets have more than `few` uncommitted entries.
    is_node_busy: bool,
    begun: Mono,
    /// The index of the last entry in the most recently replicated batch.
    last: u64,
    /// The number of entries in the most recently replicated batch.
    count: usize,
    /// The deadline until which the leader collects more entries for the next batch.
    gathers_until: Option<Mono>,
    committed_in: Option<Duration>,
    /// The followers that have not stored the most recently replicated batch yet.
    behind: Vec<u64>,
    /// The followers that were slow to store an earlier batch. The leader does not wait for them.
    slow: BTreeSet<u64>,
    /// Whether the leader delays the next batch until its followers have caught up and more entries have arrived.
    waits: bool,
}

impl BatchPacer {
    /// Creates the initial state. `few` is [`FEW_ENTRIES`](crate::base::limits::FEW_ENTRIES), except in simulations.
    pub(crate) fn new(now: Mono, few: u64) -> Self {
        let (behind, slow) = (Vec::new(), BTreeSet::new());
        let (count, gathers_until) = (0, None);
        Self {
            few,
            is_node_busy: false,
            begun: now,
            last: 0,
            count,
            gathers_until,
            committed_in: None,
            behind,
            slow,
            waits: false,
        }
    }

    /// Records that a batch of `count` entries, ending at index `last`, is being sent to the voters `others`. Returns
    /// the follower, if any, whose appends should be deferred. If no follower is slow, `turn` modulo the number of
    /// followers selects one.
    pub(crate) fn start_batch(
        &mut self,
        now: Mono,
        last: u64,
        count: usize,
        others: Vec<u64>,
        turn: u16,
    ) -> Option<u64> {
        self.slow.extend(std::mem::take(&mut self.behind));
        (self.begun, self.last, self.committed_in) = (now, last, None);
        (self.count, self.gathers_until) = (count, None);
        self.waits = !self.is_light_load(u64::try_from(count).unwrap_or(u64::MAX));
        let spared = if self.waits { self.choose_deferred(&others, turn) } else { None };
        self.behind = others.into_iter().filter(|other| Some(*other) != spared).collect();
        spared
    }

    /// Picks a follower whose appends can be deferred: the rest must be fast and form a majority.
    fn choose_deferred(&self, others: &[u64], turn: u16) -> Option<u64> {
        if others.len() < 2 {
            return None;
        }
        let mut slow = others.iter().filter(|other| self.slow.contains(other));
        match (slow.next(), slow.next()) {
            (None, _) => others.get(usize::from(turn) % others.len()).copied(),
            (Some(slow), None) => Some(*slow),
            (Some(_), Some(_)) => None,
        }
    }

    /// Records which followers have stored the last batch, given each follower's `matched` index. Marks a follower as
    /// slow if it took more than twice as long as the batch took to commit.
    pub(crate) fn record_progress(
        &mut self,
        now: Mono,
        committed: u64,
        matched: impl Fn(u64) -> u64,
    ) {
        if self.behind.is_empty() {
            return;
        }
        let (last, took) = (self.last, now.since(self.begun));
        if committed >= last {
            self.committed_in.get_or_insert(took);
        }
        let is_slow = self.committed_in.is_some_and(|first| took > 2 * first);
        for replica in self.behind.extract_if(.., |replica| matched(*replica) >= last) {
            if is_slow {
                self.slow.insert(replica);
            } else {
                self.slow.remove(&replica);
            }
        }
    }

    /// Stops delaying the next batch, whether for followers or for more entries. Called on every tick.
    pub(crate) fn tick(&mut self) {
        self.waits = false;
    }

    /// Returns how many entries the leader should collect for the next batch, and the deadline for collecting them.
    /// Returns `None` if a single entry is enough. Call this once the previous batch has been replicated.
    pub(crate) fn batch_target(&mut self, now: Mono) -> Option<(usize, Mono)> {
        if !self.waits {
            return None;
        }
        let until = *self.gathers_until.get_or_insert(now + BATCH_WAIT);
        (now < until).then_some((self.count - self.count / BATCH_SLACK_DIVISOR, until))
    }

    /// Returns true if `open`, the number of uncommitted entries, is low enough for the leader to send the next batch.
    pub(crate) fn is_light_load(&self, open: u64) -> bool {
        open <= self.few && (!self.is_node_busy || open <= FEW_ENTRIES_IF_BUSY)
    }

    /// Records the number of uncommitted entries in the node's other buckets.
    pub(crate) fn set_other_load(&mut self, open: u64) {
        self.is_node_busy = open > self.few;
    }

    /// Returns true if the next batch should wait because a follower that is normally fast has not stored the last
    /// batch yet.
    pub(crate) fn awaits_follower(&self) -> bool {
        self.waits && self.behind.iter().any(|replica| !self.slow.contains(replica))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::FEW_ENTRIES;

    const MANY: usize = 90;

    fn at(millis: u64) -> Mono {
        Mono(millis * 1_000_000)
    }

    /// Starts replicating a batch of `count` entries. `start` is both the time in ms and the batch's last index.
    /// Returns the follower whose appends are deferred.
    fn begin(pace: &mut BatchPacer, start: u64, count: usize) -> Option<u64> {
        pace.start_batch(at(start), start, count, vec![2, 3, 4], 2)
    }

    /// Reports that `replicas` have stored the batch that began at `start`, `millis` ms later. Returns whether the
    /// leader still waits for other followers.
    fn acknowledge(pace: &mut BatchPacer, start: u64, millis: u64, replicas: &[u64]) -> bool {
        let matched = |replica| if replicas.contains(&replica) { start } else { 0 };
        pace.record_progress(at(start + millis), start, matched);
        pace.awaits_follower()
    }

    #[test]
    fn after_replicating_a_large_batch_the_leader_waits_for_all_followers_but_one() {
        let mut pace = BatchPacer::new(at(0), FEW_ENTRIES);
        assert_eq!(begin(&mut pace, 100, MANY), Some(4));
        assert!(acknowledge(&mut pace, 100, 4, &[2]));
        assert!(!acknowledge(&mut pace, 100, 7, &[2, 3]));
        assert_eq!(begin(&mut pace, 200, 8), None, "few go to all");
        assert_eq!(pace.start_batch(at(300), 300, MANY, vec![2], 0), None, "it is needed");
    }

    #[test]
    fn appends_to_a_slow_follower_are_deferred_only_if_no_other_follower_is_slow() {
        let mut pace = BatchPacer::new(at(0), FEW_ENTRIES);
        begin(&mut pace, 100, MANY);
        acknowledge(&mut pace, 100, 4, &[2]);
        acknowledge(&mut pace, 100, 9, &[2, 3]);
        assert_eq!(begin(&mut pace, 200, MANY), Some(3));
        assert!(acknowledge(&mut pace, 200, 4, &[2]));
        assert!(!acknowledge(&mut pace, 200, 9, &[2, 4]));
        assert_eq!(begin(&mut pace, 300, MANY), None);
        assert!(!acknowledge(&mut pace, 300, 4, &[2]), "nobody waits for a slow one");
        acknowledge(&mut pace, 300, 8, &[2, 3, 4]);
        assert_eq!(begin(&mut pace, 400, MANY), Some(4), "they are quick again");
    }

    #[test]
    fn after_a_large_batch_the_leader_waits_briefly_to_collect_a_batch_of_similar_size() {
        let mut pace = BatchPacer::new(at(0), FEW_ENTRIES);
        assert_eq!(pace.batch_target(at(1)), None);
        begin(&mut pace, 100, 80);
        assert_eq!(pace.batch_target(at(104)), Some((70, at(108))));
        assert_eq!(pace.batch_target(at(105)), Some((70, at(108))));
        assert_eq!(pace.batch_target(at(108)), None, "whatever there is leaves");
        begin(&mut pace, 200, 8);
        assert_eq!(pace.batch_target(at(204)), None, "few do not wait");
        begin(&mut pace, 300, 9);
        assert_eq!(pace.batch_target(at(304)), Some((8, at(308))));
        pace.tick();
        assert_eq!(pace.batch_target(at(305)), None);
    }

    #[test]
    fn a_small_batch_is_paced_only_while_the_other_buckets_of_the_node_are_busy() {
        for (other_load, count, is_paced) in [(8, 8, false), (9, 2, false), (9, 3, true)] {
            let mut pace = BatchPacer::new(at(0), FEW_ENTRIES);
            pace.set_other_load(other_load);
            assert_eq!(begin(&mut pace, 100, count).is_some(), is_paced);
            assert_eq!(pace.batch_target(at(101)).is_some(), is_paced);
        }
    }

    #[test]
    fn the_leader_stops_waiting_for_followers_after_a_timer_tick_or_a_small_batch() {
        let mut pace = BatchPacer::new(at(0), FEW_ENTRIES);
        begin(&mut pace, 100, MANY);
        assert!(acknowledge(&mut pace, 100, 4, &[2]));
        pace.tick();
        assert!(!pace.awaits_follower());
        assert_eq!(begin(&mut pace, 200, MANY), Some(3), "it did not have the round before");
        assert!(!acknowledge(&mut pace, 200, 4, &[2, 4]));
        begin(&mut pace, 300, 8);
        assert!(!pace.awaits_follower());
    }
}
