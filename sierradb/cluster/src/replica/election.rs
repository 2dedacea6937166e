//! Deterministic election timeouts.
//!
//! Each voter has a distinct timeout, its slot, so two voters rarely campaign at once. Slots rotate with each term, so
//! a slow node does not keep the first one. They also rotate by group, which spreads the leaders of a new cluster over
//! its nodes. A slot depends only on data that all voters share, so a seed reproduces a run.
//!
//! Slot of a voter: `11 + floor(9 · rank / n)` ticks, `rank = (position + term + group + hash(seed)) mod n`.
//!
//! The timeout is set after every step, which overrides the random one of the `raft` crate and avoids its repeated
//! split votes.

use xxhash_rust::xxh3::xxh3_64;

use crate::base::limits::{ELECTION_FIRST_TICK, ELECTION_SPREAD_TICKS};

/// The election timeouts of one Raft group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ElectionTimeouts {
    offset: u64,
}

impl ElectionTimeouts {
    /// Creates the election timeouts of Raft group `group` from the cluster's `seed`. All nodes get the same result.
    pub fn new(seed: u64, group: u64) -> Self {
        Self { offset: xxh3_64(&seed.to_le_bytes()).wrapping_add(group) }
    }

    /// Returns the election timeout of replica `own` in `term`: 11 to 19 ticks.
    ///
    /// `voters` are the ids of all voters, ascending. A non-voter gets the last slot: it never campaigns, but the
    /// `raft` crate needs a value.
    ///
    /// # Panics
    ///
    /// Panics if `voters` are not strictly ascending, because positions would differ between nodes.
    pub fn timeout_ticks(&self, voters: &[u64], own: u64, term: u64) -> u64 {
        assert!(voters.is_sorted_by(|a, b| a < b), "voters {voters:?} are not ascending");
        let last = ELECTION_FIRST_TICK + ELECTION_SPREAD_TICKS - 1;
        let Ok(position) = voters.binary_search(&own) else { return last };
        let count = voters.len();
        let [position, count] = [position, count].map(|n| u64::try_from(n).unwrap_or(u64::MAX));
        // Each summand is below `count`, which is a length, so the sum cannot overflow.
        let rank = (position + term % count + self.offset % count) % count;
        ELECTION_FIRST_TICK + ELECTION_SPREAD_TICKS * rank / count
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    fn any_voters() -> impl Strategy<Value = Vec<u64>> {
        prop::collection::btree_set(any::<u64>(), 1..=9).prop_map(|ids| ids.into_iter().collect())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn election_timeouts_in_a_term_are_distinct_and_within_bounds(
            voters in any_voters(), seed: u64, group: u64, term: u64,
        ) {
            let slots = ElectionTimeouts::new(seed, group);
            let ticks = voters.iter().map(|own| slots.timeout_ticks(&voters, *own, term));
            let ticks: BTreeSet<_> = ticks.collect();
            prop_assert_eq!(ticks.len(), voters.len());
            prop_assert_eq!(ticks.first(), Some(&11), "somebody stands first");
            prop_assert!(ticks.iter().all(|tick| (11..20).contains(tick)));
        }

        #[test]
        fn the_shortest_timeout_rotates_among_voters_by_term(
            voters in any_voters(), seed: u64, group: u64, term in 0..u64::MAX - 9,
        ) {
            let slots = ElectionTimeouts::new(seed, group);
            for own in &voters {
                let terms = (term..).take(voters.len());
                let first = terms.filter(|term| slots.timeout_ticks(&voters, *own, *term) == 11);
                prop_assert_eq!(first.count(), 1);
            }
        }
    }

    #[test]
    fn consecutive_raft_groups_give_the_shortest_election_timeout_to_different_voters() {
        let voters = [1, 2, 3];
        let first = |group| {
            let slots = ElectionTimeouts::new(7, group);
            voters.into_iter().find(|own| slots.timeout_ticks(&voters, *own, 1) == 11)
        };
        for group in 0..16 {
            let firsts: BTreeSet<_> = (group..group + 3).map(first).collect();
            assert_eq!(firsts.len(), 3, "from group {group}");
        }
    }

    #[test]
    fn the_timeouts_of_three_voters_are_three_ticks_apart() {
        let slots = ElectionTimeouts::new(0, 0);
        let mut ticks = [10, 20, 30].map(|own| slots.timeout_ticks(&[10, 20, 30], own, 5));
        ticks.sort_unstable();
        assert_eq!(ticks, [11, 14, 17]);
        assert_eq!(slots.timeout_ticks(&[10], 10, 5), 11);
    }

    #[test]
    fn a_non_voter_gets_the_longest_timeout() {
        assert_eq!(ElectionTimeouts::new(0, 0).timeout_ticks(&[1, 2], 3, 9), 19);
        assert_eq!(ElectionTimeouts::new(0, 0).timeout_ticks(&[], 3, 9), 19);
    }

    #[test]
    #[should_panic(expected = "not ascending")]
    fn unsorted_voters_cause_a_panic() {
        ElectionTimeouts::new(0, 0).timeout_ticks(&[2, 1], 1, 1);
    }

    #[test]
    fn election_timeouts_match_pinned_values() {
        let slots = ElectionTimeouts::new(1, 2);
        let ticks = [1, 2, 3, 4, 5].map(|own| slots.timeout_ticks(&[1, 2, 3, 4, 5], own, 100));
        assert_eq!(ticks, [11, 12, 14, 16, 18]);
    }
}
