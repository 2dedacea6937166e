//! Checks the conditions of a transaction.
//!
//! A condition on a stream is checked like an expected version. A condition that no event matches a selector holds if
//! neither a committed event nor one in flight can match:
//! - For committed events, the tags in memory often prove that. Otherwise the caller searches the log outside the lock, in one
//!   pass for all conditions, and the planner then checks what was committed since.
//! - If an entry in flight may match, the transaction waits for its commit. So a refusal always rests on a committed event.
//!
//! Later appends to the partition wait behind a waiting transaction, so the part of the log that is left to check shrinks.
//!
//! Without tags, any entry of the partition that is in flight may match.

use sierradb_protocol::{Condition, Key, Selector};

use super::{PlanAttempt, PlanOutcome, Planner, check_key, check_version};
use crate::base::error::AppendError;
use crate::base::hash::{TermKind, term_hash};

/// A log search that must run before a condition can be checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConditionSearch {
    pub(crate) selector: Selector,
    /// The transaction's partition key, to which the search is limited. It is the same for all conditions of the
    /// transaction.
    pub(crate) key: Key,
    /// The sequence at which the search starts. No earlier event violates the condition.
    pub(crate) start: u64,
}

/// The result of searching the log for events that violate a condition.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SearchOutcome {
    /// The event with this sequence breaks the condition.
    Match(u64),
    /// No event before this sequence breaks the condition.
    ClearUntil(u64),
}

impl Planner {
    /// Checks the conditions against in-memory data, and records in `attempt` the disk reads needed for the rest.
    pub(super) fn check_conditions(
        &self,
        attempt: &mut PlanAttempt<'_>,
    ) -> Result<(), PlanOutcome> {
        let transaction = attempt.transaction;
        let mut must_wait = false;
        for (nth, condition) in transaction.conditions().iter().enumerate() {
            match condition {
                Condition::Stream { stream_id, expected } => {
                    match self.stream_state(attempt, stream_id, None) {
                        Some(stream) => {
                            check_key(transaction, stream_id, &stream)?;
                            check_version(transaction, stream_id, *expected, stream.standing)?;
                        }
                        None => attempt.request_head(stream_id),
                    }
                }
                Condition::Absent { selector, from } => {
                    let partition_id = attempt.partition.get();
                    if *from > self.next_sequence(attempt.partition) {
                        let error = AppendError::BeyondEnd { partition_id, from: *from };
                        return Err(PlanOutcome::Reply(Err(error)));
                    }
                    let start = self.check_committed(attempt, nth, selector, *from)?;
                    must_wait |= self.may_match_in_flight(attempt, selector, start);
                }
            }
        }
        if must_wait && attempt.need.is_none() { Err(PlanOutcome::AfterCommit) } else { Ok(()) }
    }

    /// Records the disk reads that the conditions need, without evaluating the conditions.
    pub(super) fn request_condition_reads(&self, attempt: &mut PlanAttempt<'_>) {
        let transaction = attempt.transaction;
        if transaction.is_note() {
            return drop(self.check_homes(attempt));
        }
        for (nth, condition) in transaction.conditions().iter().enumerate() {
            match condition {
                Condition::Stream { stream_id, .. }
                    if self.stream_state(attempt, stream_id, None).is_none() =>
                {
                    attempt.request_head(stream_id);
                }
                Condition::Stream { .. } => {}
                Condition::Absent { selector, from } => {
                    drop(self.check_committed(attempt, nth, selector, *from))
                }
            }
        }
    }

    /// Checks condition `nth` against committed events, and returns the first sequence that is left to check.
    fn check_committed(
        &self,
        attempt: &mut PlanAttempt<'_>,
        nth: usize,
        selector: &Selector,
        from: u64,
    ) -> Result<u64, PlanOutcome> {
        let partition = attempt.partition;
        let end = attempt.view.committed_end(partition);
        let start = match attempt.facts.and_then(|facts| facts.searches.get(&nth)) {
            Some(&SearchOutcome::Match(sequence)) => {
                let (partition_id, matched) = (partition.get(), selector.to_string());
                let error = AppendError::ConditionFailed { partition_id, sequence, matched, from };
                return Err(PlanOutcome::Reply(Err(error)));
            }

            Some(&SearchOutcome::ClearUntil(sequence)) => sequence.max(from),
            None => from,
        };
        let lacks = |hash| attempt.view.live_lacks_tag(partition, hash, start..end);
        if start < end && !self.tag_hashes(partition.get(), selector).any(lacks) {
            let key = attempt.transaction.key();
            let need = ConditionSearch { selector: selector.clone(), key, start };
            attempt.lookup_mut().searches.insert(nth, need);
        }
        Ok(start.max(end))
    }

    fn may_match_in_flight(
        &self,
        attempt: &PlanAttempt<'_>,
        selector: &Selector,
        start: u64,
    ) -> bool {
        let is_in_flight =
            |hash| self.overlay.last_with_tag(hash).is_some_and(|last| last >= start);
        start < self.next_sequence(attempt.partition)
            && self.tag_hashes(attempt.partition.get(), selector).all(is_in_flight)
    }

    fn tag_hashes(&self, partition: u16, selector: &Selector) -> impl Iterator<Item = u64> {
        let seed = self.hash_seed;
        selector.tags.iter().map(move |tag| term_hash(seed, TermKind::Tag, partition, tag))
    }
}
