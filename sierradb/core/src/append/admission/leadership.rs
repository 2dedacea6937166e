//! Starts accepting appends when this node becomes the bucket's leader, and stops accepting them when it steps down.

use std::sync::Arc;
use std::time::Duration;

use super::{Admission, Leadership, ReplyBatch};
use crate::append::commits::{CommitFailure, CommitTracker};
use crate::append::health::Health;
use crate::append::planner::PlanStart;
use crate::base::error::{AppendError, ReadError};

impl Admission {
    /// In a cluster, rejects an append unless this node leads the bucket in `term`, the term that the sender expects.
    pub(crate) fn require_leader(&self, term: Option<u64>) -> Result<(), AppendError> {
        let is_here = match (self.leading, term) {
            (Leadership::Standalone, _) => true,
            (Leadership::Leader(leading), Some(term)) => leading == term,
            (Leadership::Leader(_), None) | (Leadership::NotLeader, _) => false,
        };
        is_here.then_some(()).ok_or(AppendError::NotLeader { bucket_id: self.bucket_id })
    }

    /// Starts accepting appends in `term`. All entries up to `start` must be committed and indexed.
    pub(crate) fn become_leader(&mut self, term: u64, start: PlanStart) {
        assert!(self.is_idle(), "appends are in work of a time when this node did not lead");
        let last_index = start.last_index;
        self.commits =
            Arc::new(CommitTracker::new(self.bucket_id, self.limits.timeout, last_index));
        self.begun_index = last_index;
        self.planner.restart(start);
        self.leading = Leadership::Leader(term);
    }

    pub(crate) fn is_standalone(&self) -> bool {
        self.leading == Leadership::Standalone
    }

    pub(crate) fn last_planned(&self) -> u64 {
        self.planner.last_index()
    }

    /// Returns `Ok` once all entries up to `index` that were planned in `term` are visible or rolled back, and `None`
    /// until then. Returns an error if leadership was lost or the bucket is poisoned.
    pub(crate) fn outcome_through(
        &self,
        index: u64,
        term: Option<u64>,
    ) -> Option<Result<(), ReadError>> {
        let bucket_id = self.bucket_id;
        if self.require_leader(term).is_err() {
            return Some(Err(ReadError::NoLeader { bucket_id }));
        }
        if self.planner.committed_index() >= index.min(self.last_planned()) {
            return Some(Ok(()));
        }
        let Health::Poisoned { cause } = &self.health else { return None };
        let cause = format!("{cause}; check the disk, then restart the server");
        Some(Err(ReadError::Unsettled { bucket_id, cause }))
    }

    /// Accepts appends again after the corruption that made the bucket read-only is repaired.
    pub(crate) fn resume_after_repair(&mut self) {
        if let Health::ReadOnly { .. } = self.health {
            self.health = Health::Serving;
        }
    }

    /// Steps down as leader. In-flight appends fail with an unknown outcome, and unplanned appends are rejected.
    pub(crate) fn step_down(&mut self, answers: &mut ReplyBatch) {
        self.leading = Leadership::NotLeader;
        self.planner.claims.clear();
        let bucket_id = self.bucket_id;
        let refusal = AppendError::NotLeader { bucket_id };
        let cause = "this node no longer leads the bucket".to_owned();
        let unknown = AppendError::OutcomeUnknown { bucket_id, waited: Duration::ZERO, cause };
        let after = self.planner.committed_index();
        let failure = CommitFailure::Refused(unknown.clone());
        self.commits.fail_after(after, failure, &mut answers.wakers);
        self.commits = Arc::new(CommitTracker::new(self.bucket_id, self.limits.timeout, after));
        self.in_flight.clear();
        self.in_flight_bytes = 0;
        self.outbox.clear();
        for held in std::mem::take(&mut self.held).into_values().flatten() {
            // A held success reply depends on an in-flight entry (the append's own, or the original of a retry), so its
            // outcome is now unknown.
            let error = if held.reply.is_ok() { &unknown } else { &refusal };
            answers.push(held.waiter, Err(error.clone()));
        }
        for waiting in self.waiting.drain(..) {
            answers.push(waiting.waiter, Err(refusal.clone()));
        }
    }
}
