//! Sends a batch of appends to the leader of its bucket, and retries until each has a definite result or times out.
//!
//! One task handles each [batch](crate::append::batch). If this node is the leader, an attempt plans the appends
//! locally; otherwise it is a request to the leader, which [`reply`] handles. An attempt can end with an unknown
//! outcome, because the leader was deposed or cannot be reached. The task then [asks the current
//! leader](crate::append::retry_check) what is stored, and retries with the same event ids. That leader either has the
//! append in its log and returns the original result, or the earlier attempt can never be stored.
//!
//! An attempt may take 2 s and is forwarded only once. The deadline is `replication.buffer_timeout_ms`. An append that
//! depends on an unreadable event waits for the repair: it gets `READERR` only at its deadline, or if no other copy
//! exists. The requests of groups, erasures and trims wait in the same way.
//!
//! Conditions are not stored. They travel in their own kind of message, so a leader that does not know them cannot
//! store the write unchecked. Before a refusal, the leader also waits for the stream's entries in flight, which
//! followers may already serve.
//!
//! # Invariants
//!
//! - An attempt is valid for one term. A leader in another term refuses it, so a delayed attempt cannot store an append
//!   that has since been refused.
//! - A refusal that depends on stored events, such as a wrong version, is returned only after a quorum has confirmed
//!   the leader. A deposed leader may not know the newest events.
//! - While an earlier attempt may still be stored, the deadline yields "outcome unknown", never a refusal.
//! - Appends of a bucket take effect in the order of its [queue](crate::append::queue), with or without retries.
//! - An append with conditions is sent only to a leader that checks them. The other appends of its batch go on.

use std::sync::Arc;
use std::time::Duration;

use sierradb::internal::{Arrival, Feature};
use sierradb::{AppendError, AppendResult, PendingAppend, Transaction};
use sierradb_io::{Fut, Mono, NodeId, TaskName, mutant, site};
use tokio::sync::oneshot;

use super::batch::{AppendBatch, AppendReply, ReplySender};

use super::queue::{AppendQueue, QueueSlot};
use crate::base::NodeContext;
use crate::base::limits::{CALL_TIMEOUT, LEADER_WAIT};
use crate::leadership::Leaders;
use crate::message::transactions::{self, DecodeError};
use crate::message::{Rpc, WireAppendError, WireAppendResult};
use crate::peers::{CallId, Peers};
use crate::replication::{ReplicaHandle, Replicas};

/// The predecessor of a request that is outside the order of its sender's [queue](crate::append::queue).
const UNORDERED: u64 = u64::MAX;

pub(crate) struct ForwardedBatch {
    pub(crate) bucket_id: u16,
    arrival: Arrival,
    deadline: Mono,
    pub(crate) place: QueueSlot,
    answers: ReplySender,
    /// The unanswered appends, in order.
    left: Vec<UnansweredAppend>,
    /// Whether an attempt was made, so that some appends may be stored.
    was_sent: bool,
    /// The node id and term of the leader that has told this node which of the appends are stored. Each new attempt
    /// resets this to `None`.
    checked_with: Option<(NodeId, u64)>,
}

struct UnansweredAppend {
    /// The append's position in the batch.
    number: usize,
    transaction: Transaction,
    /// The error of an earlier attempt that may have stored the append.
    unresolved: Option<AppendError>,
    last_refusal: Option<AppendError>,
}

struct AppendAttempt {
    /// The leader that the attempt went to, and its term.
    leader: (NodeId, u64),
    /// One outcome per unanswered append. Appends without an outcome stay unanswered.
    outcomes: Fut<'static, Vec<Outcome>>,
}

enum Outcome {
    /// A definite result.
    Final(AppendReply),
    /// The append was not stored, and a retry may succeed.
    NotStored(AppendError),
    /// The append may or may not be stored.
    Unknown(AppendError),
}

impl ForwardedBatch {
    fn new(bucket_id: u16, (place, batch): (QueueSlot, AppendBatch), timeout: Duration) -> Self {
        let AppendBatch { arrival, transactions, answers, .. } = batch;
        let open = |(number, transaction)| UnansweredAppend {
            number,
            transaction,
            unresolved: None,
            last_refusal: None,
        };
        let left = transactions.into_iter().enumerate().map(open).collect();
        let deadline = arrival.now + timeout;
        let (was_sent, checked_with) = (false, None);
        Self { bucket_id, arrival, deadline, place, answers, left, was_sent, checked_with }
    }

    /// Returns the batch positions of the unanswered appends.
    pub(crate) fn unanswered(&self) -> impl Iterator<Item = usize> {
        self.left.iter().map(|open| open.number)
    }

    /// Fails appends that were not stored and cannot be retried, because a later append is already stored. `outrun`
    /// gives the batch position and the partition of each.
    pub(crate) fn fail_overtaken(&mut self, outrun: &[(usize, u16)]) {
        for (number, partition_id) in outrun.iter().copied() {
            self.left.retain(|open| open.number != number);
            // Report `Outrun` even if the last attempt hit corruption. Corruption is reported only at the append's
            // deadline, to allow time for a repair. This append ends earlier, so the client's retry may succeed.
            self.answers.send(number, Err(AppendError::Outrun { partition_id }));
        }
    }

    /// Answers the appends whose outcome is definite, and keeps the others for a retry.
    fn apply_outcomes(
        &mut self,
        outcomes: Vec<Outcome>,
        partition_of: impl Fn(&Transaction) -> u16,
    ) {
        let mut left = std::mem::take(&mut self.left).into_iter();
        let is_stored = |(outcome, _): &(&Outcome, _)| matches!(outcome, Outcome::Final(Ok(_)));
        let stored = outcomes.iter().zip(left.as_slice()).filter(is_stored);
        self.place.record_stored(stored.map(|(_, open)| partition_of(&open.transaction)));
        for outcome in outcomes {
            let Some(mut open) = left.next() else { return };
            match outcome {
                // This attempt failed, but an earlier one may still be stored.
                Outcome::Final(Err(error)) if open.unresolved.is_some() && !is_conflict(&error) => {
                    open.last_refusal = Some(error);
                }
                Outcome::Final(Err(AppendError::KeyMismatch { stream_id, expected, .. })) => {
                    // The wire has no form for `Misplaced`.
                    let error = AppendError::other_key(&open.transaction, stream_id, expected);
                    self.answers.send(open.number, Err(error));
                    continue;
                }
                Outcome::Final(answer) => {
                    self.answers.send(open.number, answer);
                    continue;
                }
                Outcome::NotStored(error) => open.last_refusal = Some(error),
                Outcome::Unknown(error) => open.unresolved = Some(error),
            }
            self.left.push(open);
        }
        self.left.extend(left);
    }

    /// Fails all unanswered appends, at the deadline or at shutdown.
    fn fail_remaining(&mut self, now: Mono, is_stopped: bool) {
        let waited = now.since(self.arrival.now);
        for open in self.left.drain(..) {
            let refusal = if is_stopped { Some(AppendError::Closing) } else { open.last_refusal };
            let error = final_error(self.bucket_id, waited, open.unresolved, refusal);
            self.answers.send(open.number, Err(error));
        }
    }
}

/// Routes appends to the leaders of their buckets, and serves those that other nodes forward.
pub(crate) struct AppendRouter {
    pub(super) cx: Arc<NodeContext>,
    pub(super) peers: Arc<Peers>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) leaders: Arc<Leaders>,
    queues: Vec<Arc<AppendQueue>>,
}

impl AppendRouter {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        peers: Arc<Peers>,
        replicas: Arc<Replicas>,
        leaders: Arc<Leaders>,
    ) -> Arc<Self> {
        let queues = (0..cx.database.bucket_count()).map(|_| Arc::default()).collect();
        Arc::new(Self { cx, peers, replicas, leaders, queues })
    }

    pub(crate) async fn append_events(
        self: &Arc<Self>,
        transaction: Transaction,
    ) -> Result<AppendResult, AppendError> {
        let clock = self.cx.io.clock();
        let arrival = Arrival { now: clock.now(), wall_ns: clock.wall_ns() };
        self.begin_append(transaction, arrival).await
    }

    pub(crate) fn begin_append(
        self: &Arc<Self>,
        transaction: Transaction,
        arrival: Arrival,
    ) -> PendingAppend {
        let bucket_id = self.bucket_of(&transaction);
        let Some(line) = self.queues.get(usize::from(bucket_id)) else {
            return PendingAppend::elsewhere(Box::pin(async { Err(AppendError::Closing) }));
        };
        let partition = transaction.partition_among(self.cx.database.partition_count());
        let (claim, is_new) = line.push(partition, transaction, arrival);
        if is_new {
            let (this, line) = (Arc::clone(self), Arc::clone(line));
            let name = TaskName { role: "forwarded", key: bucket_id.into() };
            let body = async move {
                let Some(batch) = line.take_batch() else { return };
                let forwarded = ForwardedBatch::new(bucket_id, batch, this.cx.append_timeout);
                this.forward_with_retries(forwarded).await;
            };
            self.cx.io.spawner().spawn(name, Box::pin(body));
        }
        PendingAppend::elsewhere(Box::pin(claim))
    }

    /// Makes one attempt to append `notes` past the queue, whose appends may wait for them. Returns `None` if they are not
    /// stored, and another attempt may succeed.
    pub(crate) async fn try_unordered(
        self: &Arc<Self>,
        notes: &Transaction,
    ) -> Option<Result<(), AppendError>> {
        let (bucket_id, clock) = (self.bucket_of(notes), self.cx.io.clock());
        let (node, term) = self.leaders.active_leader(bucket_id)?;
        let outcome = if node == self.cx.id {
            let handle = self.replicas.handle(bucket_id)?;
            let arrival = Arrival { now: clock.now(), wall_ns: clock.wall_ns() };
            let pending = self.begin_local(term, std::iter::once(notes.clone()), arrival);
            Outcome::classify(self.local_results(&handle, term, pending).await.pop()?)
        } else {
            let request =
                transactions::append_request(term, UNORDERED, std::iter::once(notes), false);
            let told = self.peers.calls.request(node, request).ok()?;
            Arc::clone(self).remote_outcomes(bucket_id, term, 1, told).await.pop()?
        };
        match outcome {
            Outcome::Final(answer) => Some(answer.map(drop)),
            Outcome::Unknown(error) => Some(Err(error)),
            Outcome::NotStored(_) => None,
        }
    }

    fn partition_of(&self, transaction: &Transaction) -> u16 {
        transaction.partition_among(self.cx.database.partition_count()).get()
    }

    pub(crate) fn bucket_of(&self, transaction: &Transaction) -> u16 {
        self.partition_of(transaction) % self.cx.database.bucket_count()
    }

    /// Sends the batch to the bucket's leader, and retries until every append has a definite result or the deadline
    /// passes. The steps of a retry are boxed, because each batch allocates this future.
    async fn forward_with_retries(self: &Arc<Self>, mut forwarded: ForwardedBatch) {
        let io = &self.cx.io;
        let leader = self.leaders.active_leader(forwarded.bucket_id);
        let mut attempt = leader.and_then(|leader| self.try_attempt(&mut forwarded, leader));
        while !forwarded.left.is_empty() {
            let mut failed = None;
            if let Some(AppendAttempt { leader, outcomes }) = attempt.take() {
                failed = Some(leader);
                forwarded.apply_outcomes(outcomes.await, |it| self.partition_of(it));
                if forwarded.left.is_empty() {
                    return;
                }
                forwarded.place.mark_for_retry();
                io.mark(site!("append.tried_again"));
            }
            let (is_stopped, now) = (self.cx.stop.is_cancelled(), io.clock().now());
            if is_stopped || now >= forwarded.deadline {
                return forwarded.fail_remaining(now, is_stopped);
            }
            if !forwarded.answers.has_waiters() {
                return;
            }
            // Skip the wait if the leader has already changed.
            if failed.is_none() || failed == self.replicas.leader(forwarded.bucket_id) {
                Box::pin(self.wait_to_retry(&forwarded)).await;
            }
            let Some(leader @ (node, term)) = self.leaders.active_leader(forwarded.bucket_id)
            else {
                continue;
            };
            if forwarded.was_sent && forwarded.checked_with != Some(leader) {
                if !Box::pin(self.check_before_retry(&mut forwarded, node, term)).await {
                    continue;
                }
                forwarded.checked_with = Some(leader);
            }
            if forwarded.left.is_empty() {
                return;
            }
            attempt = self.try_attempt(&mut forwarded, leader);
        }
    }

    /// Waits until a retry may succeed. Without a local replica, the first batch in the queue also asks for the leader.
    async fn wait_to_retry(&self, forwarded: &ForwardedBatch) {
        let (bucket_id, clock) = (forwarded.bucket_id, self.cx.io.clock());
        let until = (clock.now() + LEADER_WAIT).min(forwarded.deadline);
        let changed = async {
            match self.replicas.active(bucket_id) {
                Some(handle) => handle.changed.notified().await,
                None => {
                    let term = self.replicas.leader(bucket_id).map_or(0, |(_, term)| term);
                    self.replicas.wait_for_newer_hint(bucket_id, term).await;
                }
            }
        };
        let pause_and_ask = async {
            clock.sleep_until(until).await;
            if forwarded.place.is_first() {
                self.leaders.discover_leader(bucket_id).await;
            }
        };
        tokio::select! {
            biased; // the order does not matter: the caller checks again
            () = changed => {}
            () = forwarded.place.wait_for_earlier() => {}
            () = pause_and_ask => {}
        }
    }

    /// Starts an attempt to store the batch's unanswered appends through `leader`. Returns `None` if earlier batches
    /// must be sent first.
    fn try_attempt(
        self: &Arc<Self>,
        forwarded: &mut ForwardedBatch,
        leader: (NodeId, u64),
    ) -> Option<AppendAttempt> {
        let begun = self.begin_attempt(forwarded, leader)?;
        #[cfg(feature = "recompute")]
        self.cx.io.recompute(|_| forwarded.place.recompute());
        (forwarded.was_sent, forwarded.checked_with) = (true, None);
        Some(begun)
    }

    fn begin_attempt(
        self: &Arc<Self>,
        forwarded: &ForwardedBatch,
        leader: (NodeId, u64),
    ) -> Option<AppendAttempt> {
        let (bucket_id, (node, term)) = (forwarded.bucket_id, leader);
        let is_again = forwarded.was_sent && !mutant!(self.cx.io, retry_unchecked);
        let transactions = forwarded.left.iter().map(|open| &open.transaction);
        if node == self.cx.id {
            let handle = self.replicas.handle(bucket_id)?;
            let copy = |it: &Transaction| if is_again { it.again() } else { it.clone() };
            let begin =
                |_| Some((0, self.begin_local(term, transactions.map(copy), forwarded.arrival)));
            let pending = forwarded.place.send_in_order(leader, begin)?;
            let this = Arc::clone(self);
            let in_work = self.peers.calls.track_batch(node, bucket_id);
            let is_alone = self.replicas.other_voters(bucket_id).is_empty();
            let outcomes = async move {
                let answers = this.local_results(&handle, term, pending).await;
                drop(in_work);
                let outcome = |answer| match answer {
                    Err(AppendError::Read(_)) if is_alone => Outcome::Final(answer),
                    answer => Outcome::classify(answer),
                };
                answers.into_iter().map(outcome).collect()
            };
            return Some(AppendAttempt { leader, outcomes: Box::pin(outcomes) });
        }
        let begin = |after| {
            let request = match transactions::append_request(term, after, transactions, is_again) {
                Rpc::AppendIf { transactions, .. }
                    if mutant!(self.cx.io, forwarded_conditions_dropped) =>
                {
                    Rpc::Append { term, after, transactions }
                }
                request => request,
            };
            self.peers.calls.request_numbered(node, request).ok()
        };
        let told = forwarded.place.send_in_order(leader, begin)?;
        self.cx.io.mark(site!("append.passed_on"));
        let outcomes =
            Arc::clone(self).remote_outcomes(bucket_id, term, forwarded.left.len(), told);
        Some(AppendAttempt { leader, outcomes: Box::pin(outcomes) })
    }

    fn begin_local(
        &self,
        term: u64,
        transactions: impl Iterator<Item = Transaction>,
        arrival: Arrival,
    ) -> Vec<PendingAppend> {
        let begin = |transaction| self.cx.database.begin_append_in(term, transaction, arrival);
        transactions.map(begin).collect()
    }

    /// Awaits the results of appends planned on this node. A refusal that depends on stored events is returned only
    /// after a quorum has confirmed that this node still leads in `term`.
    async fn local_results(
        &self,
        handle: &ReplicaHandle,
        term: u64,
        pending: Vec<PendingAppend>,
    ) -> Vec<AppendReply> {
        let mut answers = Vec::with_capacity(pending.len());
        for pending in pending {
            answers.push(pending.await);
        }
        let is_refused = |answer: &AppendReply| answer.as_ref().is_err_and(is_conflict);
        if !answers.iter().any(is_refused) {
            return answers;
        }
        self.cx.io.chaos(site!("append.refused")).await;
        let is_confirmed = self.cx.io.timeout(self.cx.append_timeout, handle.catch_up()).await;
        if is_confirmed == Some(true) && handle.status().planning == Some(term) {
            return answers;
        }
        self.cx.io.mark(site!("append.refusal_not_confirmed"));
        let bucket_id = handle.log.bucket_id();
        for answer in answers.iter_mut().filter(|answer| is_refused(answer)) {
            *answer = Err(AppendError::NotLeader { bucket_id });
        }
        answers
    }

    async fn remote_outcomes(
        self: Arc<Self>,
        bucket_id: u16,
        term: u64,
        count: usize,
        told: impl Future<Output = Result<Rpc, oneshot::error::RecvError>>,
    ) -> Vec<Outcome> {
        let unknown = |cause: &str| {
            let (cause, waited) = (cause.to_owned(), CALL_TIMEOUT);
            Outcome::Unknown(AppendError::OutcomeUnknown { bucket_id, waited, cause })
        };
        let told = tokio::select! {
            biased; // prefer a reply that has already arrived
            told = self.cx.io.timeout(CALL_TIMEOUT, told) => told,
            () = self.leaders.wait_for_new_leader(bucket_id, term) => None,
        };
        let cause = match told {
            Some(Ok(Rpc::Appended(answers))) if answers.len() == count => {
                let outcome = |answer: Result<WireAppendResult, WireAppendError>| match answer {
                    Ok(appended) => Outcome::Final(Ok(appended.into())),
                    Err(refused) => match refused.into_error() {
                        Some(error) => Outcome::classify(Err(error)),
                        None => unknown("the leader sent an invalid reply"),
                    },
                };
                return answers.into_iter().map(outcome).collect();
            }
            Some(Ok(_)) => "the leader's reply does not match the request",
            Some(Err(_)) => "the connection to the leader was lost",
            None => "the leader did not reply in time",
        };
        (0..count).map(|_| unknown(cause)).collect()
    }

    /// Appends a batch that another node has forwarded, and replies once it is committed.
    pub(crate) fn serve_forwarded(
        self: &Arc<Self>,
        id: CallId,
        term: u64,
        after: u64,
        transactions: Result<Vec<Transaction>, DecodeError>,
    ) {
        let clock = self.cx.io.clock();
        let arrival = Arrival { now: clock.now(), wall_ns: clock.wall_ns() };
        let transactions = match transactions {
            Ok(transactions) => transactions,
            Err(error) => {
                tracing::warn!(node = id.peer.0.saturating_sub(1), %error, "failed to decode an append forwarded by another node; it was not stored. Check that the nodes run compatible versions");
                return;
            }
        };
        let Some(bucket_id) = transactions.first().map(|first| self.bucket_of(first)) else {
            return;
        };
        let refuse = |error: WireAppendError| {
            let answers = transactions.iter().map(|_| Err(error.clone())).collect();
            self.peers.calls.reply(id, Rpc::Appended(answers));
        };
        let handle = self.replicas.handle(bucket_id);
        let Some((leads_in, handle)) = handle.and_then(|it| Some((it.status().planning?, it)))
        else {
            // Refuse without recording the request as received. The peer's next batch names this request as its
            // predecessor, so that batch is refused too, even if this node has become leader by then.
            self.cx.io.mark(site!("append.before_lead"));
            return refuse(WireAppendError::NotLeader { bucket_id });
        };
        if after != UNORDERED && !self.peers.calls.accept_if_in_order(id, bucket_id, after) {
            self.cx.io.mark(site!("append.out_of_line"));
            return refuse(WireAppendError::NotLeader { bucket_id });
        }
        if leads_in != term {
            self.cx.io.mark(site!("append.of_earlier_term"));
        }
        // Start the appends before spawning the task, so that batches enter the log in arrival order.
        let pending = self.begin_local(term, transactions.into_iter(), arrival);
        let in_work = self.peers.calls.track_batch(id.peer, bucket_id);
        let this = Arc::clone(self);
        let name = TaskName { role: "forwarded", key: id.peer.0.into() };
        let body = async move {
            let answers = this.local_results(&handle, term, pending).await.into_iter();
            let knows_claims = || {
                this.peers
                    .greetings()
                    .get(&id.peer)
                    .is_some_and(|it| it.supports(Feature::Pointers.into()))
            };
            let refused = |error| match error {
                AppendError::NoLeader { .. } if !knows_claims() => {
                    WireAppendError::Busy { partition_id: bucket_id }
                }
                error => WireAppendError::new(error, bucket_id),
            };
            let answer = |it: AppendReply| it.map(WireAppendResult::from).map_err(refused);
            this.peers.calls.reply(id, Rpc::Appended(answers.map(answer).collect()));
            drop(in_work);
        };
        self.cx.io.spawner().spawn(name, Box::pin(body));
    }
}

/// Returns true if the append was refused because of the events stored in the log, as with a version conflict.
fn is_conflict(error: &AppendError) -> bool {
    matches!(
        error,
        AppendError::WrongVersion { .. }
            | AppendError::Duplicate { .. }
            | AppendError::KeyMismatch { .. }
            | AppendError::Misplaced { .. }
            | AppendError::TenantClosed { .. }
            | AppendError::ConditionFailed { .. }
            | AppendError::BeyondEnd { .. }
    )
}

/// Returns the error for an append that will not be retried again.
fn final_error(
    bucket_id: u16,
    waited: Duration,
    unresolved: Option<AppendError>,
    last_refusal: Option<AppendError>,
) -> AppendError {
    match (unresolved, last_refusal) {
        (Some(error), _) => {
            let cause = error.to_string();
            AppendError::OutcomeUnknown { bucket_id, waited, cause }
        }
        (None, Some(error)) if !matches!(error, AppendError::NotLeader { .. }) => error,
        (None, _) => AppendError::NoLeader { bucket_id, waited },
    }
}

impl Outcome {
    fn classify(answer: AppendReply) -> Self {
        match answer {
            Err(
                error @ (AppendError::NotLeader { .. }
                | AppendError::FileLimit
                | AppendError::ReadOnly { .. }
                | AppendError::Read(_) // the entry will soon be repaired from another node
                | AppendError::Closing),
            ) => Self::NotStored(error),
            Err(error @ AppendError::OutcomeUnknown { .. }) => Self::Unknown(error),
            other => Self::Final(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use sierradb::{PartitionId, ReadError};

    use super::*;
    use crate::append::batch::tests::transaction;

    /// Simulates an append attempt that fails on corrupt data, calls `end` on the batch, and polls the append's result.
    fn after_corruption(end: impl FnOnce(&mut ForwardedBatch)) -> Poll<AppendReply> {
        let partition = PartitionId::new(3);
        let append = transaction(0);
        let queue = Arc::new(AppendQueue::default());
        let (claim, _) = queue.push(partition, append, Arrival { now: Mono(0), wall_ns: 0 });
        let mut forwarded = ForwardedBatch::new(0, queue.take_batch().unwrap(), CALL_TIMEOUT);
        let corruption =
            ReadError::Damaged { bucket_id: 0, segment: 1, offset: 0, cause: String::new() };
        forwarded
            .apply_outcomes(vec![Outcome::classify(Err(AppendError::Read(corruption)))], |_| 3);
        end(&mut forwarded);
        pin!(claim).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn an_append_that_hits_corruption_returns_the_read_error_only_at_its_deadline() {
        assert_eq!(after_corruption(|_| {}), Poll::Pending);
        let outrun = after_corruption(|it| it.fail_overtaken(&[(0, 3)]));
        assert_eq!(outrun, Poll::Ready(Err(AppendError::Outrun { partition_id: 3 })));
        let late = after_corruption(|it| it.fail_remaining(it.deadline, false));
        assert_matches!(late, Poll::Ready(Err(AppendError::Read(_))));
    }
}
