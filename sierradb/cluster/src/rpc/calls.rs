//! Sends requests to other nodes, and matches replies to their callers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sierradb::Database;
use sierradb_io::{Class, ClusterLink, Io, LinkEpoch, NodeId, SendError, mutant};
use tokio::sync::{Notify, oneshot};

use crate::message::rpc::{Content, Envelope};
use crate::node::Shared;

/// Calls of one node.
pub(crate) struct Calls {
    link: Arc<dyn ClusterLink>,
    /// The source of the order clock.
    database: Database,
    state: Mutex<State>,
    /// An append of another node is answered.
    worked: Notify,
}

#[derive(Default)]
struct State {
    last_number: u64,
    waiting: BTreeMap<u64, (NodeId, oneshot::Sender<Content>)>,
    /// With so many waiting, those that nobody waits for any more are dropped.
    sweep_at: usize,
    /// The last question of each peer, and the epoch in which it came.
    heard: BTreeMap<NodeId, (LinkEpoch, u64)>,
    /// The last append that was taken from each peer for each bucket.
    appends: BTreeMap<(NodeId, u16), u64>,
    /// Appends of other nodes that are in work, numbered as they came: peer, bucket, number.
    in_work: BTreeSet<Work>,
    last_work: u64,
}

type Work = (NodeId, u16, u64);

/// An append of another node that is in work until this is dropped.
pub(crate) struct InWork {
    calls: Arc<Shared>,
    work: Work,
}

impl Drop for InWork {
    fn drop(&mut self) {
        let calls = &self.calls.calls;
        calls.lock().in_work.remove(&self.work);
        calls.worked.notify_waiters();
    }
}

impl Calls {
    /// The numbers begin anywhere: an answer to the life before this one must not meet a question of this one.
    pub(crate) fn new(io: &Io, link: Arc<dyn ClusterLink>, database: Database) -> Self {
        let last_number = match mutant!(io, call_numbers_reused) {
            true => 0,
            false => io.entropy().stream("calls", 0).next_u64() / 2,
        };
        let state = Mutex::new(State { last_number, ..State::default() });
        Self { link, database, state, worked: Notify::new() }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks `peer`. The answer may never come; its channel closes when the link goes down.
    ///
    /// # Errors
    /// The question was not sent.
    pub(crate) fn ask(
        &self,
        peer: NodeId,
        content: Content,
    ) -> Result<oneshot::Receiver<Content>, SendError> {
        self.ask_numbered(peer, content).map(|(_, told)| told)
    }

    /// The same, with the number of the question.
    ///
    /// # Errors
    /// The question was not sent.
    pub(crate) fn ask_numbered(
        &self,
        peer: NodeId,
        content: Content,
    ) -> Result<(u64, oneshot::Receiver<Content>), SendError> {
        // Sent under the lock: numbers rise on every link.
        let mut state = self.lock();
        state.last_number += 1;
        let number = state.last_number;
        let envelope = Envelope { number, content };
        self.link.try_send(
            peer,
            Class::Rpc,
            envelope.encode_with_clock(self.database.order_clock_ns()),
        )?;
        let (tell, told) = oneshot::channel();
        if state.waiting.len() >= state.sweep_at {
            state.waiting.retain(|_, (_, waiting)| !waiting.is_closed());
            state.sweep_at = 2 * state.waiting.len() + 64;
        }
        state.waiting.insert(number, (peer, tell));
        Ok((number, told))
    }

    /// Answers question `number` of `peer`. If that is not possible, it will ask again.
    pub(crate) fn answer(&self, peer: NodeId, number: u64, content: Content) {
        let envelope = Envelope { number, content };
        if let Err(error) = self.link.try_send(
            peer,
            Class::Rpc,
            envelope.encode_with_clock(self.database.order_clock_ns()),
        ) {
            tracing::debug!(node = peer.0.saturating_sub(1), %error, "failed to send a reply");
        }
    }

    /// An answer came.
    pub(crate) fn answered(&self, peer: NodeId, number: u64, content: Content) {
        let mut state = self.lock();
        let is_asked = state.waiting.get(&number).is_some_and(|(asked, _)| *asked == peer);
        if is_asked && let Some((_, tell)) = state.waiting.remove(&number) {
            tell.send(content).unwrap_or_default(); // nobody waits any more: then nobody misses it
        }
    }

    /// Whether a question is the next one on its link: one that was overtaken, or comes again, is not answered.
    pub(crate) fn is_next(&self, peer: NodeId, epoch: LinkEpoch, number: u64) -> bool {
        let mut state = self.lock();
        let last = state.heard.insert(peer, (epoch, number));
        match last.filter(|last| *last >= (epoch, number)) {
            Some(last) => {
                state.heard.insert(peer, last);
                false
            }
            None => true,
        }
    }

    /// Whether append `number` of a peer comes right after `after`, the one before it; 0 for none.
    pub(crate) fn is_in_line(
        &self,
        (peer, number): (NodeId, u64),
        bucket_id: u16,
        after: u64,
    ) -> bool {
        let mut state = self.lock();
        let last = state.appends.entry((peer, bucket_id)).or_default();
        let is_in_line = after == 0 || after == *last;
        if is_in_line {
            *last = number;
        }
        is_in_line
    }

    /// An append of a peer is in work now.
    pub(crate) fn begin_work(shared: &Arc<Shared>, peer: NodeId, bucket_id: u16) -> InWork {
        let mut state = shared.calls.lock();
        state.last_work += 1;
        let work = (peer, bucket_id, state.last_work);
        state.in_work.insert(work);
        InWork { calls: Arc::clone(shared), work }
    }

    /// Waits until all appends of a peer to a bucket are answered that are in work now.
    pub(crate) async fn worked_off(&self, peer: NodeId, bucket_id: u16) {
        let last = self.lock().last_work;
        loop {
            let worked = self.worked.notified();
            let before = (peer, bucket_id, 0)..=(peer, bucket_id, last);
            if self.lock().in_work.range(before).next().is_none() {
                return;
            }
            worked.await;
        }
    }

    /// The link to `peer` is down.
    pub(crate) fn lost(&self, peer: NodeId) {
        self.lock().waiting.retain(|_, (asked, _)| *asked != peer);
    }
}
