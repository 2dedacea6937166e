//! P1: an acknowledged append is never lost, moved or changed.

use std::rc::Rc;

use super::idempotent;
use super::ledger::{EventPosition, Ledger, OpId};
use super::provenance;
use crate::history::{AppendAck, SeenEvent, StreamKey};
use crate::violation::{CheckResult, Violation, require};

/// Checks and records an acknowledgement. `was_stored` is true if the submission was known to be stored when the
/// attempt began.
///
/// # Errors
/// Fails if the reply is malformed, or contradicts the submission or earlier observations.
pub fn check_ack(
    ledger: &mut Ledger,
    op: OpId,
    acked: &AppendAck,
    was_stored: bool,
) -> CheckResult {
    ledger.record_ack(op);
    let known = ledger.op(op);
    let submission = Rc::clone(&known.submission);
    let (partition, events) = (submission.partition, &submission.events);
    let ids_match = events.iter().map(|e| e.id).eq(acked.events.iter().map(|e| e.0));
    let count = acked.sequences.end.checked_sub(acked.sequences.start);
    require(ids_match && count == Some(events.len() as u64), "acked", "malformed", || {
        format!("malformed reply to submission {op} of {} events: {acked:?}", events.len())
    })?;
    idempotent::check_ack(ledger, op, acked, was_stored)?;
    if !acked.is_duplicate {
        check_versions(ledger, op, acked)?;
    }
    for (nth, (sequence, (id, version, timestamp_ns))) in
        acked.sequences.clone().zip(&acked.events).enumerate()
    {
        let draft = events.get(nth).ok_or_else(|| Violation::new("acked", "malformed", ""))?;
        let known = ledger.op_mut(op).timestamps.get_mut(nth);
        let before = known.as_deref().copied().flatten();
        require(before.is_none_or(|at| at == *timestamp_ns), "acked", "timestamp", || {
            format!(
                "event {id:032x} has timestamp {timestamp_ns}, previously {before:?}, submitted {:?}",
                draft.timestamp_ns
            )
        })?;
        if let Some(known) = known {
            *known = Some(*timestamp_ns);
        }
        let place = EventPosition { partition, sequence, version: *version, op, nth };
        ledger.record_position(*id, place)?;
    }
    ledger.acks += 1;
    Ok(())
}

/// Checks the assigned versions against the submission's expected versions.
fn check_versions(ledger: &Ledger, op: OpId, acked: &AppendAck) -> CheckResult {
    for (draft, (_, version, _)) in ledger.op(op).submission.events.iter().zip(&acked.events) {
        require(draft.expected.is_met_by(*version), "acked", "expectation", || {
            let (id, expected) = (draft.id, &draft.expected);
            format!("event {id:032x} expected {expected:?} and got version {version}")
        })?;
    }
    Ok(())
}

/// Checks an event that a read returned, and records its position.
///
/// # Errors
/// Fails if the event was never submitted, or has moved or changed.
pub fn check_read_event(ledger: &mut Ledger, seen: &SeenEvent) -> CheckResult<OpId> {
    let (op, nth) = provenance::find_submission(ledger, seen)?;
    let known = ledger.op_mut(op);
    if let Some(at) = known.timestamps.get_mut(nth) {
        let before = at.replace(seen.timestamp_ns);
        let is_unchanged = before.is_none_or(|before| before == seen.timestamp_ns);
        require(is_unchanged, "acked", "timestamp", || {
            format!("event {:032x}: {} ns, before {before:?}", seen.id, seen.timestamp_ns)
        })?;
    }
    if let Some(id) = seen.transaction_id {
        let before = *known.transaction_id.get_or_insert(id);
        require(before == id, "atomic", "transaction-id", || {
            format!("events of submission {op} have transaction ids {before:032x} and {id:032x}")
        })?;
    }
    let SeenEvent { partition, sequence, version, .. } = *seen;
    let place = EventPosition { partition, sequence, version, op, nth };
    ledger.record_position(seen.id, place)?;
    Ok(op)
}

/// Checks a partition's reported end against `floor`, the end that clients had observed before the request.
///
/// # Errors
/// Fails if `next` is below `floor`.
pub fn check_partition_end(partition: u16, next: u64, floor: u64) -> CheckResult {
    require(next >= floor, "acked", "lost", || {
        format!("partition {partition} goes up to {next}, but sequence {} was seen", floor - 1)
    })
}

/// Checks a stream's reported end against `floor`, the end that clients had observed before the request.
///
/// # Errors
/// Fails if `next` is below `floor`.
pub fn check_stream_end(stream: &StreamKey, next: u64, floor: u64) -> CheckResult {
    require(next >= floor, "acked", "lost", || {
        format!("stream {stream:?} goes up to {next}, but version {} was seen", floor - 1)
    })
}

/// Checks the lookup of an event that was acknowledged or read before the request.
///
/// # Errors
/// Fails if the event was not found.
pub fn check_found(id: u128, found: bool) -> CheckResult {
    require(found, "acked", "lost", || {
        format!("event {id:032x} was acknowledged or seen and is not found by its id")
    })
}
