//! P7: a retried transaction gets its original reply, and an id reused with different content is rejected.

use super::ledger::{Ledger, OpId};
use crate::history::{Acked, Failure};
use crate::violation::{Checked, require};

/// Checks that an acknowledgement correctly reports the append as new or as a duplicate. Call it before recording the
/// acknowledgement in `ledger`. `was_stored` is true if the submission was known to be stored when the attempt began.
///
/// # Errors
/// Fails if a first attempt is reported as a duplicate, a stored submission is reported as new, or another event's id
/// was accepted.
pub fn answered(ledger: &Ledger, op: OpId, acked: &Acked, was_stored: bool) -> Checked {
    let known = ledger.op(op);
    let is_first = known.attempts == 1;
    require(!(is_first && acked.is_duplicate), "idempotent", "invented-duplicate", || {
        format!("the only attempt of submission {op} was reported as a duplicate")
    })?;
    for draft in &known.submission.events {
        let other = ledger.place(draft.id).filter(|place| place.op != op);
        require(other.is_none(), "idempotent", "accepted-conflict", || {
            format!(
                "event {:032x} of submission {op} is stored as another event: {other:?}",
                draft.id
            )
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
pub fn refused(ledger: &Ledger, op: OpId, failure: &Failure, was_stored: bool) -> Checked {
    let known = ledger.op(op);
    let ids = known.submission.events.iter().map(|draft| draft.id);
    match failure {
        Failure::Duplicate => {
            let other = |id| ledger.submissions_of(id).iter().any(|(other, _)| *other != op);
            require(ids.clone().any(other), "idempotent", "invented-conflict", || {
                format!("submission {op} got a conflict, but no other used its event ids")
            })
        }
        Failure::WrongVersion { .. } | Failure::KeyMismatch => {
            require(!was_stored, "idempotent", "first-answer-lost", || {
                format!("submission {op} is stored, but its retry got {failure:?}")
            })
        }
        Failure::Busy
        | Failure::Unavailable
        | Failure::TooLarge
        | Failure::Unreadable
        | Failure::Unknown => Ok(()),
    }
}
