//! Runs the protocol that makes a [stream id](Ids) name one stream, over the buckets of a cluster.
//!
//! Each node answers the claims of the buckets that it leads. The leader of bucket 0 runs the [`Backfill`], once all nodes
//! claim their ids, and then tells the other nodes that the pointers are complete.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};

use futures_util::future::{join_all, try_join_all};
use sierradb::internal::{Backfill, Buckets, Engine, Feature, IdRequest, IdResolver, Ids, Verdict};
use sierradb::{
    AppendError, Direction, EventRecord, Matches, PartitionId, ReadError, ReadRange, Search,
    StreamId, Transaction,
};
use sierradb_io::{Fut, Mono};

use crate::append::AppendRouter;
use crate::base::limits::{BACKFILL_POLL_INTERVAL, CLAIM_LEADER_WAIT, LEADER_WAIT};
use crate::base::{NodeContext, lock};
use crate::leadership::Leaders;
use crate::membership::FeatureFlags;
use crate::message::ReadRequest;
use crate::peers::Peers;
use crate::read::{ReadMode, ReadRouter};
use crate::replication::Replicas;

/// How current a lookup of stream ids must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recency {
    /// It sees everything that was committed at this time, so that the reads of one request share their read indexes.
    Since(Mono),
    /// It sees the commits that this node has told its subscribers of.
    Known,
}

/// The stream ids of a cluster.
pub(crate) struct StreamIds {
    cx: Arc<NodeContext>,
    /// The local database, with notes and trimmed events.
    database: Engine,
    peers: Arc<Peers>,
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
    appends: Arc<AppendRouter>,
    reads: Arc<ReadRouter>,
    features: Arc<FeatureFlags>,
    /// For each bucket without a leader, when a claim first and last found it so.
    outages: Mutex<BTreeMap<u16, (Mono, Mono)>>,
}

impl StreamIds {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        peers: Arc<Peers>,
        (replicas, leaders): (Arc<Replicas>, Arc<Leaders>),
        (appends, reads): (Arc<AppendRouter>, Arc<ReadRouter>),
        features: Arc<FeatureFlags>,
    ) -> Arc<Self> {
        let (database, outages) = (cx.database.with_trimmed(), Mutex::default());
        let this =
            Self { cx, database, peers, replicas, leaders, appends, reads, features, outages };
        let this = Arc::new(this);
        this.database.set_id_resolver(Box::new(Resolver(Arc::downgrade(&this))));
        this
    }

    pub(crate) fn for_reads(&self, mode: ReadMode, recency: Recency) -> Ids<'_> {
        Ids::new(View { ids: self, reader: Some((mode, recency)) })
    }

    pub(crate) fn for_writes(&self) -> Ids<'_> {
        Ids::new(View { ids: self, reader: None })
    }

    /// Runs the backfill when it is this node's turn, and returns once the pointers are complete.
    pub(crate) async fn backfill_when_due(self: Arc<Self>) {
        while !self.database.has_all_pointers() {
            let leads = self.leaders.active_leader(0).is_some_and(|it| it.0 == self.cx.id);
            if (leads || self.database.features().contains(Feature::LostPointers))
                && self.features.is_enabled(ReadMode::Linearizable, Feature::Pointers).await
            {
                self.backfill().await;
                return self.tell_peers().await;
            }
            self.cx.io.sleep(BACKFILL_POLL_INTERVAL).await;
        }
    }

    /// Returns once the pointers are complete. All nodes must have enabled [`Feature::Pointers`].
    pub(crate) async fn backfill(&self) {
        // A stream that a leader has planned without a claim must be committed before the backfill passes its partition.
        let settle = async |bucket_id| {
            while !self.database.has_all_pointers() && !self.appends.settle(bucket_id).await {
                self.cx.io.sleep(LEADER_WAIT).await;
            }
        };
        join_all((0..self.database.bucket_count()).map(settle)).await;
        let (ids, mut backfill) = (self.for_writes(), Backfill::default());
        while !self.database.has_all_pointers() {
            if backfill.step(&ids).await && self.database.record_all_pointers().await.is_err() {
                self.cx.io.sleep(BACKFILL_POLL_INTERVAL).await;
            }
        }
    }

    /// The nodes that are down learn from a greeting that the pointers are complete.
    async fn tell_peers(&self) {
        let tell = async |node| {
            while self.peers.is_up(node)
                && self.features.enable_on_node(node, Feature::UniqueIds).await.is_none()
            {
                self.cx.io.sleep(BACKFILL_POLL_INTERVAL).await;
            }
        };
        join_all(self.peers.connected().into_iter().map(tell)).await;
    }

    /// Waits until a bucket has a leader, but only during the start of an outage. The appends that queue behind a claim
    /// would otherwise wait with it.
    async fn require_leader(&self, bucket_id: u16) -> Result<(), ReadError> {
        let is_up = |node| self.peers.is_up(node);
        while self.replicas.reachable_leader(bucket_id, is_up).is_none() {
            let now = self.cx.io.clock().now();
            let began = {
                let mut outages = lock(&self.outages);
                let (began, last) = outages.entry(bucket_id).or_insert((now, now));
                if now.since(std::mem::replace(last, now)) > CLAIM_LEADER_WAIT {
                    *began = now;
                }
                *began
            };
            if now.since(began) >= CLAIM_LEADER_WAIT {
                return Err(ReadError::NoLeader { bucket_id });
            }
            self.leaders.discover_leader(bucket_id).await;
            self.cx.io.sleep(LEADER_WAIT / 10).await;
        }
        lock(&self.outages).remove(&bucket_id);
        Ok(())
    }
}

/// The buckets of a cluster, as a reader or a writer of stream ids sees them.
struct View<'a> {
    ids: &'a StreamIds,
    /// `None` for a writer, each of whose reads is linearizable.
    reader: Option<(ReadMode, Recency)>,
}

impl View<'_> {
    /// Runs `read` on the local replica if that is current. The inner error means that another node must be asked.
    async fn read_here<T>(
        &self,
        partition: PartitionId,
        read: Fut<'_, Result<T, ReadError>>,
    ) -> Result<Result<T, ReadError>, ReadError> {
        let StreamIds { database, replicas, reads, .. } = self.ids;
        let bucket_id = partition.get() % database.bucket_count();
        let replica = replicas.active(bucket_id);
        let (mode, is_current) = match self.reader {
            None => self
                .ids
                .require_leader(bucket_id)
                .await
                .map(|()| (ReadMode::Linearizable, false))?,
            Some((mode, Recency::Since(time))) => {
                (mode, replica.is_some_and(|it| it.freshness.current_as_of() > Some(time)))
            }
            Some((mode, Recency::Known)) => {
                let is_known = replica.is_some() && database.is_caught_up(partition);
                (mode, is_known && reads.may_serve_locally(partition).await)
            }
        };
        if !is_current && let Err(error) = reads.catch_up(mode, partition).await {
            return Ok(Err(error));
        }
        Ok(read.await)
    }
}

impl Buckets for View<'_> {
    fn local(&self) -> &Engine {
        &self.ids.database
    }

    fn holders<'a>(
        &'a self,
        partitions: &'a [PartitionId],
        id: &'a StreamId,
    ) -> Fut<'a, Result<Vec<PartitionId>, ReadError>> {
        Box::pin(async move {
            let Some(first) = partitions.first() else { return Ok(Vec::new()) };
            let here = self.read_here(*first, self.local().holders(partitions, id)).await?;
            let Err(error) = &here else { return here };
            let ask = async |partition: PartitionId| {
                let question =
                    ReadRequest::Version { partition: partition.get(), stream_id: id.to_bytes() };
                let last =
                    self.ids.reads.remote_position(partition, question, error.clone()).await?;
                Ok::<_, ReadError>(last.map(|_| partition))
            };
            Ok(try_join_all(partitions.iter().copied().map(ask))
                .await?
                .into_iter()
                .flatten()
                .collect())
        })
    }

    fn last_event<'a>(
        &'a self,
        partition: PartitionId,
        id: &'a StreamId,
    ) -> Fut<'a, Result<Option<EventRecord>, ReadError>> {
        Box::pin(async move {
            let here = self.read_here(partition, self.local().last_event(partition, id)).await?;
            let Err(error) = here else { return here };
            let range =
                ReadRange { direction: Direction::Backward, ..ReadRange::from(0, 1) }.into();
            let (number, stream_id) = (partition.get(), Some(id.to_bytes()));
            let question = ReadRequest::WithTrimmed { partition: number, stream_id, range };
            Ok(self.ids.reads.remote_events(partition, question, error).await?.events.pop())
        })
    }

    fn search<'a>(
        &'a self,
        partition: PartitionId,
        search: &'a Search,
        start: u64,
        count: usize,
    ) -> Fut<'a, Result<Matches, ReadError>> {
        let range = ReadRange::from(start, count);
        Box::pin(self.ids.reads.search(ReadMode::Linearizable, partition, search, range, true))
    }

    fn append(&self, notes: Transaction) -> Fut<'_, Result<(), AppendError>> {
        Box::pin(async move {
            let bucket_id = self.ids.appends.bucket_of(&notes);
            loop {
                self.ids.require_leader(bucket_id).await.map_err(AppendError::Read)?;
                if let Some(result) = self.ids.appends.try_unordered(&notes).await {
                    return result;
                }
                self.ids.cx.io.sleep(LEADER_WAIT / 10).await;
                self.ids.leaders.discover_leader(bucket_id).await;
            }
        })
    }

    fn enable(&self, feature: Feature) -> Fut<'_, Result<(), AppendError>> {
        Box::pin(async move {
            let enabled = self.ids.features.enable(ReadMode::Linearizable, feature).await;
            enabled.map_err(|_unavailable| AppendError::Read(ReadError::NoLeader { bucket_id: 0 }))
        })
    }
}

/// Answers the requests of the local buckets. It does not keep the node alive.
#[derive(Debug)]
struct Resolver(Weak<StreamIds>);

impl IdResolver for Resolver {
    fn resolve<'a>(&'a self, requests: &'a [IdRequest]) -> Fut<'a, Vec<Verdict>> {
        Box::pin(async move {
            match self.0.upgrade() {
                Some(ids) => ids.for_writes().resolve(requests).await,
                None => vec![Verdict::Failed(AppendError::Closing); requests.len()],
            }
        })
    }
}
