//! The methods of [`Node`] that append, read and back up events.

use std::sync::Arc;

use futures_util::future::join_all;
use sierradb::backup::{BackupError, Cut, Frames, LogPlace, Snapshot};
use sierradb::internal::{Arrival, Feature, Horizon, Ids, Subject, TimedEvent};
use sierradb::{
    AppendError, AppendResult, EventBatch, EventPlace, EventRecord, EventVisitor, Matches,
    PartitionId, PendingAppend, ReadError, ReadRange, Search, StreamId, Transaction, Visited,
};
use uuid::Uuid;

use super::Node;
use crate::base::limits::LOCAL_READ_RENEWAL;
use crate::ids::Recency;
use crate::read::{BucketWatch, ReadMode};

impl Node {
    /// Appends a transaction through the leader of its bucket. On success it is durable on a majority of the replicas.
    ///
    /// # Errors
    /// Fails with an [`AppendError`] if the append is refused or its outcome is unknown.
    pub fn append_events(
        &self,
        transaction: Transaction,
    ) -> impl Future<Output = Result<AppendResult, AppendError>> {
        self.parts.appends.append_events(transaction)
    }

    /// Starts an append without waiting for it. Appends take effect in the order of these calls. Retries stop once no
    /// caller waits for any append of the same batch.
    pub fn begin_append(&self, transaction: Transaction, arrival: Arrival) -> PendingAppend {
        self.parts.appends.begin_append(transaction, arrival)
    }

    /// A linearizable [`Database::read_event`](sierradb::Database::read_event).
    ///
    /// # Errors
    /// Fails with a [`ReadError`] if no replica can serve the read.
    pub fn read_event(
        &self,
        event_id: Uuid,
    ) -> impl Future<Output = Result<Option<EventRecord>, ReadError>> {
        self.parts.reads.read_event(self.read_mode(), event_id)
    }

    /// Like [`Self::read_event`], but needs only bucket `bucket_id`. It may miss the events of other buckets.
    ///
    /// # Errors
    /// Fails with a [`ReadError`] if no replica can serve the read.
    pub async fn read_event_in(
        &self,
        bucket_id: u16,
        event_id: Uuid,
    ) -> Result<Option<EventRecord>, ReadError> {
        self.parts.reads.read_event_in(self.read_mode(), bucket_id, event_id).await
    }

    /// A linearizable [`Database::read_stream`](sierradb::Database::read_stream).
    ///
    /// # Errors
    /// Fails with a [`ReadError`] if no replica can serve the read.
    pub fn read_stream(
        &self,
        partition: PartitionId,
        stream_id: &StreamId,
        range: ReadRange,
    ) -> impl Future<Output = Result<EventBatch, ReadError>> {
        self.parts.reads.read_stream(self.read_mode(), partition, stream_id, range)
    }

    /// A linearizable [`Database::read_partition`](sierradb::Database::read_partition).
    ///
    /// # Errors
    /// Fails with a [`ReadError`] if no replica can serve the read.
    pub async fn read_partition(
        &self,
        partition: PartitionId,
        range: ReadRange,
    ) -> Result<EventBatch, ReadError> {
        let mut events = Vec::new();
        let visited = self.visit_partition(partition, range, &mut events).await?;
        Ok(EventBatch { events, has_more: visited.has_more })
    }

    /// A linearizable [`Database::visit_stream`](sierradb::Database::visit_stream).
    ///
    /// # Errors
    /// Fails with a [`ReadError`] if no replica can serve the read.
    pub fn visit_stream(
        &self,
        partition: PartitionId,
        stream_id: &StreamId,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> impl Future<Output = Result<Visited, ReadError>> {
        self.parts.reads.visit_stream(self.read_mode(), partition, stream_id, range, visitor)
    }

    /// A linearizable [`Database::visit_partition`](sierradb::Database::visit_partition).
    ///
    /// # Errors
    /// Fails with a [`ReadError`] if no replica can serve the read.
    pub fn visit_partition(
        &self,
        partition: PartitionId,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> impl Future<Output = Result<Visited, ReadError>> {
        self.parts.reads.visit_partition(self.read_mode(), partition, range, visitor)
    }

    /// A linearizable [`Database::stream_version`](sierradb::Database::stream_version).
    ///
    /// # Errors
    /// Fails with a [`ReadError`] if no replica can serve the read.
    pub fn stream_version(
        &self,
        partition: PartitionId,
        stream_id: &StreamId,
    ) -> impl Future<Output = Result<Option<u64>, ReadError>> {
        self.parts.reads.stream_version(self.read_mode(), partition, stream_id)
    }

    /// A linearizable [`Database::partition_sequence`](sierradb::Database::partition_sequence).
    ///
    /// # Errors
    /// Fails with a [`ReadError`] if no replica can serve the read.
    pub fn partition_sequence(
        &self,
        partition: PartitionId,
    ) -> impl Future<Output = Result<Option<u64>, ReadError>> {
        self.parts.reads.partition_sequence(self.read_mode(), partition)
    }

    /// A linearizable [`Database::search`](sierradb::Database::search).
    ///
    /// # Errors
    /// Fails with a [`ReadError`] if no replica can serve the read.
    pub async fn search(
        &self,
        partition: PartitionId,
        search: &Search,
        range: ReadRange,
    ) -> Result<Matches, ReadError> {
        self.parts.reads.search(self.read_mode(), partition, search, range, false).await
    }

    /// Like [`Self::search`], but includes trimmed events.
    ///
    /// # Errors
    /// Fails like [`Self::search`].
    pub async fn search_with_trimmed(
        &self,
        partition: PartitionId,
        search: &Search,
        range: ReadRange,
    ) -> Result<Matches, ReadError> {
        self.parts.reads.search(self.read_mode(), partition, search, range, true).await
    }

    /// A linearizable [`Database::locate_events`](sierradb::Database::locate_events).
    ///
    /// # Errors
    /// Fails with a [`ReadError`] if a bucket cannot be read on any node.
    pub fn locate_events(
        &self,
        event_id: Uuid,
    ) -> impl Future<Output = Result<Vec<EventPlace>, ReadError>> {
        self.parts.reads.locate_events(event_id)
    }

    /// Returns the upper bound for an ordered read: the append time of the newest committed event, after every bucket
    /// has guaranteed to commit no further event at or before that time. The feature `order` must be
    /// [enabled](Self::require_capability).
    ///
    /// # Errors
    /// Fails with [`ReadError::NoLeader`] if no leader of some bucket gives that guarantee within the append timeout.
    pub fn ordered_horizon(&self) -> impl Future<Output = Result<Horizon, ReadError>> {
        self.parts.reads.ordered_horizon()
    }

    /// Reads events with their append times like [`Engine::read_timed`](sierradb::internal::Engine::read_timed), from another
    /// node if necessary. `range` must begin with a committed event.
    ///
    /// # Errors
    /// Fails with a [`ReadError`] if no replica can serve the read.
    pub fn read_timed(
        &self,
        partition: PartitionId,
        range: ReadRange,
    ) -> impl Future<Output = Result<Vec<TimedEvent>, ReadError>> {
        self.parts.reads.read_timed(partition, range)
    }

    /// Fetches and remembers how many notes (internal log records, including erasures and trims) a bucket has
    /// committed. Does nothing unless erasure or trimming is enabled.
    ///
    /// # Errors
    /// Fails if no replica can serve the read.
    pub async fn refresh_removals(&self, bucket_id: u16) -> Result<(), ReadError> {
        if let Some(hidden) = self.parts.reads.removal_partition(bucket_id)
            && let Some(last) = Box::pin(self.partition_sequence(hidden)).await?
        {
            self.parts.cx.database.note_watermark(hidden, last + 1);
        }
        Ok(())
    }

    /// Returns true if the local replica of a partition has applied every erasure and trim that was committed as of the
    /// last [`Self::refresh_removals`] call.
    #[must_use]
    pub fn has_applied_removals(&self, partition: PartitionId) -> bool {
        self.parts.reads.has_applied_removals(partition)
    }

    /// Like [`Self::visit_stream`] or [`Self::visit_partition`], but includes trimmed events.
    ///
    /// # Errors
    /// Fails if no node can serve the read.
    pub fn visit_with_trimmed(
        &self,
        partition: PartitionId,
        subject: &Subject,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> impl Future<Output = Result<Visited, ReadError>> {
        self.parts.reads.visit_with_trimmed(self.read_mode(), partition, subject, range, visitor)
    }

    /// Returns the stream ids of the cluster, for lookups.
    pub fn ids(&self, recency: Recency) -> Ids<'_> {
        self.parts.ids.for_reads(self.read_mode(), recency)
    }

    /// Returns the stream ids of the cluster, for changes.
    pub fn ids_for_writes(&self) -> Ids<'_> {
        self.parts.ids.for_writes()
    }

    /// Returns once every stream has its pointer. The [capabilities](Self::enable_capabilities) must be enabled.
    pub async fn complete_pointers(&self) {
        self.parts.ids.backfill().await;
    }

    /// Returns the time on this node's monotonic clock.
    pub fn now(&self) -> sierradb_io::Mono {
        self.parts.cx.io.clock().now()
    }

    /// Makes the local database learn of new events in `partitions`, even if other nodes hold them.
    pub fn watch_partitions(
        &self,
        partitions: impl Iterator<Item = PartitionId>,
    ) -> BucketWatch<'_> {
        self.parts.reads.watch_partitions(partitions)
    }

    /// Returns a handle whose reads ask no other node while the local replica is at most a second behind.
    #[must_use]
    pub fn with_local_reads(&self) -> Self {
        let local_reads = Some(Arc::new(self.parts.reads.local_readers.add_reader()));
        Self { parts: Arc::clone(&self.parts), local_reads }
    }

    /// Waits briefly for the replicas that lack a recent read index, so that the next reads can be local.
    pub async fn prepare_local_reads(&self) {
        let buckets =
            (0..self.parts.cx.database.bucket_count()).filter(|it| self.serves_bucket(*it));
        let catch_up = |it| self.parts.reads.catch_up(self.read_mode(), PartitionId::new(it));
        let waits = join_all(buckets.map(catch_up));
        self.parts.cx.io.timeout(LOCAL_READ_RENEWAL, waits).await;
    }

    /// Returns a handle whose reads are linearizable.
    #[must_use]
    pub fn without_local_reads(&self) -> Self {
        Self { parts: Arc::clone(&self.parts), local_reads: None }
    }

    pub(super) fn read_mode(&self) -> ReadMode {
        if self.local_reads.is_some() { ReadMode::Local } else { ReadMode::Linearizable }
    }

    /// Returns true if the local events of a partition may be served without asking the leader. Just after startup,
    /// waits until the local log has been compared with the leader's log. The wait is limited, because the bucket may
    /// have no quorum.
    pub async fn may_serve_locally(&self, partition: PartitionId) -> bool {
        self.parts.repairs.may_serve_locally(partition).await
    }

    /// Returns how many local replicas were moved aside since startup because their logs had diverged. A subscription
    /// that began before this count increased may hold positions from the discarded log.
    pub fn diverged_count(&self) -> u64 {
        self.parts.repairs.diverged_count()
    }

    /// Sends the local database's times of the last backups to the other nodes, without waiting for them.
    pub fn share_last_backups(&self) {
        self.parts.backups.send_last_backups(&self.parts.peers.connected());
    }
}

/// The source of a backup.
impl Node {
    /// Cuts the database at a closed time.
    ///
    /// # Errors
    /// Fails if a bucket has no leader. If ordered reads cannot be enabled, the error is a [`BackupError::Origin`] that
    /// holds an [`EnableError`](crate::EnableError).
    pub async fn closed_cut(&self) -> Result<Cut, BackupError> {
        let enabled = self.require_capability(Feature::Order).await;
        enabled.map_err(|error| BackupError::Origin(error.into()))?;
        self.cut_with(async { Ok(self.parts.backups.event_counts().await?) }).await
    }

    /// Returns counts that are consistent by themselves, with a closed time if the cluster can close one.
    ///
    /// # Errors
    /// Fails with [`BackupError::NoSnapshot`] if appends never stop for the time of two counts.
    pub async fn stable_cut(&self) -> Result<Cut, BackupError> {
        let count = || self.parts.backups.stable_counts();
        if self.parts.features.is_enabled(self.read_mode(), Feature::Order).await
            && let cut @ (Ok(_) | Err(BackupError::NoSnapshot)) = self.cut_with(count()).await
        {
            return cut;
        }
        Ok(Cut { snapshot: self.snapshot_of(count().await?), closed: None })
    }

    /// Reads committed frames for a backup, from any replica.
    ///
    /// # Errors
    /// Fails if no replica has a valid frame at `place`.
    pub async fn frames(&self, place: LogPlace) -> Result<Frames, BackupError> {
        self.parts.backups.read_frames(place).await
    }

    async fn cut_with(
        &self,
        count: impl Future<Output = Result<Vec<u64>, BackupError>>,
    ) -> Result<Cut, BackupError> {
        let close = || async { Ok(self.ordered_horizon().await?.time_ns) };
        Cut::take(&self.parts.cx.io, close, async { Ok(self.snapshot_of(count.await?)) }).await
    }

    fn snapshot_of(&self, events: Vec<u64>) -> Snapshot {
        Snapshot { database: self.database_id(), ..self.parts.cx.database.snapshot_of(events) }
    }
}
