//! P2: every event that is returned or recovered was submitted, byte for byte.

use super::ledger::{Ledger, OpId, OpOutcome};
use crate::history::{SeenEvent, Submission, SubmittedEvent};
use crate::violation::{CheckResult, Violation};

/// Returns the submission that an event came from, and the event's index in it.
///
/// # Errors
/// Fails if the event was never submitted, was rejected on every attempt, or differs in any byte.
pub fn find_submission(ledger: &Ledger, seen: &SeenEvent) -> CheckResult<(OpId, usize)> {
    let candidates = ledger.submissions_of(seen.id);
    let mut difference = "no client submitted this event id".to_owned();
    let unnamed = ledger.find_without_id(&seen.metadata).filter(|_| candidates.is_empty());
    for (op, nth) in candidates.iter().chain(&unnamed) {
        let known = ledger.op(*op);
        let Some(draft) = known.submission.events.get(*nth) else { continue };
        match differing_field(&known.submission, draft, seen) {
            Some(field) => difference = format!("its {field} differs from what was submitted"),
            None if known.outcome == OpOutcome::Refused => {
                difference = "every attempt to append it was rejected".to_owned();
            }
            None => return Ok((*op, *nth)),
        }
    }
    let (id, partition, sequence) = (seen.id, seen.partition, seen.sequence);
    let detail = format!("event {id:032x} at {partition}/{sequence}: {difference}");
    Err(Violation::new("invention", "event", detail))
}

/// Returns the name of the first field in which `seen` differs from what was submitted.
pub fn differing_field(
    submission: &Submission,
    draft: &SubmittedEvent,
    seen: &SeenEvent,
) -> Option<&'static str> {
    let is_blank = seen.is_erased && seen.is_removable() && *seen == seen.clone().into_erased();
    let checks = [
        ("partition", submission.partition == seen.partition),
        ("partition key", submission.partition_key == seen.partition_key),
        ("stream", draft.stream.as_bytes() == seen.stream),
        ("name", draft.name.as_bytes() == seen.name),
        ("metadata", is_blank || draft.metadata == seen.metadata),
        ("payload", is_blank || draft.payload == seen.payload),
        ("list of tags", is_blank || draft.tags == seen.tags),
        ("erased marker", seen.is_erased == is_blank),
        ("timestamp", draft.timestamp_ns.is_none_or(|at| at == seen.timestamp_ns)),
    ];
    checks.into_iter().find(|(_, equal)| !equal).map(|(field, _)| field)
}
