//! Appends that cannot be planned yet, because they need a disk read, a claim or a commit, are queued after others of their
//! partition, or exceed the in-flight limit.

use std::collections::VecDeque;

use sierradb_io::Mono;
use sierradb_protocol::PartitionId;

use super::{Admission, AppendRequest, BeingIndexed, HeldReply, ReplyBatch, Wakeups};
use crate::append::planner::{CommittedView, LookupRequest, LookupResults, PlanOutcome, Planner};
use crate::append::waiters::{PendingAppend, ReplySender};
use crate::base::error::AppendError;
use crate::base::knobs::LOOKS_AT_ONCE;
use crate::base::limits::MAX_WAITING_APPENDS;

/// A disk read that a waiting append needs. The start time and the partition identify the append.
pub(crate) type PendingLookup = (Mono, PartitionId, LookupRequest);

/// A queued append that could not be planned (checked, and assigned its versions) yet.
#[derive(Debug)]
pub(super) struct WaitingAppend {
    pub(super) job: AppendRequest,
    pub(super) waiter: ReplySender,
    /// The append's ticket from [`Claims`](crate::append::claims::Claims).
    ticket: u64,
    /// Whether the append waits for in-flight capacity. If so, all later appends queue behind it.
    is_for_room: bool,
    /// The data that must be read from disk before the append can be planned.
    need: Option<LookupRequest>,
    /// Whether the read for `need` is in progress or finished.
    is_read: bool,
    results: Option<LookupResults>,
    has_new_results: bool,
    /// The last sealed segment at the time `need` was determined.
    last_sealed: u64,
}

impl WaitingAppend {
    fn place(&self) -> (PartitionId, u64) {
        (self.job.partition, self.ticket)
    }

    fn has_unstarted_read(&self) -> bool {
        self.need.is_some() && !self.is_read
    }

    /// Whether the append waits for a log search that checks its conditions.
    pub(super) fn awaits_search(&self) -> bool {
        !self.is_for_room
            && self.results.is_none()
            && self.need.as_ref().is_some_and(|need| !need.searches.is_empty())
    }

    /// Returns true if it is pointless to retry planning this append until its disk read finishes. Returns false if the
    /// append needs only one stream's head, because an earlier append may have loaded that head meanwhile.
    fn awaits_read(&self) -> bool {
        let is_much = |need: &LookupRequest| {
            !need.ids.is_empty() || !need.searches.is_empty() || need.streams.len() > 1
        };
        self.results.is_none() && self.need.as_ref().is_some_and(is_much)
    }

    /// Requests a disk read for `need` plus all data that this append requested earlier. If each request replaced the
    /// previous one, two requests could alternate forever without both being satisfied.
    fn request_lookup(&mut self, need: LookupRequest) {
        if let (Some(earlier), Some(facts)) = (&mut self.need, &self.results) {
            earlier.skip_searched(facts);
        }
        let all = Some(self.need.iter().cloned().fold(need, LookupRequest::merge));
        self.is_read &= self.results.take().is_none() && all == self.need;
        self.need = all;
    }

    /// Discards disk read results from before the latest segment was sealed, because they do not cover that segment. If
    /// `may` is set, also recomputes the reads that the append needs, once per sealed segment. Returns true if they
    /// were recomputed.
    fn refresh_lookup(
        &mut self,
        planner: &mut Planner,
        view: &dyn CommittedView,
        may: bool,
    ) -> bool {
        let last_sealed = view.last_sealed();
        if self.results.take_if(|facts| facts.through_segment < last_sealed).is_some() {
            self.is_read = false;
        }
        if !may || self.last_sealed == last_sealed {
            return false;
        }
        self.last_sealed = last_sealed;
        if self.results.is_none()
            && let Some(need) =
                planner.predict_lookups(&self.job.transaction, self.place(), None, view)
        {
            self.request_lookup(need);
        }
        true
    }
}

impl Admission {
    pub(super) fn must_queue(&self, partition: PartitionId) -> bool {
        let mut waiting = self.waiting.iter();
        waiting.any(|waiting| waiting.is_for_room || waiting.job.partition == partition)
    }

    /// Queues a job behind others of its partition and prefetches the data it needs, so that pipelined appends do not
    /// wait for the disk one at a time.
    pub(super) fn enqueue_behind(
        &mut self,
        job: AppendRequest,
        ticket: u64,
        view: &dyn CommittedView,
    ) -> (PendingAppend, Wakeups) {
        let need =
            self.planner.predict_lookups(&job.transaction, (job.partition, ticket), None, view);
        self.enqueue(job, ticket, need, view)
    }

    /// Queues a job until its disk read finishes or there is in-flight capacity.
    pub(super) fn enqueue(
        &mut self,
        mut job: AppendRequest,
        ticket: u64,
        need: Option<LookupRequest>,
        view: &dyn CommittedView,
    ) -> (PendingAppend, Wakeups) {
        if self.waiting.len() >= MAX_WAITING_APPENDS {
            let busy = AppendError::Busy { partition_id: job.partition.get() };
            return (PendingAppend::ready(Err(busy)), Wakeups::default());
        }
        job.transaction.unshare_buffers();
        let wakes = Wakeups {
            reader: need.is_some(),
            writer: false,
            claims: self.planner.claims.has_queued(),
        };
        let is_for_room = !self.has_capacity();
        let (waiter, pending) = PendingAppend::with_sender(self.bucket_id);
        self.waiting.push_back(WaitingAppend {
            job,
            waiter,
            ticket,
            is_for_room,
            need,
            is_read: false,
            results: None,
            has_new_results: false,
            last_sealed: view.last_sealed(),
        });
        (pending, wakes)
    }

    /// Tries again to plan the waiting appends, in order of arrival.
    pub(crate) fn replan_waiting(
        &mut self,
        view: &dyn CommittedView,
        now_ns: u64,
        answers: &mut ReplyBatch,
    ) -> Wakeups {
        let mut wakes = Wakeups::default();
        if self.waiting.is_empty() {
            return wakes;
        }
        let mut looks = 0;
        let mut blocked: Vec<PartitionId> = Vec::new();
        let mut kept = VecDeque::new();
        while let Some(mut waiting) = self.waiting.pop_front() {
            waiting.is_for_room = !self.has_capacity();
            if waiting.is_for_room {
                kept.push_back(waiting);
                break;
            }
            let may_refresh = looks < LOOKS_AT_ONCE.get();
            looks += usize::from(waiting.refresh_lookup(&mut self.planner, view, may_refresh));
            let partition = waiting.job.partition;
            if !blocked.contains(&partition) && !waiting.awaits_read() {
                match self.try_replan(waiting, view, now_ns, answers) {
                    Ok(more) => {
                        wakes.writer |= more.writer;
                        continue;
                    }
                    Err(again) => waiting = *again,
                }
            }
            // A disk read may have shown that a stream is new, so claim its id before it is this append's turn.
            if std::mem::take(&mut waiting.has_new_results) && blocked.contains(&partition) {
                let (transaction, facts) = (&waiting.job.transaction, waiting.results.as_ref());
                self.planner.predict_lookups(transaction, waiting.place(), facts, view);
            }
            if !blocked.contains(&partition) {
                blocked.push(partition);
            }
            wakes.reader |= waiting.has_unstarted_read();
            kept.push_back(waiting);
        }
        kept.append(&mut self.waiting);
        self.waiting = kept;
        match self.waiting.front() {
            Some(oldest) => self.planner.claims.sweep(oldest.ticket),
            None => self.planner.claims.rest(),
        }
        wakes.claims = self.planner.claims.has_queued();
        wakes
    }

    /// Tries again to plan a waiting job. Returns the job as the error if it must keep waiting.
    fn try_replan(
        &mut self,
        mut waiting: WaitingAppend,
        view: &dyn CommittedView,
        now_ns: u64,
        answers: &mut ReplyBatch,
    ) -> Result<Wakeups, Box<WaitingAppend>> {
        let job = &waiting.job;
        if let Some(refusal) = self.rejection_for(&job.transaction) {
            answers.push(waiting.waiter, Err(refusal));
            return Ok(Wakeups::default());
        }
        let (index, reply) = match self.planner.plan(
            &job.transaction,
            waiting.place(),
            waiting.results.as_ref(),
            view,
            now_ns,
        ) {
            Ok(planned) => {
                let reply = Ok(planned.result(&job.transaction.events));
                let WaitingAppend { job, waiter, .. } = waiting;
                self.hold_reply(planned.index, HeldReply { waiter, reply, begun: job.begun });
                return Ok(self.queue_write(planned, job.transaction));
            }
            Err(PlanOutcome::Reply(reply)) => {
                answers.push(waiting.waiter, reply);
                return Ok(Wakeups::default());
            }
            Err(PlanOutcome::Held { index, error }) => (index, Err(error)),
            Err(PlanOutcome::RetryOf { index }) => {
                match self.retry_reply(&job.transaction, index) {
                    Ok(reply) => (index, reply),
                    Err(BeingIndexed) => {
                        (waiting.need, waiting.is_read, waiting.results) = (None, false, None);
                        return Err(Box::new(waiting));
                    }
                }
            }
            Err(PlanOutcome::AfterCommit | PlanOutcome::NeedsVerdict) => {
                return Err(Box::new(waiting));
            }
            Err(PlanOutcome::NeedsLookup(need)) => {
                waiting.request_lookup(need);
                return Err(Box::new(waiting));
            }
        };
        let WaitingAppend { job, waiter, .. } = waiting;
        self.hold_reply(index, HeldReply { waiter, reply, begun: job.begun });
        Ok(Wakeups::default())
    }

    /// Returns up to `count` pending disk reads, oldest first. Each is returned only once.
    pub(crate) fn take_lookups(&mut self, count: usize) -> Vec<PendingLookup> {
        let mut needs = Vec::new();
        for waiting in &mut self.waiting {
            if needs.len() >= count {
                break;
            }
            if let (Some(need), false) = (&waiting.need, waiting.is_read) {
                needs.push((waiting.job.begun, waiting.job.partition, need.clone()));
                waiting.is_read = true;
            }
        }
        needs
    }

    /// Delivers the result of a disk read to the waiting append that requested it, identified by its start time,
    /// partition and request. A read error fails the append.
    pub(crate) fn complete_lookup(
        &mut self,
        (begun, partition, need): PendingLookup,
        facts: Result<LookupResults, AppendError>,
        answers: &mut ReplyBatch,
    ) {
        let found = self.waiting.iter().position(|waiting| {
            waiting.is_read
                && waiting.results.is_none()
                && waiting.job.begun == begun
                && waiting.job.partition == partition
                && waiting.need.as_ref() == Some(&need)
        });
        let Some(position) = found else { return };
        match facts {
            Ok(facts) => {
                if let Some(waiting) = self.waiting.get_mut(position) {
                    (waiting.results, waiting.has_new_results) = (Some(facts), true);
                }
            }
            Err(error) => {
                if let Some(waiting) = self.waiting.remove(position) {
                    answers.push(waiting.waiter, Err(error));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
