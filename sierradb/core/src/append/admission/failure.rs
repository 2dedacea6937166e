//! Fails in-flight and waiting appends after a disk error, a shutdown, a full disk or a timeout.

use std::collections::BTreeSet;
use std::sync::Arc;

use sierradb_io::Mono;

use super::{Admission, HeldReply, ReplyBatch};
use crate::append::commits::{CommitFailure, CommitTracker};
use crate::append::health::Health;
use crate::append::planner::PlanStart;
use crate::base::error::AppendError;

impl Admission {
    /// Stops all appends after a failed write or sync. Appends whose write had begun fail with an unknown outcome. The
    /// others are rejected, because they will never be written.
    pub(crate) fn poison(&mut self, cause: &str, now: Mono, answers: &mut ReplyBatch) {
        if self.health.is_poisoned() {
            return;
        }
        self.health = Health::Poisoned { cause: cause.to_owned() };
        let bucket_id = self.bucket_id;
        let refusal = AppendError::ReadOnly { bucket_id, cause: cause.to_owned() };
        let unknown = |begun: Mono| AppendError::OutcomeUnknown {
            bucket_id,
            waited: now.since(begun),
            cause: cause.to_owned(),
        };
        // Entries before the first in-flight one are already synced and are being acknowledged.
        let after = self.in_flight.front().map_or(u64::MAX, |first| first.index - 1);
        if !self.in_flight.is_empty() {
            let ending = CommitFailure::Poisoned {
                begun_index: self.begun_index,
                cause: cause.to_owned(),
                at: now,
            };
            self.commits.fail_after(after, ending, &mut answers.wakers);
        }
        self.in_flight.clear();
        for (index, held) in self.held.split_off(&after.saturating_add(1)) {
            let is_begun = index <= self.begun_index;
            let error = |begun| if is_begun { unknown(begun) } else { refusal.clone() };
            for it in held {
                answers.push(it.waiter, Err(error(it.begun)));
            }
        }
        self.in_flight_bytes = 0;
        self.outbox.clear();
        self.reject_waiting(answers);
    }

    fn reject_waiting(&mut self, answers: &mut ReplyBatch) {
        let Some(refusal) = self.health.append_error(self.bucket_id) else { return };
        for it in self.waiting.drain(..) {
            answers.push(it.waiter, Err(refusal.clone()));
        }
    }

    /// Makes the bucket read-only. The writer must finish the in-flight appends or roll them back with
    /// [`Admission::reject_unwritten`].
    pub(crate) fn set_read_only(&mut self, cause: &str, answers: &mut ReplyBatch) {
        if !self.health.is_read_only() {
            self.health = Health::ReadOnly { cause: cause.to_owned() };
        }
        self.reject_waiting(answers);
    }

    /// Rolls back and rejects the planned entries that will not be written, because the disk is full or appends were
    /// stopped. New appends are rejected too, until [`Admission::set_space_health`] reports free space. The bucket's
    /// state becomes `health`, unless the bucket is already read-only or closing.
    pub(crate) fn reject_unwritten(
        &mut self,
        start: PlanStart,
        health: Health,
        answers: &mut ReplyBatch,
    ) {
        if self.health.is_poisoned() {
            return; // another task hit an error and has already failed all appends
        }
        assert!(self.begun_index <= start.last_index, "what may be on disk is not planned again");
        if self.health.depends_on_space() {
            self.health = health;
        }
        let Some(refusal) = self.health.append_error(self.bucket_id) else { return };
        let last_index = start.last_index;
        assert_eq!(self.planner.committed_index(), last_index, "all that is written is answered");
        let failure = CommitFailure::Refused(refusal.clone());
        self.commits.fail_after(last_index, failure, &mut answers.wakers);
        self.commits =
            Arc::new(CommitTracker::new(self.bucket_id, self.limits.timeout, last_index));
        self.in_flight.clear();
        for held in std::mem::take(&mut self.held).into_values().flatten() {
            answers.push(held.waiter, Err(refusal.clone()));
        }
        self.in_flight_bytes = 0;
        self.outbox.clear();
        self.space.last_ordinary_index = last_index;
        self.planner.reset(start);
        self.reject_waiting(answers);
    }

    /// Rejects new and waiting appends for shutdown. In-flight appends continue.
    pub(crate) fn close(&mut self, answers: &mut ReplyBatch) {
        if !self.health.is_read_only() {
            self.health = Health::Closing;
        }
        self.reject_waiting(answers);
    }

    /// Fails the appends that have timed out. Appends that were waiting for capacity, or for a log search to check
    /// their conditions, are rejected. Appends that were waiting for their commit get an unknown outcome.
    pub(crate) fn expire_overdue(&mut self, now: Mono, answers: &mut ReplyBatch) {
        let (bucket_id, timeout) = (self.bucket_id, self.limits.timeout);
        let is_late = |begun: Mono| now.since(begun) >= timeout;
        // If an append times out during the log search for its conditions, the appends that time out behind it in the
        // same partition also get `SlowConditions`.
        let (mut position, mut searched) = (0, BTreeSet::new());
        while let Some(waiting) = self.waiting.get(position) {
            if !is_late(waiting.job.begun) {
                position += 1;
                continue;
            }
            if let Some(waiting) = self.waiting.remove(position) {
                let partition_id = waiting.job.partition.get();
                if waiting.awaits_search() && searched.insert(partition_id) {
                    tracing::warn!(
                        partition = partition_id,
                        "a write timed out while the log was searched for its conditions, and delayed other appends to its partition; give each CHECK a TAG or a recent FROM"
                    );
                }
                let error = match searched.contains(&partition_id) {
                    true => AppendError::SlowConditions { partition_id },
                    false => AppendError::Busy { partition_id },
                };
                answers.push(waiting.waiter, Err(error));
            }
        }
        let unknown = |begun: Mono| AppendError::OutcomeUnknown {
            bucket_id,
            waited: now.since(begun),
            cause: "timed out waiting for the commit".to_owned(),
        };
        self.commits.expire_overdue(now, &mut answers.wakers);
        for held in self.held.values_mut() {
            let (late, rest) = std::mem::take(held).into_iter().partition(|it| is_late(it.begun));
            *held = rest;
            let late: Vec<HeldReply> = late;
            for it in late {
                answers.push(it.waiter, Err(unknown(it.begun)));
            }
        }
        self.held.retain(|_, held| !held.is_empty());
    }
}
