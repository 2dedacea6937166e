//! P30: ordered reads return the events by append time, partition and sequence, and nothing ever appears before an event
//! that was returned.
//!
//! The append times come from the independent reader. Each page must be sorted, and it makes a claim about the future: in
//! every partition, the event at its cursor comes after its last event. A claim is checked as soon as a client has seen that
//! event. Together this makes all replays prefixes of one sequence, whatever their nodes and page sizes.

use std::collections::BTreeMap;

use super::ghost::Ghost;
use super::ledger::Ledger;
use super::times::LEASE_NS;
use crate::history::Seen;
use crate::violation::{Checked, require};

/// An event's sort key in ordered reads: its append time, partition and sequence.
type Key = (u64, u16, u64);

/// The observations from the ordered reads of one era.
#[derive(Debug, Default)]
pub struct Order {
    /// Maps a partition and sequence to the last returned event that must sort before the event at that position.
    claims: BTreeMap<(u16, u64), Key>,
    /// Whether an ordered read has succeeded in a cluster.
    pub is_enabled: bool,
}

/// Returns the sort key of a durable event in ordered reads.
pub(super) fn key(ghost: &Ghost, event: &Seen) -> Key {
    (ghost.timeline().time_of(event.id).unwrap_or(0), event.partition, event.sequence)
}

impl Order {
    /// Checks and records a page of an ordered read. `next` holds the cursor's sequence for each partition. `ghost`
    /// must already contain the page's events.
    ///
    /// # Errors
    /// Fails if the page is not sorted.
    pub fn add_page(&mut self, ghost: &Ghost, events: &[Seen], next: &[u64]) -> Checked {
        let keys: Vec<Key> = events.iter().map(|event| key(ghost, event)).collect();
        let inverted = keys.windows(2).find(|pair| pair.first() >= pair.last());
        require(inverted.is_none(), "order", "unsorted", || {
            format!("a page has (time, partition, sequence) {inverted:?}")
        })?;
        let Some(last) = keys.last() else { return Ok(()) };
        for place in (0..).zip(next.iter().copied()) {
            let claim = self.claims.entry(place).or_default();
            *claim = (*claim).max(*last);
        }
        Ok(())
    }

    /// Checks the recorded ordering claims against the events that clients have seen so far.
    ///
    /// # Errors
    /// Fails if a page skipped an event that sorts before one it returned.
    pub fn check_claims(&mut self, ghost: &Ghost, ledger: &Ledger) -> Checked {
        let mut result = Ok(());
        self.claims.retain(|&(partition, sequence), returned| {
            let sequence = ghost.removals.window().pass(partition, sequence, u64::MAX);
let id = ledger.at_sequence(partition, sequence);
            let Some(event) = id.and_then(|id| ghost.events().get(&id)) else { return true };
            let found = key(ghost, event);
            if result.is_ok() {
                result = require(found > *returned, "order", "inserted", || {
                    format!(
                        "(time, partition, sequence) {returned:?} was returned without the earlier {found:?}"
                    )
                });
            }
            false
        });
        result
    }
}

/// Checks that every bucket's log forces future leaders to assign times after the `returned` event. This detects a
/// missing tick without needing a leader change and a slow clock.
///
/// # Errors
/// Fails if the newest entry of a bucket is more than one lease older than the event.
pub fn check_leases(ghost: &Ghost, buckets: u16, returned: &Seen) -> Checked {
    let (time_ns, ..) = key(ghost, returned);
    (0..buckets).try_for_each(|bucket| {
        let newest_ns = ghost.timeline().newest_ns(bucket);
        require(time_ns <= newest_ns + LEASE_NS, "order", "no-tick", || {
            format!("an event of {time_ns} was returned, but bucket {bucket} ends at {newest_ns}")
        })
    })
}
