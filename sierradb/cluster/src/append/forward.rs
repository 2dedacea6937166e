//! Sends a batch of appends to the leader of its bucket, and retries until each has a definite result or times out.
//!
//! One task handles each [batch](crate::append::batch). If this node is the leader, an attempt plans the appends
//! locally; otherwise it is a request to the leader, which [`answer`] handles. An attempt can end with an unknown
//! outcome, because the leader was deposed or cannot be reached. The task then [asks the current
//! leader](crate::append::retry_check) what is stored, and retries with the same event ids. That leader either has the
//! append in its log and returns the original result, or the earlier attempt can never be stored.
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

use sierradb::{AppendError, AppendResult, Arrival, PendingAppend, Transaction};
use sierradb_io::{Fut, Mono, NodeId, TaskName, mutant, site};
use tokio::sync::oneshot;

use super::batch::{Answer, Answers, AppendBatch};
use super::pause::Gate;
use super::queue::{AppendQueue, QueueSlot};
use crate::base::NodeContext;
use crate::base::limits::{CALL_TIMEOUT, LEADER_WAIT};
use crate::leadership::Leaders;
use crate::message::transactions::{self, DraftError};
use crate::message::{Appended, Content, Refused};
use crate::peers::{CallId, Peers};
use crate::replication::{ReplicaHandle, Replicas};

/// A batch that is being forwarded, with its retry state.
pub(crate) struct ForwardedAppend {
    pub(crate) bucket_id: u16,
    arrival: Arrival,
    deadline: Mono,
    pub(crate) place: QueueSlot,
    answers: Answers,
    /// The unanswered appends, in order.
    left: Vec<Open>,
    /// Whether an attempt was made, so that some appends may be stored.
    was_sent: bool,
    /// The node id and term of the leader that has told this node which of the appends are stored. Each new attempt
    /// resets this to `None`.
    looked_back: Option<(NodeId, u64)>,
}

/// An append whose caller has not received a result yet.
struct Open {
    /// The append's position in the batch.
    number: usize,
    transaction: Transaction,
    /// The error of an earlier attempt that may have stored the append.
    unresolved: Option<AppendError>,
    last_refusal: Option<AppendError>,
}

/// One in-flight attempt to store the unanswered appends.
struct Attempt {
    /// The leader that the attempt went to, and its term.
    leader: (NodeId, u64),
    /// One outcome per unanswered append. Appends without an outcome stay unanswered.
    outcomes: Fut<'static, Vec<Outcome>>,
}

/// The outcome of an attempt for one append.
enum Outcome {
    /// A definite result.
    Final(Answer),
    /// The append was not stored, and a retry may succeed.
    NotStored(AppendError),
    /// The append may or may not be stored.
    Open(AppendError),
}

impl ForwardedAppend {
    fn new(bucket_id: u16, (place, batch): (QueueSlot, AppendBatch), timeout: Duration) -> Self {
        let AppendBatch { arrival, transactions, answers, .. } = batch;
        let open = |(number, transaction)| Open {
            number,
            transaction,
            unresolved: None,
            last_refusal: None,
        };
        let left = transactions.into_iter().enumerate().map(open).collect();
        let deadline = arrival.now + timeout;
        let (was_sent, looked_back) = (false, None);
        Self { bucket_id, arrival, deadline, place, answers, left, was_sent, looked_back }
    }

    /// Returns the batch positions of the unanswered appends.
    pub(crate) fn open(&self) -> impl Iterator<Item = usize> {
        self.left.iter().map(|open| open.number)
    }

    /// Fails appends that were not stored and cannot be retried, because a later append is already stored. `outrun`
    /// gives the batch position and the partition of each.
    pub(crate) fn end_outrun(&mut self, outrun: &[(usize, u16)]) {
        for (number, partition_id) in outrun.iter().copied() {
            self.left.retain(|open| open.number != number);
            // Report `Outrun` even if the last attempt hit corruption. Corruption is reported only at the append's
            // deadline, to allow time for a repair. This append ends earlier, so the client's retry may succeed.
            self.answers.give(number, Err(AppendError::Outrun { partition_id }));
        }
    }

    /// Answers the appends whose outcome is definite, and keeps the others for a retry.
    fn settle(&mut self, outcomes: Vec<Outcome>, partition_of: impl Fn(&Transaction) -> u16) {
        let mut left = std::mem::take(&mut self.left).into_iter();
        let is_stored = |(outcome, _): &(&Outcome, _)| matches!(outcome, Outcome::Final(Ok(_)));
        let stored = outcomes.iter().zip(left.as_slice()).filter(is_stored);
        self.place.note_stored(stored.map(|(_, open)| partition_of(&open.transaction)));
        for outcome in outcomes {
            let Some(mut open) = left.next() else { return };
            match outcome {
                // This attempt failed, but an earlier one may still be stored.
                Outcome::Final(Err(error))
                    if open.unresolved.is_some() && !rests_on_log(&error) =>
                {
                    open.last_refusal = Some(error);
                }
                Outcome::Final(answer) => {
                    self.answers.give(open.number, answer);
                    continue;
                }
                Outcome::NotStored(error) => open.last_refusal = Some(error),
                Outcome::Open(error) => open.unresolved = Some(error),
            }
            self.left.push(open);
        }
        self.left.extend(left);
    }

    fn has_conditions(&self) -> bool {
        self.left.iter().any(|open| !open.transaction.conditions().is_empty())
    }

    /// Fails the appends with conditions, because the leader runs an older release.
    fn end_conditional(&mut self, now: Mono) {
        let (bucket_id, waited) = (self.bucket_id, now.since(self.arrival.now));
        for open in self.left.extract_if(.., |open| !open.transaction.conditions().is_empty()) {
            let refusal = Some(AppendError::OldLeader { bucket_id });
            let error = too_late(bucket_id, waited, open.unresolved, refusal);
            self.answers.give(open.number, Err(error));
        }
    }

    /// Fails all unanswered appends, at the deadline or at shutdown.
    fn give_up(&mut self, now: Mono, is_stopped: bool) {
        let waited = now.since(self.arrival.now);
        for open in self.left.drain(..) {
            let refusal = if is_stopped { Some(AppendError::Closing) } else { open.last_refusal };
            let error = too_late(self.bucket_id, waited, open.unresolved, refusal);
            self.answers.give(open.number, Err(error));
        }
    }
}

/// Routes appends to the leaders of their buckets, and serves those that other nodes forward.
pub(crate) struct AppendRouter {
    pub(super) cx: Arc<NodeContext>,
    pub(super) peers: Arc<Peers>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) leaders: Arc<Leaders>,
    /// The queue of unanswered appends for each bucket.
    lines: Vec<Arc<AppendQueue>>,
    /// Pauses new appends while a backup takes its snapshot.
    pub(crate) gate: Gate,
}

impl AppendRouter {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        peers: Arc<Peers>,
        replicas: Arc<Replicas>,
        leaders: Arc<Leaders>,
    ) -> Arc<Self> {
        let lines = (0..cx.database.bucket_count()).map(|_| Arc::default()).collect();
        Arc::new(Self { cx, peers, replicas, leaders, lines, gate: Gate::default() })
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
        let Some(line) = self.lines.get(usize::from(bucket_id)) else {
            return PendingAppend::elsewhere(Box::pin(async { Err(AppendError::Closing) }));
        };
        let partition = transaction.partition_among(self.cx.database.partition_count());
        let (claim, is_new) = line.put(partition, transaction, arrival);
        if is_new {
            let (this, line) = (Arc::clone(self), Arc::clone(line));
            let name = TaskName { role: "forwarded", key: bucket_id.into() };
            let body = async move {
                this.gate.pass(&this.cx.io).await;
                let Some(batch) = line.take() else { return };
                let mut forwarded = ForwardedAppend::new(bucket_id, batch, this.cx.append_timeout);
                if mutant!(this.cx.io, parcel_reversed) {
                    forwarded.left.reverse();
                }
                this.see_through(forwarded).await;
            };
            self.cx.io.spawner().spawn(name, Box::pin(body));
        }
        PendingAppend::elsewhere(Box::pin(claim))
    }

    fn partition_of(&self, transaction: &Transaction) -> u16 {
        transaction.partition_among(self.cx.database.partition_count()).get()
    }

    fn bucket_of(&self, transaction: &Transaction) -> u16 {
        self.partition_of(transaction) % self.cx.database.bucket_count()
    }

    /// Sends the batch to the bucket's leader, and retries until every append has a definite result or the deadline
    /// passes. The steps of a retry are boxed, because each batch allocates this future.
    async fn see_through(self: &Arc<Self>, mut forwarded: ForwardedAppend) {
        let io = &self.cx.io;
        let leader = self.leaders.who_plans(forwarded.bucket_id);
        let mut attempt = leader.and_then(|leader| self.attempt(&mut forwarded, leader));
        while !forwarded.left.is_empty() {
            let mut failed = None;
            if let Some(Attempt { leader, outcomes }) = attempt.take() {
                failed = Some(leader);
                forwarded.settle(outcomes.await, |it| self.partition_of(it));
                if forwarded.left.is_empty() {
                    return;
                }
                forwarded.place.come_back();
                io.mark(site!("append.tried_again"));
            }
            let (is_stopped, now) = (self.cx.stop.is_cancelled(), io.clock().now());
            if is_stopped || now >= forwarded.deadline {
                return forwarded.give_up(now, is_stopped);
            }
            if !forwarded.answers.are_awaited() {
                return;
            }
            // Skip the wait if the leader has already changed.
            if failed.is_none() || failed == self.replicas.leader(forwarded.bucket_id) {
                Box::pin(self.wait_for_change(&forwarded)).await;
            }
            let Some(leader @ (node, term)) = self.leaders.who_plans(forwarded.bucket_id) else {
                continue;
            };
            if forwarded.was_sent && forwarded.looked_back != Some(leader) {
                if !Box::pin(self.look_back(&mut forwarded, node, term)).await {
                    continue;
                }
                forwarded.looked_back = Some(leader);
            }
            if forwarded.left.is_empty() {
                return;
            }
            attempt = self.attempt(&mut forwarded, leader);
        }
    }

    /// Waits until a retry may succeed. Without a local replica, the first batch in the queue also asks for the leader.
    async fn wait_for_change(&self, forwarded: &ForwardedAppend) {
        let (bucket_id, clock) = (forwarded.bucket_id, self.cx.io.clock());
        let until = (clock.now() + LEADER_WAIT).min(forwarded.deadline);
        let changed = async {
            match self.replicas.active(bucket_id) {
                Some(handle) => handle.changed.notified().await,
                None => {
                    let term = self.replicas.leader(bucket_id).map_or(0, |(_, term)| term);
                    self.replicas.hinted_after(bucket_id, term).await;
                }
            }
        };
        let pause_and_ask = async {
            clock.sleep_until(until).await;
            if forwarded.place.is_first() {
                self.leaders.leader_for_sure(bucket_id).await;
            }
        };
        tokio::select! {
            biased; // the order does not matter: the caller checks again
            () = changed => {}
            () = forwarded.place.woken() => {}
            () = pause_and_ask => {}
        }
    }

    /// Starts an attempt to store the batch's unanswered appends through `leader`. Returns `None` if earlier batches
    /// must be sent first, if it is not yet known whether the leader supports conditions, or if no append is left.
    fn attempt(
        self: &Arc<Self>,
        forwarded: &mut ForwardedAppend,
        leader: (NodeId, u64),
    ) -> Option<Attempt> {
        let (node, _) = leader;
        if node != self.cx.id && forwarded.has_conditions() && !self.peers.knows_filters(node)? {
            self.cx.io.mark(site!("append.old_leader"));
            forwarded.end_conditional(self.cx.io.clock().now());
            if forwarded.left.is_empty() {
                return None;
            }
        }
        let begun = self.begin_attempt(forwarded, leader)?;
        #[cfg(feature = "recompute")]
        self.cx.io.recompute(|_| forwarded.place.recompute());
        (forwarded.was_sent, forwarded.looked_back) = (true, None);
        Some(begun)
    }

    fn begin_attempt(
        self: &Arc<Self>,
        forwarded: &ForwardedAppend,
        leader: (NodeId, u64),
    ) -> Option<Attempt> {
        let (bucket_id, (node, term)) = (forwarded.bucket_id, leader);
        let is_again = forwarded.was_sent && !mutant!(self.cx.io, retry_unchecked);
        let transactions = forwarded.left.iter().map(|open| &open.transaction);
        if node == self.cx.id {
            let handle = self.replicas.handle(bucket_id)?;
            let copy = |it: &Transaction| if is_again { it.again() } else { it.clone() };
            let begin =
                |_| Some((0, self.begin_here(term, transactions.map(copy), forwarded.arrival)));
            let pending = forwarded.place.set_out(leader, begin)?;
            let this = Arc::clone(self);
            let in_work = self.peers.calls.begin_work(node, bucket_id);
            let is_alone = self.replicas.others(bucket_id).is_empty();
            let outcomes = async move {
                let answers = this.answers_here(&handle, term, pending).await;
                drop(in_work);
                let outcome = |answer| match answer {
                    Err(AppendError::Read(_)) if is_alone => Outcome::Final(answer),
                    answer => Outcome::of(answer),
                };
                answers.into_iter().map(outcome).collect()
            };
            return Some(Attempt { leader, outcomes: Box::pin(outcomes) });
        }
        let begin = |after| {
            let request = match transactions::request(term, after, transactions, is_again) {
                Content::AppendIf { transactions, .. }
                    if mutant!(self.cx.io, forwarded_conditions_dropped) =>
                {
                    Content::Append { term, after, transactions }
                }
                request => request,
            };
            self.peers.calls.ask_numbered(node, request).ok()
        };
        let told = forwarded.place.set_out(leader, begin)?;
        self.cx.io.mark(site!("append.passed_on"));
        let outcomes =
            Arc::clone(self).outcomes_elsewhere(bucket_id, term, forwarded.left.len(), told);
        Some(Attempt { leader, outcomes: Box::pin(outcomes) })
    }

    /// Starts the appends, in order, in the local database as the leader of `term`.
    fn begin_here(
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
    async fn answers_here(
        &self,
        handle: &ReplicaHandle,
        term: u64,
        pending: Vec<PendingAppend>,
    ) -> Vec<Answer> {
        let mut answers = Vec::with_capacity(pending.len());
        for pending in pending {
            answers.push(pending.await);
        }
        let is_refused = |answer: &Answer| answer.as_ref().is_err_and(rests_on_log);
        if !answers.iter().any(is_refused) || mutant!(self.cx.io, refusal_not_confirmed) {
            return answers;
        }
        self.cx.io.chaos(site!("append.refused")).await;
        let is_confirmed = self.cx.io.timeout(self.cx.append_timeout, handle.committed()).await;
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

    /// Awaits the outcomes of an attempt that was sent to another node.
    async fn outcomes_elsewhere(
        self: Arc<Self>,
        bucket_id: u16,
        term: u64,
        count: usize,
        told: oneshot::Receiver<Content>,
    ) -> Vec<Outcome> {
        let unknown = |cause: &str| {
            let (cause, waited) = (cause.to_owned(), CALL_TIMEOUT);
            Outcome::Open(AppendError::OutcomeUnknown { bucket_id, waited, cause })
        };
        let told = tokio::select! {
            biased; // prefer a reply that has already arrived
            told = self.cx.io.timeout(CALL_TIMEOUT, told) => told,
            () = self.leaders.led_anew(bucket_id, term) => None,
        };
        let cause = match told {
            Some(Ok(Content::Appended(answers))) if answers.len() == count => {
                let outcome = |answer: Result<Appended, Refused>| match answer {
                    Ok(appended) => Outcome::Final(Ok(appended.into())),
                    Err(refused) => match refused.into_error() {
                        Some(error) => Outcome::of(Err(error)),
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
        transactions: Result<Vec<Transaction>, DraftError>,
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
        let refuse = |error: Refused| {
            let answers = transactions.iter().map(|_| Err(error.clone())).collect();
            self.peers.calls.answer(id, Content::Appended(answers));
        };
        let handle = self.replicas.handle(bucket_id);
        let Some((leads_in, handle)) = handle.and_then(|it| Some((it.status().planning?, it)))
        else {
            // Refuse without recording the request as received. The peer's next batch names this request as its
            // predecessor, so that batch is refused too, even if this node has become leader by then.
            self.cx.io.mark(site!("append.before_lead"));
            return refuse(Refused::NotLeader { bucket_id });
        };
        if !self.peers.calls.is_in_line(id, bucket_id, after) {
            self.cx.io.mark(site!("append.out_of_line"));
            return refuse(Refused::NotLeader { bucket_id });
        }
        if leads_in != term {
            self.cx.io.mark(site!("append.of_earlier_term"));
        }
        // Start the appends before spawning the task, so that batches enter the log in arrival order.
        let pending = self.begin_here(term, transactions.into_iter(), arrival);
        let in_work = self.peers.calls.begin_work(id.peer, bucket_id);
        let this = Arc::clone(self);
        let name = TaskName { role: "forwarded", key: id.peer.0.into() };
        let body = async move {
            let answers = this.answers_here(&handle, term, pending).await.into_iter();
            let refused =
                |it| Refused::new(it, bucket_id).for_protocol(this.peers.protocol_of(id.peer));
            let answer = |it: Answer| it.map(Appended::from).map_err(refused);
            this.peers.calls.answer(id, Content::Appended(answers.map(answer).collect()));
            drop(in_work);
        };
        self.cx.io.spawner().spawn(name, Box::pin(body));
    }
}

/// Returns true if the append was refused because of the events stored in the log, as with a version conflict.
fn rests_on_log(error: &AppendError) -> bool {
    matches!(
        error,
        AppendError::WrongVersion { .. }
            | AppendError::Duplicate { .. }
            | AppendError::KeyMismatch { .. }
            | AppendError::ConditionFailed { .. }
            | AppendError::BeyondEnd { .. }
    )
}

/// Returns the error for an append that will not be retried again.
fn too_late(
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
    fn of(answer: Answer) -> Self {
        match answer {
            Err(
                error @ (AppendError::NotLeader { .. }
                | AppendError::FileLimit
                | AppendError::ReadOnly { .. }
                | AppendError::Read(_) // the entry will soon be repaired from another node
                | AppendError::Closing),
            ) => Self::NotStored(error),
            Err(error @ AppendError::OutcomeUnknown { .. }) => Self::Open(error),
            other => Self::Final(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use sierradb::{Condition, PartitionId, ReadError, Selector};

    use super::*;
    use crate::append::batch::tests::transaction;

    #[test]
    fn a_leader_on_an_old_release_fails_only_conditional_appends() {
        let absent = [Condition::Absent { selector: Selector::new(), from: 0 }];
        let checked = transaction(0).with_conditions(&absent).unwrap();
        let (queue, arrival) =
            (Arc::new(AppendQueue::default()), Arrival { now: Mono(0), wall_ns: 0 });
        let claims = [checked.clone(), checked, transaction(0)]
            .map(|it| queue.put(PartitionId::new(3), it, arrival).0);
        let mut forwarded = ForwardedAppend::new(0, queue.take().unwrap(), CALL_TIMEOUT);
        forwarded.settle(vec![Outcome::Open(AppendError::Closing)], |_| 3);
        forwarded.end_conditional(Mono(0));
        let [open, unsent, plain] =
            claims.map(|claim| pin!(claim).poll(&mut Context::from_waker(Waker::noop())));
        assert!(matches!(open, Poll::Ready(Err(AppendError::OutcomeUnknown { .. }))), "{open:?}");
        assert_eq!(unsent, Poll::Ready(Err(AppendError::OldLeader { bucket_id: 0 })));
        assert_eq!(plain, Poll::Pending);
    }

    /// Simulates an append attempt that fails on corrupt data, calls `end` on the batch, and polls the append's result.
    fn after_damage(end: impl FnOnce(&mut ForwardedAppend)) -> Poll<Answer> {
        let partition = PartitionId::new(3);
        let append = transaction(0);
        let queue = Arc::new(AppendQueue::default());
        let (claim, _) = queue.put(partition, append, Arrival { now: Mono(0), wall_ns: 0 });
        let mut forwarded = ForwardedAppend::new(0, queue.take().unwrap(), CALL_TIMEOUT);
        let damage =
            ReadError::Damaged { bucket_id: 0, segment: 1, offset: 0, cause: String::new() };
        forwarded.settle(vec![Outcome::of(Err(AppendError::Read(damage)))], |_| 3);
        end(&mut forwarded);
        pin!(claim).poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn an_append_that_hits_corruption_returns_the_read_error_only_at_its_deadline() {
        assert_eq!(after_damage(|_| {}), Poll::Pending);
        let outrun = after_damage(|it| it.end_outrun(&[(0, 3)]));
        assert_eq!(outrun, Poll::Ready(Err(AppendError::Outrun { partition_id: 3 })));
        let late = after_damage(|it| it.give_up(it.deadline, false));
        assert!(matches!(late, Poll::Ready(Err(AppendError::Read(_)))), "{late:?}");
    }
}
