//! Decides when a leader under load sends its next replication round.
//!
//! A round costs each node an fsync and several thread switches, however many entries it carries, so fewer and larger
//! rounds give more throughput. After a round of more than a few entries, the next one waits for two things:
//!
//! - All followers but one have stored the last round, which keeps them from falling behind. The remaining follower is
//!   [spared](crate::replica::DeferredAppends). It is the slow one if there is one; otherwise it depends on the bucket.
//! - Almost as many entries are waiting as the last round carried. Clients that have just received a reply send their
//!   next append at once, and a round that left before those arrive would be half empty. This wait lasts at most
//!   [`GATHER_TIME`], and its target shrinks when the load drops.
//!
//! # Invariants
//!
//! - Under light load, nothing waits.
//! - A follower that took more than twice as long as the commit is not waited for until it has been fast again.
//! - The next tick ends both waits.

use std::collections::BTreeSet;
use std::time::Duration;

use sierradb_io::Mono;

use crate::limits::{COMPANY_LESS, GATHER_TIME};

/// A leader's pacing state: its last replication round, and which followers were slow.
#[derive(Debug)]
pub(crate) struct Pace {
    /// After a replication round of at most this many entries, the next round is sent without waiting.
    few: u64,
    begun: Mono,
    /// The last index of the last round.
    last: u64,
    /// The number of entries in the last round.
    count: usize,
    /// The deadline until which the next round waits for more entries.
    gathers_until: Option<Mono>,
    committed_in: Option<Duration>,
    /// Replicas that have not stored the last round yet.
    behind: Vec<u64>,
    /// Replicas that were slow.
    slow: BTreeSet<u64>,
    /// Whether the next round waits for followers and for more entries.
    waits: bool,
}

impl Pace {
    /// Creates the initial state. `few` is [`FEW_ENTRIES`](crate::limits::FEW_ENTRIES), except in simulations.
    pub(crate) fn new(now: Mono, few: u64) -> Self {
        let (behind, slow) = (Vec::new(), BTreeSet::new());
        let (count, gathers_until) = (0, None);
        Self {
            few,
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

    /// Starts a round of `count` entries, ending at index `last`, to the voters `others`. Returns the follower whose
    /// appends to defer. `turn` picks it if none is slow.
    pub(crate) fn begin(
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
        self.waits = u64::try_from(count).unwrap_or(u64::MAX) > self.few;
        let spared = if self.waits { self.choose_spared(&others, turn) } else { None };
        self.behind = others.into_iter().filter(|other| Some(*other) != spared).collect();
        spared
    }

    /// Picks a follower whose appends can be deferred: the rest must be fast and form a majority.
    fn choose_spared(&self, others: &[u64], turn: u16) -> Option<u64> {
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

    /// Updates the progress of the round from the commit index and the matched indexes, and marks slow replicas.
    pub(crate) fn look(&mut self, now: Mono, committed: u64, matched: impl Fn(u64) -> u64) {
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

    /// Ends all waits. Called on every tick.
    pub(crate) fn tick(&mut self) {
        self.waits = false;
    }

    /// Returns the number of entries that the next round should wait for and the deadline, or `None` if the round can
    /// be sent with a single entry. Call this once the previous round is over.
    pub(crate) fn company(&mut self, now: Mono) -> Option<(usize, Mono)> {
        if !self.waits {
            return None;
        }
        let until = *self.gathers_until.get_or_insert(now + GATHER_TIME);
        (now < until).then_some((self.count - self.count / COMPANY_LESS, until))
    }

    /// Whether the next round may be sent while `open` entries are uncommitted.
    pub(crate) fn is_few(&self, open: u64) -> bool {
        open <= self.few
    }

    /// Whether the next round should wait for a replica.
    pub(crate) fn is_awaiting(&self) -> bool {
        self.waits && self.behind.iter().any(|replica| !self.slow.contains(replica))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::FEW_ENTRIES;

    const MANY: usize = 90;

    fn at(millis: u64) -> Mono {
        Mono(millis * 1_000_000)
    }

    /// Starts a round of `count` entries, with `start` as both its time and its last index. Returns the deferred
    /// follower.
    fn begin(pace: &mut Pace, start: u64, count: usize) -> Option<u64> {
        pace.begin(at(start), start, count, vec![2, 3, 4], 2)
    }

    /// Reports that `replicas` have stored round `start` after `millis` ms. Returns whether the leader still waits for
    /// others.
    fn have(pace: &mut Pace, start: u64, millis: u64, replicas: &[u64]) -> bool {
        let matched = |replica| if replicas.contains(&replica) { start } else { 0 };
        pace.look(at(start + millis), start, matched);
        pace.is_awaiting()
    }

    #[test]
    fn after_a_large_replication_round_the_leader_waits_for_all_followers_but_one() {
        let mut pace = Pace::new(at(0), FEW_ENTRIES);
        assert_eq!(begin(&mut pace, 100, MANY), Some(4));
        assert!(have(&mut pace, 100, 4, &[2]));
        assert!(!have(&mut pace, 100, 7, &[2, 3]));
        assert_eq!(begin(&mut pace, 200, 8), None, "few go to all");
        assert_eq!(pace.begin(at(300), 300, MANY, vec![2], 0), None, "it is needed");
    }

    #[test]
    fn appends_are_deferred_for_one_slow_follower_but_not_for_two() {
        let mut pace = Pace::new(at(0), FEW_ENTRIES);
        begin(&mut pace, 100, MANY);
        have(&mut pace, 100, 4, &[2]);
        have(&mut pace, 100, 9, &[2, 3]);
        assert_eq!(begin(&mut pace, 200, MANY), Some(3));
        assert!(have(&mut pace, 200, 4, &[2]));
        assert!(!have(&mut pace, 200, 9, &[2, 4]));
        assert_eq!(begin(&mut pace, 300, MANY), None);
        assert!(!have(&mut pace, 300, 4, &[2]), "nobody waits for a slow one");
        have(&mut pace, 300, 8, &[2, 3, 4]);
        assert_eq!(begin(&mut pace, 400, MANY), Some(4), "they are quick again");
    }

    #[test]
    fn after_a_large_round_the_leader_waits_briefly_to_collect_almost_as_many_entries() {
        let mut pace = Pace::new(at(0), FEW_ENTRIES);
        assert_eq!(pace.company(at(1)), None);
        begin(&mut pace, 100, 80);
        assert_eq!(pace.company(at(104)), Some((70, at(108))));
        assert_eq!(pace.company(at(105)), Some((70, at(108))));
        assert_eq!(pace.company(at(108)), None, "whatever there is leaves");
        begin(&mut pace, 200, 8);
        assert_eq!(pace.company(at(204)), None, "few do not wait");
        begin(&mut pace, 300, 9);
        assert_eq!(pace.company(at(304)), Some((8, at(308))));
        pace.tick();
        assert_eq!(pace.company(at(305)), None);
    }

    #[test]
    fn a_tick_or_a_small_round_ends_the_wait_for_followers() {
        let mut pace = Pace::new(at(0), FEW_ENTRIES);
        begin(&mut pace, 100, MANY);
        assert!(have(&mut pace, 100, 4, &[2]));
        pace.tick();
        assert!(!pace.is_awaiting());
        assert_eq!(begin(&mut pace, 200, MANY), Some(3), "it did not have the round before");
        assert!(!have(&mut pace, 200, 4, &[2, 4]));
        begin(&mut pace, 300, 8);
        assert!(!pace.is_awaiting());
    }
}
