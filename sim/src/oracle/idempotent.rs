//! P7: a retried transaction gets its original reply, and an id reused with different content is rejected.

use super::ledger::{Ledger, OpId};
use crate::history::{AppendAck, AppendFailure};
use crate::violation::{CheckResult, require};

/// Checks that an acknowledgement correctly reports the append as new or as a duplicate. Call it before recording the
/// acknowledgement in `ledger`. `was_stored` is true if the submission was known to be stored when the attempt began.
///
/// # Errors
/// Fails if a first attempt is reported as a duplicate, a stored submission is reported as new, or another event's id
/// was accepted.
pub fn check_ack(ledger: &Ledger, op: OpId, acked: &AppendAck, was_stored: bool) -> CheckResult {
    let known = ledger.op(op);
    let is_first = known.attempts == 1;
    require(!(is_first && acked.is_duplicate), "idempotent", "invented-duplicate", || {
        format!("the only attempt of submission {op} was reported as a duplicate")
    })?;
    for draft in &known.submission.events {
        let other = ledger.position(draft.id).filter(|place| place.op != op);
        require(other.is_none(), "idempotent", "accepted-conflict", || {
            let id = draft.id;
            format!("event {id:032x} of submission {op} is stored as another event: {other:?}")
        })?;
    }
    require(!was_stored || acked.is_duplicate, "idempotent", "stored-twice", || {
        format!("submission {op} was already stored but is acknowledged as new: {acked:?}")
    })
}

/// Checks the rejection of an append.
///
/// # Errors
/// Fails if the submissions so far do not justify the rejection.
pub fn check_rejection(
    ledger: &Ledger,
    op: OpId,
    failure: &AppendFailure,
    was_stored: bool,
) -> CheckResult {
    let known = ledger.op(op);
    let ids = known.submission.events.iter().map(|draft| draft.id);
    match failure {
        AppendFailure::Duplicate => {
            let other = |id| ledger.submissions_of(id).iter().any(|(other, _)| *other != op);
            require(ids.clone().any(other), "idempotent", "invented-conflict", || {
                format!("submission {op} got a conflict, but no other used its event ids")
            })
        }
        AppendFailure::WrongVersion { .. } | AppendFailure::KeyMismatch => {
            require(!was_stored, "idempotent", "first-answer-lost", || {
                format!("submission {op} is stored, but its retry got {failure:?}")
            })
        }
        AppendFailure::Busy
        | AppendFailure::Unavailable
        | AppendFailure::TooLarge
        | AppendFailure::Unreadable
        | AppendFailure::Unknown => Ok(()),
    }
}
