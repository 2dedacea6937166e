//! One interface to the data for handlers, whether the server is single-node or a cluster member.
//!
//! A [`Store`] wraps the local [`Engine`] and, in a cluster, the [`Node`]. Without a node, every call goes to the database.
//! With one, appends go to the leader of their bucket, and reads go through the node, so they see everything that was
//! committed when they began. Reads for subscriptions use the local replica if it is caught up and may be served, and
//! otherwise fall back to the node.
//!
//! [`Store::local`] gives the local database, for statistics and the like. It never consults another node, so it must not be
//! used for a read that has to be linearizable.

use std::ops::Range;
use std::sync::Arc;

use sierradb::backup::{BackupError, Cut, Frames, LogPlace, Origin};
use sierradb::internal::note::NoteStream;
use sierradb::internal::{Arrival, Engine, Feature, Horizon, Source, Subject, TimedEvent};
use sierradb::{
    AppendError, EventBatch, EventPlace, EventRecord, EventVisitor, Matches, PendingAppend,
    ReadError, ReadRange, Search, Stats, Transaction, Visited,
};
use sierradb_cluster::{BucketView, EnableError, Node, NodeView};
use sierradb_io::NodeId;
use sierradb_protocol::{KeyRule, PartitionId, Refusal, StreamId};
use tokio::sync::Semaphore;
use uuid::Uuid;

use crate::base::knobs::{SUBSCRIPTION_BATCH_BYTES, SUBSCRIPTION_BATCH_EVENTS};
use crate::base::{errors, messages};

/// The number of searches that may collect a transaction larger than a batch at the same time. Further ones wait.
const LARGE_WHOLE_READS: usize = 2;

/// The local database and, in a cluster, its node.
#[derive(Clone)]
pub(crate) struct Store {
    database: Engine,
    node: Option<Node>,
    /// The permits for [`LARGE_WHOLE_READS`].
    pub(super) large_whole_reads: Arc<Semaphore>,
}

impl From<Engine> for Store {
    fn from(database: Engine) -> Self {
        let large_whole_reads = Arc::new(Semaphore::new(LARGE_WHOLE_READS));
        Self { database, node: None, large_whole_reads }
    }
}

impl From<Node> for Store {
    fn from(node: Node) -> Self {
        Self::from(node.database().clone()).with_node(node)
    }
}

impl Store {
    pub(crate) fn local(&self) -> &Engine {
        &self.database
    }

    /// The end of a partition's committed events, as far as this node knows.
    pub(crate) fn watermark(&self, partition: PartitionId) -> u64 {
        self.database.watch_all().watermark(partition)
    }

    pub(crate) fn bucket_count(&self) -> u16 {
        self.database.bucket_count()
    }

    pub(crate) fn partition_count(&self) -> u16 {
        self.database.partition_count()
    }

    pub(crate) fn partition_of_key(&self, key: Uuid) -> PartitionId {
        self.database.partition_of_key(key)
    }

    pub(crate) fn key_rule(&self) -> KeyRule {
        self.database.key_rule()
    }

    /// Whether this node knows that a feature flag is enabled.
    pub(crate) fn has_feature(&self, feature: Feature) -> bool {
        self.database.features().contains(feature)
    }

    /// Returns the partitions of a bucket, in ascending order.
    pub(crate) fn partitions_of(
        &self,
        bucket_id: u16,
    ) -> impl Iterator<Item = PartitionId> + use<> {
        (bucket_id..self.partition_count())
            .step_by(self.bucket_count().into())
            .map(PartitionId::new)
    }

    /// Returns the database id, which is the same on all nodes of a cluster.
    pub(crate) fn database_id(&self) -> Uuid {
        self.node.as_ref().map_or_else(|| self.database.identity(), Node::database_id)
    }

    /// Returns the cluster node, or `None` on a single-node server.
    pub(crate) fn node(&self) -> Option<&Node> {
        self.node.as_ref()
    }

    /// Returns this store without the effect of `READONLY`. Only such a store can tell that a position does not exist.
    pub(crate) fn linearizable(&self) -> Self {
        Self { node: self.node.as_ref().map(Node::without_local_reads), ..self.clone() }
    }

    /// Returns a store that reads through another handle of the same node.
    pub(crate) fn with_node(self, node: Node) -> Self {
        Self { node: Some(node), ..self }
    }

    /// Returns whether reads of a partition run on another node.
    pub(crate) fn is_remote(&self, partition: PartitionId) -> bool {
        self.node
            .as_ref()
            .is_some_and(|it| !it.serves_bucket(partition.get() % self.bucket_count()))
    }

    /// Returns one reason for each bucket that refuses appends through this node. `stats` must come from this store.
    pub(crate) fn refusal_reasons(&self, stats: &Stats) -> Vec<String> {
        let Some(node) = &self.node else {
            return stats.buckets.iter().filter_map(|bucket| bucket.refusing.clone()).collect();
        };
        let nodes = node.nodes();
        // A local disk problem matters only for the buckets that this node leads.
        let causes = node.buckets().into_iter().filter_map(|bucket| match bucket.leader {
            None => Some(format!(
                "bucket {} has no leader: {}",
                bucket.bucket,
                no_leader_reason(&bucket, &nodes)
            )),
            Some((leader, _)) if leader == node.id() => self.database.refusal(bucket.bucket),
            Some(_) => None,
        });
        causes.collect()
    }

    /// The buckets whose replicas on this node have stopped storing entries.
    pub(crate) fn stuck_buckets(&self) -> Vec<u16> {
        self.node.as_ref().map(|node| node.stuck_buckets(node.id())).unwrap_or_default()
    }

    pub(crate) fn begin_append(&self, transaction: Transaction, arrival: Arrival) -> PendingAppend {
        let Some(node) = &self.node else {
            return self.database.begin_append_at(transaction, arrival);
        };
        let (size_bytes, limit_bytes) =
            (transaction.size_bytes(), self.database.max_transaction_bytes());
        if size_bytes > limit_bytes {
            let refused = Err(AppendError::TooLarge { size_bytes, limit_bytes });
            return PendingAppend::elsewhere(Box::pin(std::future::ready(refused)));
        }
        node.begin_append(transaction, arrival)
    }

    /// Returns the partition's last committed sequence plus one, or 0 if the partition is empty.
    pub(crate) async fn next_sequence(&self, partition: PartitionId) -> Result<u64, ReadError> {
        match &self.node {
            Some(node) => {
                let last = node.partition_sequence(partition).await?;
                Ok(last.map_or(0, |last| last + 1))
            }
            None => Ok(self.database.watch_all().watermark(partition)),
        }
    }

    pub(crate) async fn read_event(
        &self,
        event_id: Uuid,
    ) -> Result<Option<EventRecord>, ReadError> {
        match &self.node {
            Some(node) => node.read_event(event_id).await,
            None => self.database.read_event(event_id).await,
        }
    }

    /// Reads an event whose id has the partition hash of `partition`, without depending on other buckets.
    pub(crate) async fn read_event_in(
        &self,
        partition: PartitionId,
        event_id: Uuid,
    ) -> Result<Option<EventRecord>, ReadError> {
        let bucket_id = partition.get() % self.bucket_count();
        let found = match &self.node {
            Some(node) => node.read_event_in(bucket_id, event_id).await?,
            None => self.database.read_event_in(bucket_id, event_id).await?,
        };
        Ok(found.filter(|event| event.partition_id == partition))
    }

    pub(crate) async fn locate_events(&self, event_id: Uuid) -> Result<Vec<EventPlace>, ReadError> {
        match &self.node {
            Some(node) => node.locate_events(event_id).await,
            None => self.database.locate_events(event_id).await,
        }
    }

    /// Passes a range of a stream's events to `visitor`. The future for a cluster read is boxed, so that it does not
    /// enlarge the future of every single-node scan.
    pub(crate) async fn visit_stream(
        &self,
        partition: PartitionId,
        stream_id: &StreamId,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> Result<Visited, ReadError> {
        match &self.node {
            Some(node) => Box::pin(node.visit_stream(partition, stream_id, range, visitor)).await,
            None => self.database.visit_stream(partition, stream_id, range, visitor).await,
        }
    }

    pub(crate) async fn visit_partition(
        &self,
        partition: PartitionId,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> Result<Visited, ReadError> {
        match &self.node {
            Some(node) => Box::pin(node.visit_partition(partition, range, visitor)).await,
            None => self.database.visit_partition(partition, range, visitor).await,
        }
    }

    pub(crate) async fn visit(
        &self,
        partition: PartitionId,
        subject: &Subject,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> Result<Visited, ReadError> {
        match subject {
            Subject::Stream(id) => self.visit_stream(partition, id, range, visitor).await,
            Subject::Partition => self.visit_partition(partition, range, visitor).await,
        }
    }

    /// Like [`Self::visit`], but also visits trimmed events. The caller must not send their content to a client.
    pub(crate) async fn visit_with_trimmed(
        &self,
        partition: PartitionId,
        subject: &Subject,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> Result<Visited, ReadError> {
        match &self.node {
            Some(node) => {
                Box::pin(node.visit_with_trimmed(partition, subject, range, visitor)).await
            }
            None => {
                Self::from(self.database.with_trimmed())
                    .visit(partition, subject, range, visitor)
                    .await
            }
        }
    }

    /// The version or sequence that the next event of a stream or partition will get.
    pub(crate) async fn next_position(
        &self,
        partition: PartitionId,
        subject: &Subject,
    ) -> Result<u64, ReadError> {
        match subject {
            Subject::Stream(id) => {
                Ok(self.stream_version(partition, id).await?.map_or(0, |last| last + 1))
            }
            Subject::Partition => self.next_sequence(partition).await,
        }
    }

    /// Returns the first untrimmed version of a stream. If all events are trimmed, returns the version that the next
    /// appended event will get.
    pub(crate) async fn first_version(
        &self,
        partition: PartitionId,
        stream_id: &StreamId,
    ) -> Result<u64, ReadError> {
        if !self.may_have_trims() {
            return Ok(0);
        }
        let next = self.stream_version(partition, stream_id).await?.map_or(0, |last| last + 1);
        let mut first: Vec<EventRecord> = Vec::new();
        self.visit_stream(partition, stream_id, ReadRange::from(0, 1), &mut first).await?;
        Ok(first.pop().map_or(next, |event| event.stream_version))
    }

    pub(crate) async fn stream_version(
        &self,
        partition: PartitionId,
        stream_id: &StreamId,
    ) -> Result<Option<u64>, ReadError> {
        match &self.node {
            Some(node) => Box::pin(node.stream_version(partition, stream_id)).await,
            None => self.database.stream_version(partition, stream_id).await,
        }
    }

    /// Returns the horizon for `EALL ORDERED`: the point up to which the order of events across partitions is final.
    /// The horizon includes the newest committed event.
    pub(crate) async fn horizon(&self) -> Result<Horizon, Refusal> {
        let Some(node) = &self.node else {
            return self.database.horizon().await.map_err(errors::read_refusal);
        };
        self.require_capability(Feature::Order).await?;
        node.ordered_horizon().await.map_err(errors::read_refusal)
    }

    /// Checks that all nodes have enabled `capability`, so that data that requires it may be written.
    ///
    /// A single server has nobody to agree with, so it sets the flag now. Until then, its reads, dumps and exports need not
    /// look for erased or trimmed events.
    pub(crate) async fn require_capability(&self, capability: Feature) -> Result<(), Refusal> {
        let Some(node) = &self.node else {
            return Box::pin(self.enable_feature(capability)).await;
        };
        let required = node.require_capability(capability).await;
        required.map_err(|error| errors::enable_refusal(capability, error))
    }

    /// Enables a feature flag on all nodes. Once this succeeds, data that requires the feature may be written.
    pub(crate) async fn enable_feature(&self, feature: Feature) -> Result<(), Refusal> {
        let refusal = |error| errors::enable_refusal(feature, error);
        if let Some(node) = &self.node {
            return node.enable_feature(feature).await.map_err(refusal);
        }
        self.local().hidden_partition(0).ok_or_else(|| refusal(EnableError::TooManyPartitions))?;
        let required = self.database.require_features(feature.into()).await;
        required.map_err(|error| Refusal::ManifestUnwritten { cause: error.to_string() })?;
        self.database.record_feature(feature).await.map_err(errors::append_refusal)
    }

    /// Reads committed internal records (notes) from a bucket's hidden partition.
    pub(crate) async fn read_notes(
        &self,
        (bucket_id, stream): (u16, NoteStream),
        range: ReadRange,
    ) -> Result<EventBatch, Refusal> {
        let hidden = self.local().hidden_partition(bucket_id);
        let hidden = hidden.ok_or_else(|| errors::internal("the database cannot have notes"))?;
        let notes = match &self.node {
            Some(node) => Box::pin(node.read_stream(hidden, &stream.id(), range)).await,
            None => self.database.with_notes().read_stream(hidden, &stream.id(), range).await,
        };
        notes.map_err(errors::read_refusal)
    }

    /// Reads a range of a partition's events together with their append times. The range must lie within a [`Horizon`],
    /// the point up to which the global event order is final.
    pub(crate) async fn read_timed(
        &self,
        partition: PartitionId,
        range: ReadRange,
    ) -> Result<Vec<TimedEvent>, ReadError> {
        match &self.node {
            Some(node) => Box::pin(node.read_timed(partition, range)).await,
            None => self.database.read_timed(partition, range).await,
        }
    }

    /// Returns whether the local logs of all buckets may be read up to a [`Horizon`], as far as they have got.
    pub(crate) async fn may_replay_logs(&self) -> bool {
        let Some(node) = &self.node else { return true };
        let mut partitions = (0..self.bucket_count()).map(PartitionId::new);
        self.are_logs_served().await && partitions.all(|it| node.has_applied_removals(it))
    }

    /// Returns whether this node has a replica of each bucket, and may serve its events.
    pub(crate) async fn are_logs_served(&self) -> bool {
        let Some(node) = &self.node else { return true };
        for partition in (0..self.bucket_count()).map(PartitionId::new) {
            if self.is_remote(partition) || !node.may_serve_locally(partition).await {
                return false;
            }
        }
        true
    }

    /// Returns whether the local replica has caught up with all events and removals that subscribers have been notified
    /// of. Call this before the local read, not after it.
    fn is_caught_up(&self, partition: PartitionId) -> bool {
        self.node.as_ref().is_none_or(|node| {
            self.database.is_caught_up(partition) && node.has_applied_removals(partition)
        })
    }

    /// If true, reads can find gaps in stream versions and partition sequences.
    pub(crate) fn may_have_trims(&self) -> bool {
        self.has_feature(Feature::Trim)
    }

    pub(crate) fn may_have_removals(&self) -> bool {
        self.may_have_trims() || self.has_feature(Feature::Redaction)
    }

    /// Makes subscription reads reflect all erasures and trims that a bucket has committed so far.
    pub(crate) async fn sync_removals(&self, bucket_id: u16) -> Result<(), ReadError> {
        match &self.node {
            Some(node) => node.refresh_removals(bucket_id).await,
            None => Ok(()),
        }
    }

    /// Returns whether the stream or partition of `source` may have events, visible or trimmed, at or after
    /// `source.next`. Uses only local state.
    pub(crate) async fn may_have_more(&self, source: &Source) -> bool {
        let Source { partition, next, .. } = *source;
        let Subject::Stream(stream_id) = &source.subject else {
            return self.watermark(partition) > next;
        };
        if let Some(node) = &self.node
            && !(node.may_serve_locally(partition).await && self.is_caught_up(partition))
        {
            return true;
        }
        let version = self.database.stream_version(partition, stream_id).await;
        !version.is_ok_and(|last| last < Some(next))
    }

    /// Reads a stream for a subscriber, including at least the events that the subscriber was notified of. Uses the
    /// local replica if it has those events, and otherwise reads through the cluster.
    pub(crate) async fn read_stream(
        &self,
        partition: PartitionId,
        stream_id: &StreamId,
        range: ReadRange,
    ) -> Result<EventBatch, ReadError> {
        let is_here = self.is_caught_up(partition);
        let here = self.database.read_stream(partition, stream_id, range).await;
        match &self.node {
            Some(node) if here.is_err() || !is_here || !node.may_serve_locally(partition).await => {
                Box::pin(node.read_stream(partition, stream_id, range)).await
            }
            Some(_) | None => here,
        }
    }

    /// Reads a partition for a subscriber, like `read_stream`.
    pub(crate) async fn read_partition(
        &self,
        partition: PartitionId,
        range: ReadRange,
    ) -> Result<EventBatch, ReadError> {
        let is_here = self.is_caught_up(partition);
        let here = self.database.read_partition(partition, range).await;
        match &self.node {
            Some(node) if here.is_err() || !is_here || !node.may_serve_locally(partition).await => {
                Box::pin(node.read_partition(partition, range)).await
            }
            Some(_) | None => here,
        }
    }

    /// Searches a partition. Uses the local replica if it has all events that readers were notified of, and otherwise
    /// searches through the cluster.
    pub(crate) async fn search(
        &self,
        partition: PartitionId,
        search: &Search,
        range: ReadRange,
    ) -> Result<Matches, ReadError> {
        let Some(node) = &self.node else {
            return self.database.search(partition, search, range).await;
        };
        if self.is_caught_up(partition)
            && let Ok(here) = self.database.search(partition, search, range).await
            && node.may_serve_locally(partition).await
        {
            return Ok(here);
        }
        Box::pin(node.search(partition, search, range)).await
    }

    /// A linearizable search. [`Self::search`] may read a replica that lacks the latest events.
    pub(crate) async fn search_latest(
        &self,
        partition: PartitionId,
        search: &Search,
        range: ReadRange,
    ) -> Result<Matches, ReadError> {
        match &self.node {
            Some(node) => Box::pin(node.search(partition, search, range)).await,
            None => Box::pin(self.database.search(partition, search, range)).await,
        }
    }

    /// Returns the first event of a partition that `search` looks for, which may be trimmed.
    pub(crate) async fn first_match(
        &self,
        partition: PartitionId,
        search: &Search,
    ) -> Result<Option<EventRecord>, ReadError> {
        let mut next = 0;
        loop {
            tokio::task::yield_now().await;
            let mut page =
                self.search_with_trimmed(partition, search, ReadRange::from(next, 1)).await?;
            if !page.events.is_empty() || !page.has_more || page.next <= next {
                return Ok(page.events.pop());
            }
            next = page.next;
        }
    }

    /// A linearizable search that includes trimmed events.
    pub(crate) async fn search_with_trimmed(
        &self,
        partition: PartitionId,
        search: &Search,
        range: ReadRange,
    ) -> Result<Matches, ReadError> {
        match &self.node {
            Some(node) => Box::pin(node.search_with_trimmed(partition, search, range)).await,
            None => Box::pin(self.database.with_trimmed().search(partition, search, range)).await,
        }
    }

    /// Continues a [`Self::search_with_trimmed`]. Committed events have the same sequences on all replicas, so only the
    /// batch that reaches the end of the local log needs a round trip to the leader. Erasures may show late.
    pub(crate) async fn continue_search_with_trimmed(
        &self,
        partition: PartitionId,
        search: &Search,
        range: ReadRange,
    ) -> Result<Matches, ReadError> {
        if let Some(node) = &self.node
            && !self.is_remote(partition)
            && let Ok(here) =
                Box::pin(self.database.with_trimmed().search(partition, search, range)).await
            && here.has_more
            && node.may_serve_locally(partition).await
        {
            return Ok(here);
        }
        self.search_with_trimmed(partition, search, range).await
    }

    /// Counts the trimmed events among `sequences`. The result does not depend on `search`, which only saves reading.
    pub(crate) async fn count_trimmed(
        &self,
        partition: PartitionId,
        search: &Search,
        sequences: Range<u64>,
    ) -> Result<u64, ReadError> {
        let (Range { mut start, end }, mut trimmed) = (sequences, 0);
        while start < end {
            let range = ReadRange::from(start, SUBSCRIPTION_BATCH_EVENTS.get());
            let range =
                ReadRange { end: end - 1, max_bytes: SUBSCRIPTION_BATCH_BYTES.get(), ..range };
            let found = Box::pin(self.search(partition, search, range)).await?;
            trimmed += found.trimmed;
            start = if found.has_more { found.next } else { end };
        }
        Ok(trimmed)
    }

    /// Like [`Self::next_sequence`], but fails if corruption may hide later events. Later searches reach this end.
    pub(crate) async fn verified_end(&self, partition: PartitionId) -> Result<u64, ReadError> {
        let end = self.next_sequence(partition).await?;
        self.database.note_watermark(partition, end);
        // In a cluster, the lookup itself fails after corruption.
        if self.node.is_none() {
            self.read_partition(partition, ReadRange::from(end, 1)).await?;
        }
        Ok(end)
    }

    /// Returns the error for a read that misses committed events, because the log was replaced or repaired meanwhile.
    pub(crate) fn log_replaced_error(&self, partition: PartitionId) -> ReadError {
        ReadError::NoLeader { bucket_id: partition.get() % self.bucket_count() }
    }

    /// Sends the local times of the last backups to the other nodes, and saves them if they have changed.
    pub(crate) async fn publish_last_backups(&self) {
        self.node.iter().for_each(Node::share_last_backups);
        self.database.save_last_backups().await;
    }

    /// Finishes in-flight appends and releases the directory lock.
    pub(crate) async fn close(&self) {
        match &self.node {
            Some(node) => node.close().await,
            None => self.database.close().await,
        }
    }
}

impl Store {
    /// Cuts the database for a backup. With `is_consistent`, the counts must be a snapshot without the closed time.
    pub(crate) async fn backup_cut(&self, is_consistent: bool) -> Result<Cut, BackupError> {
        match (&self.node, is_consistent) {
            (Some(node), false) => node.closed_cut().await,
            (Some(node), true) => node.stable_cut().await,
            (None, false) => self.database.closed_cut().await,
            (None, true) => self.database.clone().cut().await,
        }
    }

    pub(crate) async fn frames(&self, place: LogPlace) -> Result<Frames, BackupError> {
        match &self.node {
            Some(node) => node.frames(place).await,
            None => self.database.frames_at(place).await,
        }
    }
}

/// Why a bucket has no leader, as far as this node can know.
pub(crate) fn no_leader_reason(bucket: &BucketView, nodes: &[NodeView]) -> String {
    let is_up = |voter: &NodeId| nodes.iter().any(|it| it.node == *voter && it.is_up);
    let down = bucket.replicas.iter().map(|(voter, _)| *voter).filter(|voter| !is_up(voter));
    let down: Vec<u64> = down.map(|node| node.0.saturating_sub(1).into()).collect();
    match 2 * down.len() >= bucket.replicas.len() {
        true => messages::no_majority_message(&down),
        false => messages::NO_ELECTED_LEADER.to_owned(),
    }
}
