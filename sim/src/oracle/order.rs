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

/// The position of an event in the order: its append time, its partition and its sequence.
type Key = (u64, u16, u64);

/// What the ordered reads of one era have shown.
#[derive(Debug, Default)]
pub struct Order {
    /// For a partition and a sequence, the last event that was returned before the event there.
    claims: BTreeMap<(u16, u64), Key>,
    /// Whether an ordered read has succeeded in a cluster.
    pub is_enabled: bool,
}

/// The position of a durable event in the order.
pub(super) fn key(ghost: &Ghost, event: &Seen) -> Key {
    (ghost.timeline().time_of(event.id).unwrap_or(0), event.partition, event.sequence)
}

impl Order {
    /// Adds a page whose cursor has the positions `next`. The ghost must have its events.
    ///
    /// # Errors
    /// If it is not sorted.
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

    /// Checks the claims about the events that clients have seen by now.
    ///
    /// # Errors
    /// If an event belongs before one that a page has returned without it.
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

/// Checks that the log of every bucket keeps later leaders after an event that a cluster has returned. This finds a missing
/// tick without waiting for a leader change and a slow clock.
///
/// # Errors
/// If the newest entry of a bucket is more than the lease before the event.
pub fn check_leases(ghost: &Ghost, buckets: u16, returned: &Seen) -> Checked {
    let (time_ns, ..) = key(ghost, returned);
    (0..buckets).try_for_each(|bucket| {
        let newest_ns = ghost.timeline().newest_ns(bucket);
        require(time_ns <= newest_ns + LEASE_NS, "order", "no-tick", || {
            format!("an event of {time_ns} was returned, but bucket {bucket} ends at {newest_ns}")
        })
    })
}
