//! Runs a linearizable read: locally if this node has a healthy replica, otherwise on another node that has one.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use futures_util::TryStreamExt;
use futures_util::stream::FuturesUnordered;
use sierradb::{
    EventBatch, EventRecord, EventVisitor, PartitionId, ReadError, ReadRange, StreamId, Visited,
};
use sierradb_io::{NodeId, mutant, site};
use tokio::sync::oneshot;
use uuid::Uuid;

use super::permits::ReadPermits;
use super::reader_count::ReaderCount;
use super::watermarks::PollState;
use super::{ReadMode, SMALL_REPLY_BYTES, chunks};
use crate::base::NodeContext;
use crate::base::limits::{CALL_TIMEOUT, LEADER_WAIT};
use crate::leadership::Leaders;
use crate::message::{ReadReply, ReadRequest, Rpc};
use crate::peers::{CallId, Peers};
use crate::repair::Repairer;
use crate::replication::Replicas;

/// Routes reads to a current replica, and serves those that other nodes forward. [`Node`](crate::Node) documents them.
pub(crate) struct ReadRouter {
    pub(super) cx: Arc<NodeContext>,
    pub(super) peers: Arc<Peers>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) leaders: Arc<Leaders>,
    pub(super) repairs: Arc<Repairer>,
    /// For each bucket, the readers that wait for its new events.
    pub(super) watched: Vec<PollState>,
    pub(crate) read_permits: ReadPermits,
    pub(crate) local_readers: Arc<ReaderCount>,
    /// The newest append time that a leader has reported to an ordered read.
    pub(super) remote_event_ns: AtomicU64,
}

impl ReadRouter {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        peers: Arc<Peers>,
        replicas: Arc<Replicas>,
        leaders: Arc<Leaders>,
        repairs: Arc<Repairer>,
    ) -> Arc<Self> {
        let watched = (0..cx.database.bucket_count()).map(|_| PollState::default()).collect();
        let (read_permits, local_readers, remote_event_ns) = Default::default();
        Arc::new(Self {
            cx,
            peers,
            replicas,
            leaders,
            repairs,
            watched,
            read_permits,
            local_readers,
            remote_event_ns,
        })
    }

    pub(crate) async fn may_serve_locally(&self, partition: PartitionId) -> bool {
        self.repairs.may_serve_locally(partition).await
    }

    pub(crate) async fn read_event(
        self: &Arc<Self>,
        mode: ReadMode,
        event_id: Uuid,
    ) -> Result<Option<EventRecord>, ReadError> {
        let database = &self.cx.database;
        if let Ok(Some(event)) = database.read_event(event_id).await
            && self.repairs.may_serve_locally(event.partition_id).await
        {
            // A locally visible event is committed, so the leader need not be asked, unless the event may have been
            // erased or trimmed since.
            if !self.is_removal_enabled() {
                return Ok(Some(event));
            }
            let bucket_id = event.partition_id.get() % database.bucket_count();
            drop(event);
            if let Some(event) = self.read_event_in(mode, bucket_id, event_id).await? {
                return Ok(Some(event));
            }
        }
        let hinted = database.partition_of_key(event_id);
        let bucket_id = hinted.get() % database.bucket_count();
        // The ids that the server generates or derives name their partition, and an event there takes priority.
        let is_hinted = |event: &EventRecord| event.partition_id == hinted;
        if matches!(event_id.get_version_num(), 7 | 8) && self.replicas.active(bucket_id).is_none()
        {
            let question = ReadRequest::LikelyEvent { bucket_id, event_id };
            let found =
                self.remote_events(hinted, question, ReadError::NoLeader { bucket_id }).await?;
            if let Some(event) = found.events.into_iter().find(is_hinted) {
                return Ok(Some(event));
            }
        }
        let mut lookups: FuturesUnordered<_> =
            (0..database.bucket_count()).map(|it| self.read_event_in(mode, it, event_id)).collect();
        let mut best: Option<EventRecord> = None;
        while !best.as_ref().is_some_and(is_hinted)
            && let Some(found) = lookups.try_next().await?
        {
            best = best.into_iter().chain(found).min_by_key(|it| (!is_hinted(it), it.partition_id));
        }
        Ok(best)
    }

    pub(crate) async fn read_stream(
        self: &Arc<Self>,
        mode: ReadMode,
        partition: PartitionId,
        stream_id: &StreamId,
        range: ReadRange,
    ) -> Result<EventBatch, ReadError> {
        let mut events = Vec::new();
        let visited = self.visit_stream(mode, partition, stream_id, range, &mut events).await?;
        Ok(EventBatch { events, has_more: visited.has_more })
    }

    pub(crate) async fn visit_stream(
        self: &Arc<Self>,
        mode: ReadMode,
        partition: PartitionId,
        stream_id: &StreamId,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> Result<Visited, ReadError> {
        let here = match self.catch_up(mode, partition).await {
            Ok(()) => self.cx.database.visit_stream(partition, stream_id, range, visitor).await,
            Err(error) => Err(error),
        };
        let Err(error) = here else { return here };
        let stream_id = stream_id.to_bytes();
        let question =
            ReadRequest::Stream { partition: partition.get(), stream_id, range: range.into() };
        Ok(self.remote_events(partition, question, error).await?.show(visitor))
    }

    pub(crate) async fn visit_partition(
        self: &Arc<Self>,
        mode: ReadMode,
        partition: PartitionId,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> Result<Visited, ReadError> {
        let here = match self.catch_up(mode, partition).await {
            Ok(()) => self.cx.database.visit_partition(partition, range, visitor).await,
            Err(error) => Err(error),
        };
        let Err(error) = here else { return here };
        let question = ReadRequest::Partition { partition: partition.get(), range: range.into() };
        Ok(self.remote_events(partition, question, error).await?.show(visitor))
    }

    pub(crate) async fn stream_version(
        self: &Arc<Self>,
        mode: ReadMode,
        partition: PartitionId,
        stream_id: &StreamId,
    ) -> Result<Option<u64>, ReadError> {
        let here = match self.catch_up(mode, partition).await {
            Ok(()) => self.cx.database.stream_version(partition, stream_id).await,
            Err(error) => Err(error),
        };
        let Err(error) = here else { return here };
        let (number, stream_id) = (partition.get(), stream_id.to_bytes());
        let question = ReadRequest::Version { partition: number, stream_id };
        self.remote_position(partition, question, error).await
    }

    pub(crate) async fn partition_sequence(
        self: &Arc<Self>,
        mode: ReadMode,
        partition: PartitionId,
    ) -> Result<Option<u64>, ReadError> {
        let here = match self.catch_up(mode, partition).await {
            Ok(()) => self.cx.database.partition_sequence(partition),
            Err(error) => Err(error),
        };
        let Err(error) = here else { return here };
        let question = ReadRequest::Sequence { partition: partition.get() };
        self.remote_position(partition, question, error).await
    }

    /// Looks up an event in the local replica of a bucket. If that read fails, asks another node that holds the bucket.
    pub(crate) async fn read_event_in(
        self: &Arc<Self>,
        mode: ReadMode,
        bucket_id: u16,
        event_id: Uuid,
    ) -> Result<Option<EventRecord>, ReadError> {
        let partition = PartitionId::new(bucket_id);
        let here = self.read_local_event(bucket_id, event_id, self.catch_up(mode, partition)).await;
        let Err(error) = here else { return here };
        let question = ReadRequest::EventIn { bucket_id, event_id };
        Ok(self.remote_events(partition, question, error).await?.events.into_iter().next())
    }

    async fn read_local_event(
        &self,
        bucket_id: u16,
        event_id: Uuid,
        catch_up: impl Future<Output = Result<(), ReadError>>,
    ) -> Result<Option<EventRecord>, ReadError> {
        let handle = self.replicas.handle(bucket_id).ok_or(ReadError::NoLeader { bucket_id })?;
        catch_up.await?;
        match self.cx.database.read_event_in(bucket_id, event_id).await? {
            None if handle.retired.is_cancelled() => Err(ReadError::NoLeader { bucket_id }),
            found => Ok(found),
        }
    }

    /// Waits for the local replica even if it lags: for a forwarded read, a slow answer is better than none.
    async fn catch_up_for_peer(&self, partition: PartitionId) -> Result<(), ReadError> {
        self.await_read_index(partition, false).await
    }

    /// Waits until the local replica has applied everything that is committed now. With `may_leave`, it fails instead if
    /// the replica lags because of a slow disk.
    pub(crate) async fn await_read_index(
        &self,
        partition: PartitionId,
        may_leave: bool,
    ) -> Result<(), ReadError> {
        let bucket_id = partition.get() % self.cx.database.bucket_count();
        let refused = ReadError::NoLeader { bucket_id };
        let Some(handle) = self.replicas.active(bucket_id) else {
            return Err(refused);
        };
        if mutant!(self.cx.io, read_without_question) {
            return Ok(());
        }
        let asked = self.cx.io.clock().now();
        match self.cx.io.timeout(self.cx.append_timeout, handle.await_read_index(may_leave)).await {
            Some(true) => {
                handle.freshness.record_read_index(asked);
                Ok(())
            }
            Some(false) | None => Err(refused),
        }
    }

    /// Sends a read to the other voters of the partition's bucket, one at a time. Retries nodes that do not answer
    /// until the deadline, because connections are not up yet just after startup. Stops early if every node reports a
    /// read failure.
    pub(super) async fn forward_read(
        self: &Arc<Self>,
        partition: PartitionId,
        question: ReadRequest,
    ) -> Option<ReadReply> {
        let bucket_id = partition.get() % self.cx.database.bucket_count();
        self.cx.io.mark(site!("read.elsewhere"));
        let (began, mut turn) = (self.cx.io.clock().now(), None);
        let (mut unable, mut failed) = (Vec::new(), None);
        loop {
            // Look up the voters on every pass, since the bucket's replicas may move. Ask the leader first: it is
            // unlikely to have a stalled disk, because such a leader is soon replaced.
            let mut open = self.replicas.other_voters(bucket_id);
            let leader = self.replicas.leader(bucket_id).map(|(leader, _)| leader);
            open.retain(|node| !unable.contains(node));
            open.sort_by_key(|node| Some(*node) != leader);
            for node in std::mem::take(&mut open) {
                match self.spawn_peer_read(node, bucket_id, question.clone()).await {
                    Some(answer @ ReadReply::Failed(_)) => {
                        unable.push(node);
                        failed = Some(answer);
                    }
                    Some(ReadReply::NotNow) | None => open.push(node),
                    Some(found) => {
                        if found.content_bytes() > SMALL_REPLY_BYTES {
                            self.read_permits
                                .record_large_reply(bucket_id, self.cx.io.clock().now());
                        }
                        self.record_remote_read(partition);
                        return Some(found);
                    }
                }
            }
            if open.is_empty() {
                return failed;
            }
            self.retry_time_left(bucket_id, began)?;
            if turn.is_none() && self.read_permits.last_large_reply(bucket_id) > Some(began) {
                turn = Some(Box::pin(self.wait_to_retry(bucket_id, began)).await?);
            }
            self.cx.io.sleep(LEADER_WAIT / 10).await;
        }
    }

    /// Runs a read in its own task, so that a client who does not take its replies holds none of the peer's permits.
    async fn spawn_peer_read(
        self: &Arc<Self>,
        node: NodeId,
        bucket_id: u16,
        question: ReadRequest,
    ) -> Option<ReadReply> {
        let (this, (mut sender, reply)) = (Arc::clone(self), oneshot::channel());
        self.cx.spawn_until_stop("ask", node.0.into(), async move {
            tokio::select! {
                biased; // a cancelled read should not be sent
                () = sender.closed() => {}
                reply = this.read_on_peer(node, bucket_id, question) => drop(sender.send(reply)),
            }
        });
        reply.await.ok()?
    }

    async fn read_on_peer(
        &self,
        node: NodeId,
        bucket_id: u16,
        question: ReadRequest,
    ) -> Option<ReadReply> {
        let has_leader =
            self.replicas.reachable_leader(bucket_id, |it| self.peers.is_up(it)).is_some();
        let permits = self.read_permits.acquire(node, bucket_id, has_leader);
        let _permits = self.cx.io.timeout(CALL_TIMEOUT, permits).await??;
        let asked = self.peers.calls.request(node, Rpc::Read(question)).ok()?;
        match self.cx.io.timeout(CALL_TIMEOUT, asked).await?.ok()? {
            Rpc::Found(reply) => Some(reply),
            _ => None,
        }
    }

    pub(crate) async fn remote_events(
        self: &Arc<Self>,
        partition: PartitionId,
        question: ReadRequest,
        error: ReadError,
    ) -> Result<EventBatch, ReadError> {
        match self.forward_read(partition, question).await {
            Some(ReadReply::Events { events, has_more }) => {
                Ok(EventBatch { events: events.into_iter().map(Into::into).collect(), has_more })
            }
            Some(ReadReply::Failed(cause)) => Err(all_failed_error(error, cause)),
            Some(_) | None => Err(error),
        }
    }

    pub(crate) async fn remote_position(
        self: &Arc<Self>,
        partition: PartitionId,
        question: ReadRequest,
        error: ReadError,
    ) -> Result<Option<u64>, ReadError> {
        match self.forward_read(partition, question).await {
            Some(ReadReply::Position(position)) => Ok(position),
            Some(ReadReply::Failed(cause)) => Err(all_failed_error(error, cause)),
            Some(_) | None => Err(error),
        }
    }

    /// Runs a forwarded read locally. It is never forwarded again.
    pub(super) async fn read_for_peer(
        &self,
        question: ReadRequest,
    ) -> Result<ReadReply, ReadError> {
        let with_trimmed = matches!(
            question,
            ReadRequest::WithTrimmed { .. } | ReadRequest::SearchWithTrimmed { .. }
        )
        .then(|| self.cx.database.with_trimmed());
        let database = with_trimmed.as_ref().unwrap_or(&self.cx.database);
        let stream = |id: bytes::Bytes| {
            StreamId::from_bytes(id).map_err(|error| ReadError::Damaged {
                bucket_id: 0,
                segment: 0,
                offset: 0,
                cause: error.to_string(),
            })
        };
        Ok(match question {
            ReadRequest::LikelyEvent { bucket_id, event_id }
                if matches!(database.read_event_in(bucket_id, event_id).await, Ok(None)) =>
            {
                ReadReply::Events { events: Vec::new(), has_more: false }
            }
            ReadRequest::EventIn { bucket_id, event_id }
            | ReadRequest::LikelyEvent { bucket_id, event_id } => {
                let catch_up = self.catch_up_for_peer(PartitionId::new(bucket_id));
                let event = self.read_local_event(bucket_id, event_id, catch_up).await?;
                EventBatch { events: event.into_iter().collect(), has_more: false }.into()
            }
            ReadRequest::Places { bucket_id, event_id } => {
                self.locate_for_peer(bucket_id, event_id).await?.into()
            }
            ReadRequest::Stream { partition, stream_id, range }
            | ReadRequest::WithTrimmed { partition, stream_id: Some(stream_id), range } => {
                let partition = PartitionId::new(partition);
                self.catch_up_for_peer(partition).await?;
                let stream = stream(stream_id)?;
                let read = |range| database.read_stream(partition, &stream, range);
                chunks::read_in_chunks(&self.cx.io, range.into(), |it| it.stream_version, read)
                    .await?
                    .into()
            }
            ReadRequest::Partition { partition, range }
            | ReadRequest::WithTrimmed { partition, stream_id: None, range } => {
                let partition = PartitionId::new(partition);
                self.catch_up_for_peer(partition).await?;
                let read = |range| database.read_partition(partition, range);
                chunks::read_in_chunks(&self.cx.io, range.into(), |it| it.partition_sequence, read)
                    .await?
                    .into()
            }
            ReadRequest::Timed { partition, range } => {
                let partition = PartitionId::new(partition);
                self.catch_up_for_peer(partition).await?;
                let events = database.read_timed(partition, range.into()).await?.into_iter();
                ReadReply::Timed(events.map(|(time_ns, event)| (time_ns, event.into())).collect())
            }
            ReadRequest::Search { partition, search, range }
            | ReadRequest::SearchWithTrimmed { partition, search, range } => {
                let (partition, is_counted) = (PartitionId::new(partition), with_trimmed.is_some());
                self.search_for_peer(database, partition, search, range.into(), is_counted).await?
            }
            ReadRequest::Version { partition, stream_id } => {
                let partition = PartitionId::new(partition);
                self.catch_up_for_peer(partition).await?;
                ReadReply::Position(database.stream_version(partition, &stream(stream_id)?).await?)
            }
            ReadRequest::Sequence { partition } => {
                let partition = PartitionId::new(partition);
                self.catch_up_for_peer(partition).await?;
                ReadReply::Position(database.partition_sequence(partition)?)
            }
        })
    }

    pub(crate) fn serve_read(self: &Arc<Self>, id: CallId, question: ReadRequest) {
        let this = Arc::clone(self);
        let body = async move {
            let found = this.read_within_budget(id.peer, question).await;
            let (found, slot) = found.unwrap_or_else(|error| match error {
                // `NoSuchPartition` means that the bucket has just moved off this node.
                ReadError::NoLeader { .. } | ReadError::NoSuchPartition { .. } => {
                    (ReadReply::NotNow, None)
                }
                other => (ReadReply::Failed(other.to_string()), None),
            });
            this.peers.calls.reply_with_permit(id, Rpc::Found(found), slot);
        };
        self.cx.spawn_handler("asked", id.peer, body);
    }
}

/// Returns the error for a read that failed on all nodes. `cause` comes from the last node that was asked.
pub(super) fn all_failed_error(error: ReadError, cause: String) -> ReadError {
    match error {
        ReadError::NoLeader { bucket_id } => {
            ReadError::Damaged { bucket_id, segment: 0, offset: 0, cause }
        }
        other => other,
    }
}
