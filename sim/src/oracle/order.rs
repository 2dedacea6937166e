//! P30: `EALL ORDERED` sorts events by append time, partition and sequence, and no event is later inserted before an
//! event that it has returned.
//!
//! The append times are read directly from the disks. Each reply must be sorted. A reply also implies a *claim*: in
//! every partition, the next event after the reply's cursor sorts after the reply's last event. A claim is checked as
//! soon as a client has seen that next event. Together these checks show that all readers see prefixes of one sequence,
//! whatever their nodes and page sizes.

use std::collections::BTreeMap;

use sierradb_protocol::reply::read_positioned;
use sierradb_protocol::{PartitionId, Position, Value};

use super::disk_log::DiskLog;
use super::ledger::Ledger;
use super::times::LEASE_NS;
use crate::history::SeenEvent;
use crate::violation::{CheckResult, Violation, require};

/// An event's sort key in ordered reads: its append time, partition and sequence.
pub type SortKey = (u64, u16, u64);

/// The ordering constraints collected from `EALL ORDERED` replies since the last database restore or recovery.
#[derive(Debug, Default)]
pub struct OrderModel {
    /// For each `(partition, sequence)` at which a reply's cursor pointed, the highest sort key already returned. The
    /// event at that position must have a higher key.
    claims: BTreeMap<(u16, u64), SortKey>,
    /// Whether an ordered read has succeeded in a cluster.
    pub is_enabled: bool,
}

pub(super) fn sort_key(disk_log: &DiskLog, event: &SeenEvent) -> SortKey {
    (disk_log.append_times().time_of(event.id).unwrap_or(0), event.partition, event.sequence)
}

/// Returns the position of a durable event.
pub fn position(disk_log: &DiskLog, event: &SeenEvent) -> Position {
    let (time_ns, partition, sequence) = sort_key(disk_log, event);
    Position { time_ns, partition: PartitionId::new(partition), sequence }
}

/// Returns the entry `position` of a reply about the durable event `id`.
///
/// # Errors
/// Fails if the log gives the event another position.
pub fn check_position(disk_log: &DiskLog, id: u128, reply: &Value) -> CheckResult<Position> {
    let (told, stored) =
        (read_positioned(reply), disk_log.events().get(&id).map(|it| position(disk_log, it)));
    stored.filter(|_| told == Ok(stored)).ok_or_else(|| {
        let detail = format!("event {id:032x} is at {stored:?}, not {told:?}");
        Violation::new("order", "position", detail)
    })
}

impl OrderModel {
    /// Checks and records one `EALL ORDERED` reply. `next` is the reply's cursor, with one sequence per partition.
    /// `disk_log`, the copy of the durable log, must already contain `events`.
    ///
    /// # Errors
    /// Fails if the events are not sorted.
    pub fn add_page(
        &mut self,
        disk_log: &DiskLog,
        events: &[SeenEvent],
        next: &[u64],
    ) -> CheckResult {
        let keys: Vec<SortKey> = events.iter().map(|event| sort_key(disk_log, event)).collect();
        let inverted = keys.windows(2).find(|pair| pair.first() >= pair.last());
        require(inverted.is_none(), "order", "unsorted", || {
            format!("a page has (time, partition, sequence) {inverted:?}")
        })?;
        keys.last().into_iter().for_each(|last| self.add_claim(*last, next));
        Ok(())
    }

    /// Records that in each partition, the event with the sequence in `next` must sort after `last`.
    pub fn add_claim(&mut self, last: SortKey, next: &[u64]) {
        for place in (0..).zip(next.iter().copied()) {
            let claim = self.claims.entry(place).or_default();
            *claim = (*claim).max(last);
        }
    }

    /// Checks that the events at the cursor of each recorded reply sort after that reply's last event. Events that no
    /// client has seen yet are checked by a later call.
    ///
    /// # Errors
    /// Fails if a reply skipped an event that sorts before an event that it returned.
    pub fn check_cursors(&mut self, disk_log: &DiskLog, ledger: &Ledger) -> CheckResult {
        let mut result = Ok(());
        self.claims.retain(|&(partition, sequence), returned| {
            let sequence = disk_log.removals.window().skip_trimmed(partition, sequence, u64::MAX);
let id = ledger.id_at_sequence(partition, sequence);
            let Some(event) = id.and_then(|id| disk_log.events().get(&id)) else { return true };
            let found = sort_key(disk_log, event);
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

/// Checks that every bucket's newest log entry is recent enough to force future leaders to assign append times after
/// the `returned` event. This detects a missing tick (a record that only advances a log's time) without needing a
/// leader change and a slow clock.
///
/// # Errors
/// Fails if the newest entry of a bucket is more than `LEASE_NS` older than the event.
pub fn check_leases(disk_log: &DiskLog, buckets: u16, returned: &SeenEvent) -> CheckResult {
    let (time_ns, ..) = sort_key(disk_log, returned);
    (0..buckets).try_for_each(|bucket| {
        let newest_ns = disk_log.append_times().newest_ns(bucket);
        require(time_ns <= newest_ns + LEASE_NS, "order", "no-tick", || {
            format!("an event of {time_ns} was returned, but bucket {bucket} ends at {newest_ns}")
        })
    })
}
