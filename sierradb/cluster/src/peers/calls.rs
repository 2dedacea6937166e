//! Sends requests to other nodes, and matches replies to their callers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::Either;
use sierradb::internal::Engine;
use sierradb_io::{Class, ClusterLink, Fut, Io, LinkEpoch, NodeId, SendError, TaskName};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot};

use crate::base::limits::{CALL_TIMEOUT, WAITING_REPLIES_BYTES, WAITING_REPLY_OVERHEAD_BYTES};
use crate::base::lock;
use crate::message::{Envelope, Rpc};

/// The future of a reply. It is boxed only in simulation.
pub(crate) type PendingReply =
    Either<oneshot::Receiver<Rpc>, Fut<'static, Result<Rpc, oneshot::error::RecvError>>>;

/// Identifies a request between this node and `peer`. The reply repeats its number.
#[derive(Clone, Copy)]
pub(crate) struct CallId {
    pub(crate) peer: NodeId,
    pub(crate) number: u64,
}

/// Tracks a node's outgoing requests and the order of incoming ones.
pub(crate) struct RpcEndpoint {
    io: Io,
    link: Arc<dyn ClusterLink>,
    /// The local database. Outgoing messages carry its order clock (the clock that orders events across buckets).
    database: Engine,
    state: Mutex<CallTable>,
    /// Notified when an in-flight append batch has been answered.
    batch_finished: Notify,
    /// The memory that is left for replies that wait for their links, with one permit per byte.
    reply_memory: Arc<Semaphore>,
    dropped_replies: Arc<AtomicU64>,
}

#[derive(Default)]
struct CallTable {
    last_number: u64,
    waiting: BTreeMap<u64, (NodeId, oneshot::Sender<Rpc>)>,
    /// The size of `waiting` at which abandoned requests are next removed.
    sweep_at: usize,
    /// The link epoch and number of each peer's last request.
    last_requests: BTreeMap<NodeId, (LinkEpoch, u64)>,
    /// The number of the last append request accepted from each peer for each bucket.
    appends: BTreeMap<(NodeId, u16), u64>,
    /// The append batches in flight on this leader, as peer, bucket and arrival number.
    in_flight: BTreeSet<BatchKey>,
    last_batch: u64,
}

type BatchKey = (NodeId, u16, u64);

struct FrameWithPermit {
    frame: Bytes,
    _slot: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for FrameWithPermit {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

/// A guard that marks an append batch as in flight until it is dropped.
pub(crate) struct InFlightBatch {
    calls: Arc<RpcEndpoint>,
    work: BatchKey,
}

impl Drop for InFlightBatch {
    fn drop(&mut self) {
        lock(&self.calls.state).in_flight.remove(&self.work);
        self.calls.batch_finished.notify_waiters();
    }
}

impl RpcEndpoint {
    /// Starts request numbers at a random value, so that a reply to a request from before a restart matches no new one.
    pub(crate) fn new(io: &Io, link: Arc<dyn ClusterLink>, database: Engine) -> Self {
        let last_number = io.entropy().stream("calls", 0).next_u64() / 2;
        let state = Mutex::new(CallTable { last_number, ..CallTable::default() });
        Self {
            io: io.clone(),
            link,
            database,
            state,
            batch_finished: Notify::new(),
            reply_memory: Arc::new(Semaphore::new(WAITING_REPLIES_BYTES)),
            dropped_replies: Arc::default(),
        }
    }

    /// Sends a request to `peer`. The reply may never arrive; the channel closes when the link goes down.
    ///
    /// # Errors
    /// Fails if the request cannot be queued.
    pub(crate) fn request(&self, peer: NodeId, content: Rpc) -> Result<PendingReply, SendError> {
        let (_, told) = self.request_numbered(peer, content)?;
        let Some(watchdog) = self.link.watchdog() else { return Ok(Either::Left(told)) };
        Ok(Either::Right(Box::pin(async move {
            tokio::select! {
                biased; // the watchdog never completes
                told = told => told,
                never = watchdog => match never {},
            }
        })))
    }

    /// Sends a request to `peer`, and returns the reply if it arrives within `CALL_TIMEOUT`.
    pub(crate) async fn call(&self, peer: NodeId, content: Rpc) -> Option<Rpc> {
        self.io.timeout(CALL_TIMEOUT, self.request(peer, content).ok()?).await?.ok()
    }

    /// Like `request`, but also returns the request number.
    ///
    /// # Errors
    /// Fails if the request cannot be queued.
    pub(crate) fn request_numbered(
        &self,
        peer: NodeId,
        content: Rpc,
    ) -> Result<(u64, oneshot::Receiver<Rpc>), SendError> {
        // Send under the lock, so that request numbers increase on every link.
        let mut state = lock(&self.state);
        state.last_number += 1;
        let number = state.last_number;
        self.link.try_send(peer, Class::Rpc, self.encode(number, content))?;
        let (tell, told) = oneshot::channel();
        if state.waiting.len() >= state.sweep_at {
            state.waiting.retain(|_, (_, waiting)| !waiting.is_closed());
            state.sweep_at = 2 * state.waiting.len() + 64;
        }
        state.waiting.insert(number, (peer, tell));
        Ok((number, told))
    }

    fn encode(&self, number: u64, content: Rpc) -> Bytes {
        Envelope { number, content }.encode_with_clock(self.database.order_clock_ns())
    }

    /// Sends a message that needs no reply. It is lost if the link has no room.
    pub(crate) fn notify(&self, id: CallId, content: Rpc) {
        let frame = self.encode(id.number, content);
        self.link.try_send(id.peer, Class::Rpc, frame).unwrap_or_default();
    }

    /// Replies to a request. If the link has no room, the reply waits for as long as its caller does.
    pub(crate) fn reply(&self, id: CallId, content: Rpc) {
        self.reply_with_permit(id, content, None);
    }

    /// Like [`Self::reply`], and keeps `slot` until the reply has been sent or dropped.
    pub(crate) fn reply_with_permit(
        &self,
        id: CallId,
        content: Rpc,
        slot: Option<OwnedSemaphorePermit>,
    ) {
        let mut frame = self.encode(id.number, content);
        if let Some(slot) = slot {
            frame = Bytes::from_owner(FrameWithPermit { frame, _slot: slot });
        }
        match self.link.try_send(id.peer, Class::Rpc, frame.clone()) {
            Ok(()) => {}
            Err(SendError::Full) => self.send_later(id.peer, frame),
            Err(error) => {
                tracing::debug!(node = id.peer.0.saturating_sub(1), %error, "failed to send a reply");
            }
        }
    }

    fn send_later(&self, peer: NodeId, frame: Bytes) {
        let size_bytes =
            u32::try_from(frame.len() + WAITING_REPLY_OVERHEAD_BYTES).unwrap_or(u32::MAX);
        let Ok(memory) = Arc::clone(&self.reply_memory).try_acquire_many_owned(size_bytes) else {
            self.dropped_replies.fetch_add(1, Ordering::Relaxed);
            return;
        };
        let (io, link, dropped) =
            (self.io.clone(), Arc::clone(&self.link), Arc::clone(&self.dropped_replies));
        let send = async move {
            while matches!(link.try_send(peer, Class::Rpc, frame.clone()), Err(SendError::Full)) {
                link.ready(peer, Class::Rpc).await;
            }
            drop(memory);
        };
        let task = async move {
            if io.timeout(CALL_TIMEOUT, send).await.is_none() {
                dropped.fetch_add(1, Ordering::Relaxed);
            }
        };
        self.io.spawner().spawn(TaskName { role: "reply", key: peer.0.into() }, Box::pin(task));
    }

    pub(crate) fn dropped_replies(&self) -> u64 {
        self.dropped_replies.load(Ordering::Relaxed)
    }

    pub(crate) fn deliver_reply(&self, id: CallId, content: Rpc) {
        let mut state = lock(&self.state);
        let is_asked = state.waiting.get(&id.number).is_some_and(|(asked, _)| *asked == id.peer);
        if is_asked && let Some((_, tell)) = state.waiting.remove(&id.number) {
            tell.send(content).unwrap_or_default(); // the caller may have given up
        }
    }

    /// Whether a request is newer than all earlier ones from `peer`. Reordered and duplicate requests must be ignored.
    pub(crate) fn accept_if_newest(&self, peer: NodeId, epoch: LinkEpoch, number: u64) -> bool {
        let mut state = lock(&self.state);
        let last = state.last_requests.insert(peer, (epoch, number));
        match last.filter(|last| *last >= (epoch, number)) {
            Some(last) => {
                state.last_requests.insert(peer, last);
                false
            }
            None => true,
        }
    }

    /// Returns true if `after`, the predecessor that append request `id` names, is 0 or the last request accepted from
    /// this peer for the bucket. If so, records `id` as the last accepted request.
    pub(crate) fn accept_if_in_order(&self, id: CallId, bucket_id: u16, after: u64) -> bool {
        let mut state = lock(&self.state);
        let last = state.appends.entry((id.peer, bucket_id)).or_default();
        let is_in_line = after == 0 || after == *last;
        if is_in_line {
            *last = id.number;
        }
        is_in_line
    }

    pub(crate) fn track_batch(self: &Arc<Self>, peer: NodeId, bucket_id: u16) -> InFlightBatch {
        let mut state = lock(&self.state);
        state.last_batch += 1;
        let work = (peer, bucket_id, state.last_batch);
        state.in_flight.insert(work);
        InFlightBatch { calls: Arc::clone(self), work }
    }

    /// Waits until the appends from `peer` to a bucket that are now in flight have been answered.
    pub(crate) async fn wait_for_batches(&self, peer: NodeId, bucket_id: u16) {
        let last = lock(&self.state).last_batch;
        loop {
            let worked = self.batch_finished.notified();
            let before = (peer, bucket_id, 0)..=(peer, bucket_id, last);
            if lock(&self.state).in_flight.range(before).next().is_none() {
                return;
            }
            worked.await;
        }
    }

    /// Fails all pending requests to `peer`, whose link is down.
    pub(crate) fn fail_requests_to(&self, peer: NodeId) {
        lock(&self.state).waiting.retain(|_, (asked, _)| *asked != peer);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use sierradb::DatabaseOptions;
    use sierradb_io::LinkEvent;

    use super::*;
    use crate::message::read::ReadReply;

    /// A link that records the order clock of each message.
    struct SentClocks(Mutex<Vec<u64>>);

    impl ClusterLink for SentClocks {
        fn local(&self) -> NodeId {
            NodeId(1)
        }

        fn set_peers(&self, _: &[(NodeId, String)]) {}

        fn try_send(&self, _: NodeId, _: Class, body: Bytes) -> Result<(), SendError> {
            self.0.lock().unwrap().push(Envelope::decode_with_clock(&body).unwrap().1);
            Ok(())
        }

        fn ready(&self, _: NodeId, _: Class) -> Fut<'_, ()> {
            Box::pin(async {})
        }

        fn recv(&self) -> Fut<'_, LinkEvent> {
            Box::pin(std::future::pending())
        }
    }

    async fn open(io: &Io) -> Engine {
        let options = DatabaseOptions {
            segment_size_bytes: 64 << 10,
            min_free_bytes: 0,
            ..DatabaseOptions::default()
        };
        Engine::open_with(io.clone(), Path::new("/data"), options).await.unwrap()
    }

    #[test]
    fn appends_and_replies_about_events_carry_the_order_clock() {
        sierradb_io::sim::run(1, |host| async move {
            let (io, link) = (host.boot(), Arc::new(SentClocks(Mutex::default())));
            let db = open(&io).await;
            let clock_ns = db.order_clock_ns() + 7;
            db.raise_order_clock(clock_ns);
            let calls = RpcEndpoint::new(&io, link.clone(), db.clone());
            let id = CallId { peer: NodeId(2), number: 1 };
            calls.reply(id, Rpc::Appended(Vec::new()));
            calls.reply(id, Rpc::Found(ReadReply::Position(Some(3))));
            calls.reply(id, Rpc::Coordinated(Some(Bytes::new())));
            let append = Rpc::Append { term: 1, after: 0, transactions: Bytes::new() };
            drop(calls.request(id.peer, append).unwrap());
            assert_eq!(*link.0.lock().unwrap(), [clock_ns; 4]);
            db.close().await;
        });
    }

    #[test]
    fn a_reply_is_dropped_and_counted_if_waiting_replies_have_used_up_their_memory() {
        sierradb_io::sim::run(1, |host| async move {
            let io = host.boot();
            let calls =
                RpcEndpoint::new(&io, Arc::new(SentClocks(Mutex::default())), open(&io).await);
            let reply = calls.encode(1, Rpc::Coordinated(Some(vec![0; 1 << 20].into())));
            (0..WAITING_REPLIES_BYTES >> 20)
                .for_each(|_| calls.send_later(NodeId(2), reply.clone()));
            assert_eq!(calls.dropped_replies(), 1);
        });
    }
}
