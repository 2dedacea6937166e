//! Compares a backup snapshot with the model.
//!
//! A snapshot must contain every event acknowledged before the snapshot began. If it contains event B, it must also
//! contain every event acknowledged before B was sent. It must end at a transaction boundary. Its event counts include
//! internal log records.

use super::operator::FaultBaseline;
use super::reference::ReferenceLogs;
use crate::history::SeenEvent;
use crate::oracle::provenance;
use crate::violation::{CheckResult, require};
use crate::workload::checks::Oracle;

/// Returns, for each bucket, the minimum number of events that a snapshot taken now must contain.
pub(super) fn min_event_counts(world: &Oracle) -> Vec<u64> {
    let ledger = world.ledger.borrow();
    let partitions = |bucket| (bucket..world.partitions).step_by(world.buckets.into());
    let removals = world.acknowledged_removals();
    let notes = |bucket| {
        u64::from(bucket == 0 && world.order.borrow().is_enabled)
            + removals.get(&bucket).copied().unwrap_or(0)
    };
    let floor = |bucket| {
        partitions(bucket).map(|it| ledger.sequence_floor(it)).sum::<u64>() + notes(bucket)
    };
    (0..world.buckets).map(floor).collect()
}

/// Checks that a snapshot's per-bucket event `counts` reach the minimums that [`min_event_counts`] returned before the snapshot
/// began.
pub(super) fn check_min_counts(counts: &[u64], floors: &[u64]) -> CheckResult {
    let is_enough = counts.iter().zip(floors).all(|(count, floor)| count >= floor);
    require(is_enough && counts.len() == floors.len(), "backup", "stale", || {
        format!("a snapshot has {counts:?} events, but clients had seen {floors:?} before it began")
    })
}

/// Checks an event from a backup against the model and records it. The timestamp is rounded down to milliseconds, the
/// precision that clients and the model use.
pub(super) fn check_event(world: &Oracle, seen: &SeenEvent) -> CheckResult {
    let timestamp_ns = seen.timestamp_ns - seen.timestamp_ns % 1_000_000;
    // Skip redacted events: they may have been trimmed, and the model does not expect clients to see a trimmed event as
    // erased.
    if seen.is_erased {
        return Ok(());
    }
    world.check_event(&SeenEvent { timestamp_ns, ..seen.clone() }).map(drop)
}

/// Checks that the snapshot with the per-bucket event `counts` ends at transaction boundaries and is consistent across
/// buckets. `reference` must contain all its events.
pub(super) fn check(
    world: &Oracle,
    reference: &ReferenceLogs,
    counts: &[u64],
    start: &FaultBaseline,
) -> CheckResult {
    world.read_disks()?;
    let ledger = world.ledger.borrow();
    let (mut kept, mut latest) = (vec![0; world.partitions.into()], start.tick);
    for seen in reference.events(counts) {
        latest = latest.max(ledger.op(provenance::find_submission(&ledger, seen)?.0).sent_at);
        kept.get_mut(usize::from(seen.partition)).into_iter().for_each(|count| *count += 1);
    }
    let is_whole = kept.iter().sum::<u64>() + reference.notes(counts).count() as u64
        == counts.iter().sum::<u64>();
    require(is_whole, "backup", "inside-transaction", || {
        format!("a snapshot with {counts:?} events ends inside a transaction")
    })?;
    for (id, place) in ledger.positions() {
        let is_kept = kept.get(usize::from(place.partition)).is_some_and(|it| place.sequence < *it);
        let acked_at = ledger.op(place.op).acked_at.unwrap_or(u64::MAX);
        require(is_kept || acked_at > latest, "backup", "no-moment", || {
            format!(
                "the snapshot {counts:?} lacks event {id:032x} at {place:?}, which was acknowledged before the snapshot began or before one of its events was sent"
            )
        })?;
    }
    Ok(())
}
