//! The handle through which the server, the cluster and the simulator use a database.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sierradb_io::Io;
use sierradb_protocol::{KeyRule, PartitionId, StreamId};
use uuid::Uuid;

use crate::append::waiters::PendingAppend;
use crate::base::error::{OpenError, ReadError};
use crate::base::event::{EventRecord, EventVisitor, ReadRange};
use crate::base::features::Feature;
use crate::base::options::DatabaseOptions;
use crate::base::pointer::IdResolver;
use crate::base::transaction::{Arrival, Transaction};
use crate::directory::manifest::Manifest;
use crate::read::from_cache::{self, Immediate};
use crate::read::visibility::ReadMode;
use crate::replica::{Members, Membership, ReplicaLog};
use crate::store::database::Database;
use crate::store::{BucketSelection, Store};

/// A [`Database`] with the methods that applications do not need: replicas, notes, removals and ordered reads.
#[derive(Debug, Clone)]
pub struct Engine(pub(crate) Database);

impl Deref for Engine {
    type Target = Database;

    fn deref(&self) -> &Database {
        &self.0
    }
}

impl Engine {
    pub(crate) fn from_store(store: Arc<Store>) -> Self {
        Self(Database { store, sees_notes: false, showing: ReadMode::Visible })
    }

    /// The async form of [`Database::open`], with explicit options. All disk access, time and randomness go through `io`.
    ///
    /// # Errors
    /// As [`Database::open`].
    pub async fn open_with(
        io: Io,
        dir: &Path,
        options: DatabaseOptions,
    ) -> Result<Self, OpenError> {
        Ok(Self::from_store(Store::open(io, dir, options, BucketSelection::Standalone).await?))
    }

    /// Like [`Database::read_event`], but searches only bucket `bucket_id`.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn read_event_in(
        &self,
        bucket_id: u16,
        event_id: Uuid,
    ) -> Result<Option<EventRecord>, ReadError> {
        let bucket = self.bucket_or_error(PartitionId::new(bucket_id))?;
        self.read_event_among(&[bucket.into_owned()], event_id).await
    }

    /// Like [`Database::visit_stream`], but never reads the disk. `visitor` receives nothing unless all requested
    /// events are in memory.
    pub fn try_visit_stream(
        &self,
        partition: PartitionId,
        stream_id: &StreamId,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> Immediate {
        let Ok(bucket) = self.bucket_or_error(partition) else { return Immediate::Unknown };
        let Some(visibility) = bucket.try_visibility(partition, self.showing) else {
            return Immediate::Unknown;
        };
        let segment_set = &bucket.segment_set;
        from_cache::try_visit_stream(segment_set, partition, stream_id, range, &visibility, visitor)
    }

    /// Returns the number of events that a stream has on this node, if that is known without reading the disk.
    pub fn known_stream_len(&self, partition: PartitionId, stream_id: &StreamId) -> Option<u64> {
        let bucket = self.bucket_or_error(partition).ok()?;
        bucket.segment_set.known_stream_len(partition.get(), stream_id)
    }

    /// Returns default options with the partition count, bucket count and size limits of the database in `dir`, or
    /// `None` if there is no database.
    ///
    /// # Errors
    /// [`OpenError`] if the manifest cannot be read.
    pub async fn sizes_of(io: &Io, dir: &Path) -> Result<Option<DatabaseOptions>, OpenError> {
        Ok(Manifest::load(io, dir).await?.map(|manifest| manifest.to_options()))
    }

    /// Opens or creates the database of a cluster node, with the buckets that `members` lists. Entries are appended to a
    /// bucket and committed only through its [`ReplicaLog`].
    ///
    /// # Errors
    /// [`OpenError`], also if the directory was created for different members.
    pub async fn open_replicas(
        io: Io,
        dir: &Path,
        options: DatabaseOptions,
        members: Members,
    ) -> Result<(Self, Vec<ReplicaLog>), OpenError> {
        let store = Store::open(io, dir, options, BucketSelection::Listed(members)).await?;
        let replicas = store.replicas();
        Ok((Self::from_store(store), replicas))
    }

    /// Like [`Engine::open_replicas`], but also opens the replicas in the directory that `members` does not list,
    /// each with its stored membership.
    ///
    /// # Errors
    /// As [`Engine::open_replicas`].
    pub async fn open_all_replicas(
        io: Io,
        dir: &Path,
        options: DatabaseOptions,
        members: Members,
    ) -> Result<(Self, Vec<ReplicaLog>), OpenError> {
        let store = Store::open(io, dir, options, BucketSelection::Found(members)).await?;
        let replicas = store.replicas();
        Ok((Self::from_store(store), replicas))
    }

    /// Opens a bucket as replica `id`, which must never have been used before. An existing log is kept. `members` must
    /// be a committed membership. The replica ignores membership changes in the log up to `members.index`.
    ///
    /// This waits until all clones of the bucket's previous [`ReplicaLog`] are dropped. For each bucket, only one call
    /// of this method or of [`Engine::remove_replica`] may run at a time.
    ///
    /// # Errors
    /// [`OpenError`]. The bucket then stays closed.
    ///
    /// # Panics
    /// If the bucket does not exist, or the database is not part of a cluster.
    pub async fn add_replica(
        &self,
        bucket_id: u16,
        id: u64,
        members: Membership,
    ) -> Result<ReplicaLog, OpenError> {
        self.store.add_replica(bucket_id, id, members).await
    }

    /// Recovers the local replica of a bucket again, with its id and votes, after [`ReplicaLog::repair_holes`]. It waits
    /// like [`Engine::add_replica`], and must not run at the same time.
    ///
    /// # Errors
    /// [`OpenError`]. The bucket then stays closed.
    ///
    /// # Panics
    /// If the bucket does not exist, or the database is not part of a cluster.
    pub async fn reopen_replica(&self, bucket_id: u16) -> Result<ReplicaLog, OpenError> {
        self.store.reopen_replica(bucket_id).await
    }

    /// Deletes the local replica of a bucket with all its events, once all clones of its [`ReplicaLog`] are dropped.
    ///
    /// # Errors
    /// [`OpenError`]. The bucket then stays closed, and files may remain until the next attempt.
    ///
    /// # Panics
    /// If the database is not part of a cluster.
    pub async fn remove_replica(&self, bucket_id: u16) -> Result<(), OpenError> {
        self.store.remove_replica(bucket_id).await
    }

    /// As [`Engine::remove_replica`], but moves the files to a new directory and returns its path. This is for a replica
    /// whose history has diverged from the others.
    ///
    /// # Errors
    /// [`OpenError`]. The bucket then stays closed, and no file is lost.
    ///
    /// # Panics
    /// If the database is not part of a cluster.
    pub async fn set_replica_aside(&self, bucket_id: u16) -> Result<PathBuf, OpenError> {
        self.store.set_replica_aside(bucket_id).await
    }

    /// Like [`Database::begin_append`], but takes the arrival time, so that a caller can read the clocks once for
    /// several appends.
    ///
    /// The wall time in `arrival` is capped at the largest valid timestamp, and append times within a bucket never
    /// decrease even if it does. The monotonic time in `arrival` starts the append timeout, so it must come from this
    /// database's clock.
    pub fn begin_append_at(&self, transaction: Transaction, arrival: Arrival) -> PendingAppend {
        self.submit_append(transaction, Some(arrival), None)
    }

    /// As [`Engine::begin_append_at`], but only if this node leads the bucket in `term`.
    pub fn begin_append_in(
        &self,
        term: u64,
        transaction: Transaction,
        arrival: Arrival,
    ) -> PendingAppend {
        self.submit_append(transaction, Some(arrival), Some(term))
    }

    /// On a single server, begins to claim `id` for an append that will soon create that stream with `key`.
    pub fn claim_ahead(&self, key: Uuid, id: &StreamId) {
        let partition = self.partition_of_key(key);
        let needs_claim = self.features().contains(Feature::Pointers)
            && KeyRule::fixed_key(id.as_bytes()).is_none()
            && self.home_of(id) != partition;
        if needs_claim && let Ok(bucket) = self.bucket_or_error(partition) {
            bucket.claim_ahead(partition, id);
        }
    }

    /// Makes a cluster node answer the [`IdRequest`](crate::internal::IdRequest)s of its buckets. Call it once, before any
    /// replica leads.
    pub fn set_id_resolver(&self, resolver: Box<dyn IdResolver>) {
        drop(self.store.feed.id_resolver.set(resolver));
    }

    /// Records that another node has the events of a partition before `next_sequence`, and wakes the local subscribers.
    pub fn note_watermark(&self, partition: PartitionId, next_sequence: u64) {
        self.store.feed.set_remote_watermark(partition, next_sequence);
    }

    /// Whether this node has caught up with a partition, so that every event that [`watch`](Database::watch) announces can be
    /// read locally.
    pub fn is_caught_up(&self, partition: PartitionId) -> bool {
        self.store.feed.watermark(partition) >= self.store.feed.known_watermark(partition)
    }
}
