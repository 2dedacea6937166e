//! Admission control for the appends of one bucket.
//!
//! An [`Admission`] keeps the planner, the entries in flight and the waiting appends behind one lock. The task that
//! submits an append plans it at once. The writer takes the planned entries in batches, and after the commit they are
//! removed and their clients get their replies. An append that needs no disk read therefore changes threads only twice:
//! to the writer and back.
//!
//! An append waits if planning it needs a disk read or a [claim](super::claims), or if too many entries or bytes are in
//! flight. A reply that depends on an uncommitted entry is held until that entry commits, and does not block other appends.
//!
//! A bucket reads from disk for up to 16 waiting appends at a time.
//!
//! Invariants:
//! - Appends to one partition are planned in order of arrival: if one waits, later ones wait too. Pipelined appends get
//!   the same sequences and versions as if they were sent one at a time.
//! - The lock order is the admission, then the segment lock for reading, then briefly the head cache or a shard of the
//!   block cache. No lock is held across an await.
//! - After a disk error, an append whose write has begun is reported as having an unknown outcome, never as rejected.

mod disk_space;
mod failure;
mod leadership;
mod waiting;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use sierradb_io::Mono;
use sierradb_protocol::PartitionId;

use self::disk_space::SpacePolicy;
pub(crate) use self::waiting::PendingLookup;
use self::waiting::WaitingAppend;
use crate::append::claims::Claims;
use crate::append::commits::{CommitFailure, CommitTracker};
use crate::append::frames::{PendingFrames, WriteQueue};
use crate::append::health::Health;
use crate::append::idempotency::{self, RetryMatch};
use crate::append::planned::PlannedEntry;
use crate::append::planner::{CommittedView, PlanOutcome, Planner};
use crate::append::waiters::{AppendReply, PendingAppend, ReplySender};
use crate::base::error::AppendError;
use crate::base::intersection::smallest_common;
use crate::base::knobs::MAX_IN_FLIGHT_BYTES;
use crate::base::transaction::Transaction;

/// An append that has been submitted but not yet planned (checked, and assigned its versions and sequences).
#[derive(Debug)]
pub(crate) struct AppendRequest {
    pub(crate) transaction: Transaction,
    pub(crate) partition: PartitionId,
    pub(crate) begun: Mono,
}

/// A reply that is held until an entry commits.
#[derive(Debug)]
struct HeldReply {
    waiter: ReplySender,
    reply: AppendReply,
    begun: Mono,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct AdmissionLimits {
    /// The maximum number of entries in flight.
    pub(crate) in_flight: usize,
    /// The longest time an append may wait to be admitted and synced.
    pub(crate) timeout: Duration,
}

/// A bucket's planner, in-flight entries and waiting appends, which share one lock.
#[derive(Debug)]
pub(crate) struct Admission {
    bucket_id: u16,
    limits: AdmissionLimits,
    pub(super) planner: Planner,
    health: Health,
    pub(crate) space: SpacePolicy,
    /// The planned entries that are not yet committed, in index order.
    pub(super) in_flight: VecDeque<PlannedEntry>,
    pub(super) in_flight_bytes: u64,
    /// The frames of the in-flight entries that the writer has not taken yet.
    outbox: WriteQueue,
    /// The number of frames in the outbox at which the writer is woken.
    wake_at: usize,
    /// The commit progress, shared with the callers that wait for in-flight entries.
    commits: Arc<CommitTracker>,
    pub(super) leading: Leadership,
    /// The index of the last entry that this process has started to write.
    begun_index: u64,
    waiting: VecDeque<WaitingAppend>,
    held: BTreeMap<u64, Vec<HeldReply>>,
}

/// Whether this node is the bucket's leader, and so may plan its appends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Leadership {
    Standalone,
    Leader(u64),
    NotLeader,
}

/// Signals that a committed entry has left the in-flight queue, and another thread is still adding it to the index. An
/// append that refers to the entry must wait until [`Admission::release_applied`].
struct BeingIndexed;

/// The background tasks that the caller must wake.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Wakeups {
    /// The writer has frames to write.
    pub(crate) writer: bool,
    /// A waiting append needs a disk read.
    pub(crate) reader: bool,
    /// A waiting append needs a stream id claimed or looked up.
    pub(crate) claims: bool,
}

impl Admission {
    pub(crate) fn new(
        bucket_id: u16,
        limits: AdmissionLimits,
        planner: Planner,
        health: Health,
    ) -> Self {
        let commits = CommitTracker::new(bucket_id, limits.timeout, planner.committed_index());
        Self {
            commits: Arc::new(commits),
            bucket_id,
            limits,
            planner,
            health,
            space: SpacePolicy::default(),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            outbox: WriteQueue::default(),
            wake_at: 1,
            leading: Leadership::Standalone,
            begun_index: 0,
            waiting: VecDeque::new(),
            held: BTreeMap::new(),
        }
    }

    pub(crate) fn claims(&mut self) -> &mut Claims {
        &mut self.planner.claims
    }

    /// The longest time that an append may wait.
    pub(crate) fn timeout(&self) -> Duration {
        self.limits.timeout
    }

    pub(crate) fn health(&self) -> &Health {
        &self.health
    }

    /// Returns the number of entries that are planned but not yet indexed.
    pub(crate) fn in_flight_count(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns the log index of the last entry that is planned but not yet indexed.
    pub(crate) fn last_in_flight(&self) -> Option<u64> {
        self.in_flight.back().map(|planned| planned.index)
    }

    pub(crate) fn queued_count(&self) -> usize {
        self.outbox.len()
    }

    /// Returns true if at least `count` entries (minimum 1) are queued for the writer. Otherwise the writer is woken
    /// once that many are queued.
    pub(crate) fn has_queued(&mut self, count: usize) -> bool {
        self.wake_at = count.max(1);
        self.outbox.len() >= self.wake_at
    }

    pub(crate) fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    /// Returns true if no append is in flight or waiting, and no reply is waiting for a commit.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.waiting.is_empty() && self.held.is_empty()
    }

    /// Plans, queues or rejects an append. Returns its pending result and the tasks to wake.
    pub(crate) fn submit(
        &mut self,
        job: AppendRequest,
        view: &dyn CommittedView,
        now_ns: u64,
    ) -> (PendingAppend, Wakeups) {
        if let Some(refusal) = self.rejection_for(&job.transaction) {
            return (PendingAppend::ready(Err(refusal)), Wakeups::default());
        }
        let ticket = self.planner.claims.take_ticket();
        if self.must_queue(job.partition) {
            return self.enqueue_behind(job, ticket, view);
        }
        if !self.has_capacity() {
            return self.enqueue(job, ticket, None, view);
        }
        match self.planner.plan(&job.transaction, (job.partition, ticket), None, view, now_ns) {
            Ok(planned) => {
                let result = planned.result(&job.transaction.events);
                let commits = Arc::clone(&self.commits);
                let pending =
                    PendingAppend::awaiting_commit(commits, planned.index, job.begun, result);
                (pending, self.queue_write(planned, job.transaction))
            }
            Err(PlanOutcome::Reply(answer)) => (PendingAppend::ready(answer), Wakeups::default()),
            Err(PlanOutcome::NeedsLookup(need)) => self.enqueue(job, ticket, Some(need), view),
            Err(PlanOutcome::AfterCommit | PlanOutcome::NeedsVerdict) => {
                self.enqueue(job, ticket, None, view)
            }
            Err(PlanOutcome::RetryOf { index }) => {
                match self.retry_reply(&job.transaction, index) {
                    Ok(answer) => (self.defer_reply(index, answer, job.begun), Wakeups::default()),
                    Err(BeingIndexed) => self.enqueue(job, ticket, None, view),
                }
            }

            Err(PlanOutcome::Held { index, error }) => {
                (self.defer_reply(index, Err(error), job.begun), Wakeups::default())
            }
        }
    }

    fn defer_reply(&mut self, index: u64, reply: AppendReply, begun: Mono) -> PendingAppend {
        let (waiter, pending) = PendingAppend::with_sender(self.bucket_id);
        self.hold_reply(index, HeldReply { waiter, reply, begun });
        pending
    }

    fn has_capacity(&self) -> bool {
        self.in_flight.len() < self.limits.in_flight
            && self.in_flight_bytes < MAX_IN_FLIGHT_BYTES.get()
    }

    /// Queues a planned entry for the writer. Keeps only the parts of the transaction needed to recognize a retry.
    fn queue_write(&mut self, mut planned: PlannedEntry, mut transaction: Transaction) -> Wakeups {
        self.outbox.push(&planned, |body| planned.put_body(&transaction.events, body));
        if transaction.has_client_ids() {
            transaction.unshare_buffers();
            planned.drafts = transaction.events;
        }
        self.in_flight_bytes += planned.frame_len();
        self.in_flight.push_back(planned);
        // Wake the writer only when the queue reaches the threshold. Above the threshold it is already awake.
        Wakeups { writer: self.outbox.len() == self.wake_at, ..Wakeups::default() }
    }

    fn hold_reply(&mut self, index: u64, held: HeldReply) {
        self.held.entry(index).or_default().push(held);
    }

    /// Returns the reply for a transaction that shares an event id with entry `index`, to be sent once that entry
    /// commits. A retry gets the original result, and any other transaction is rejected as a duplicate.
    fn retry_reply(
        &self,
        transaction: &Transaction,
        index: u64,
    ) -> Result<AppendReply, BeingIndexed> {
        let Some(planned) = self.in_flight_entry(index) else { return Err(BeingIndexed) };
        let entry = planned.to_log_entry();
        let same = idempotency::compare_in_flight(transaction, &entry, index);
        if let Ok(RetryMatch::Same(result)) = same {
            return Ok(Ok(result));
        }
        let ids = transaction.events.iter().map(|draft| draft.event_id);
        let event_id = smallest_common(ids, planned.client_ids()).unwrap_or_default();
        Ok(Err(AppendError::Duplicate { event_id, partition_id: planned.fields.partition }))
    }

    pub(crate) fn in_flight_entry(&self, index: u64) -> Option<&PlannedEntry> {
        let first = self.in_flight.front()?.index;
        let position = usize::try_from(index.checked_sub(first)?).ok()?;
        self.in_flight.get(position)
    }

    pub(crate) fn recycle_buffer(&mut self, memory: Option<Vec<u8>>) {
        if let Some(memory) = memory {
            self.outbox.recycle_buffer(memory);
        }
    }

    pub(crate) fn take_batch(&mut self) -> PendingFrames {
        self.outbox.take_batch()
    }

    /// Records that the entries up to `index` are about to be written. Returns `false` if the bucket is poisoned
    /// (stopped by a disk error). This and `poison` run under the same lock, so `poison` knows exactly which entries
    /// may be on disk.
    pub(crate) fn begin_write(&mut self, index: u64) -> bool {
        if self.health.is_poisoned() {
            return false;
        }
        self.begun_index = index;
        true
    }

    /// Moves the durable entries up to `index` into `out` for indexing. The planner keeps treating them as in flight
    /// until [`Admission::release_applied`].
    pub(crate) fn take_committed(&mut self, index: u64, out: &mut Vec<PlannedEntry>) {
        out.reserve(self.in_flight.partition_point(|planned| planned.index <= index));
        while let Some(planned) = self.in_flight.pop_front_if(|first| first.index <= index) {
            let is_taken = self.in_flight.len() >= self.outbox.len();
            assert!(is_taken, "entry {} was committed before it was written", planned.index);
            self.in_flight_bytes -= planned.frame_len();
            out.push(planned);
        }
    }

    /// Releases the entries `applied` once they are in the index of `segment`, and collects the replies that waited for
    /// them.
    pub(crate) fn release_applied(
        &mut self,
        applied: &[PlannedEntry],
        segment: u64,
        answers: &mut ReplyBatch,
    ) {
        self.planner.release_applied(applied, segment);
        let last = self.planner.committed_index();
        while let Some(first) = self.held.first_entry().filter(|first| *first.key() <= last) {
            for held in first.remove() {
                answers.push(held.waiter, held.reply);
            }
        }
        self.commits.commit(last, &mut answers.wakers);
        if self.in_flight.is_empty() && !self.health.is_poisoned() {
            self.planner.assert_idle();
        }
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let mut answers = ReplyBatch::default();
        self.commits.fail_after(0, CommitFailure::Abandoned, &mut answers.wakers);
        answers.send();
    }
}

/// Replies to send and tasks to wake after the admission lock is released.
#[derive(Debug, Default)]
pub(crate) struct ReplyBatch {
    pub(super) replies: Vec<(ReplySender, AppendReply)>,
    pub(super) wakers: Vec<Waker>,
}

impl ReplyBatch {
    pub(super) fn push(&mut self, waiter: ReplySender, answer: AppendReply) {
        self.replies.push((waiter, answer));
    }

    pub(crate) fn send(mut self) {
        self.wake_all();
        for (waiter, answer) in std::mem::take(&mut self.replies) {
            waiter.send(answer);
        }
    }

    fn wake_all(&mut self) {
        while let Some(waker) = self.wakers.pop() {
            waker.wake();
        }
    }
}

impl Drop for ReplyBatch {
    /// Calls the remaining wakers, even during a panic. They are no longer registered anywhere else, so their tasks
    /// would otherwise never wake.
    fn drop(&mut self) {
        self.wake_all();
    }
}

#[cfg(test)]
mod tests;
