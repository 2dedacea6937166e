//! What programs ask of an open directory. Each request finds its bucket here.

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sierradb_io::{Io, mutant};
use sierradb_protocol::{ExpectedVersion, PartitionId, StreamId};
use uuid::Uuid;

use crate::append::health::Health;
use crate::append::waiters::PendingAppend;
use crate::base::error::{AppendError, OpenError, ReadError};
use crate::base::event::{
    AppendResult, EventBatch, EventPlace, EventRecord, EventVisitor, ReadRange, Visited,
};
use crate::base::feed::{Watch, WatchAll};
use crate::base::id::default_partition_key;
use crate::base::options::DatabaseOptions;
use crate::base::stats::{DamagedPlace, IndexStats, ScrubStats, Stats};
use crate::base::transaction::{Arrival, EventData, Transaction};
use crate::bucket::find_event;
use crate::bucket::running::Bucket;
use crate::directory::manifest::Manifest;
use crate::read::scan;
use crate::replica::{Members, Membership, ReplicaLog};
use crate::store::{Holding, Store};

/// An open event store: one directory, one process. Cheap to clone; all clones share it.
///
/// It needs no async runtime of its caller: it brings its own threads, and its futures may be awaited anywhere.
/// Dropping the last clone stops its tasks like a crash would, which is safe; [`Database::close`] is tidier and
/// makes the next start faster.
#[derive(Debug, Clone)]
pub struct Database {
    pub(crate) store: Arc<Store>,
}

impl Database {
    /// Opens or creates the database in `dir` with default options. Blocks while it recovers; may be called inside
    /// an async runtime.
    ///
    /// On return every event that was ever acknowledged is readable, or its bucket reports the damage.
    ///
    /// # Errors
    /// [`OpenError`].
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, OpenError> {
        Self::open_os(dir.as_ref(), DatabaseOptions::default())
    }

    pub(crate) fn open_os(dir: &Path, options: DatabaseOptions) -> Result<Self, OpenError> {
        let dir = dir.to_owned();
        sierradb_io::os::wait(async move { Self::open_with(Io::os(), &dir, options).await })
    }

    /// The default options with the sizes of the directory `dir`; `None` if it holds no database.
    ///
    /// # Errors
    /// [`OpenError`] if its manifest cannot be read.
    pub async fn sizes_of(io: &Io, dir: &Path) -> Result<Option<DatabaseOptions>, OpenError> {
        Ok(Manifest::load(io, dir).await?.map(|manifest| manifest.sizes()))
    }

    /// As [`Database::open`], in a given world.
    ///
    /// # Errors
    /// [`OpenError`].
    pub async fn open_with(
        io: Io,
        dir: &Path,
        options: DatabaseOptions,
    ) -> Result<Self, OpenError> {
        Ok(Self { store: Store::open(io, dir, options, Holding::Alone).await? })
    }

    /// Opens or creates the database as a part of a cluster: nothing is appended to a bucket, and nothing committed,
    /// except through its [`ReplicaLog`]. Buckets that `members` does not list are not here.
    ///
    /// # Errors
    /// [`OpenError`]; also if the directory was made for others than `members`.
    pub async fn open_replicas(
        io: Io,
        dir: &Path,
        options: DatabaseOptions,
        members: Members,
    ) -> Result<(Self, Vec<ReplicaLog>), OpenError> {
        let store = Store::open(io, dir, options, Holding::Listed(members)).await?;
        let replicas = store.replicas();
        Ok((Self { store }, replicas))
    }

    /// As [`Database::open_replicas`], and with whichever other replicas the directory holds: each says itself whose it is.
    ///
    /// # Errors
    /// As there.
    pub async fn open_all_replicas(
        io: Io,
        dir: &Path,
        options: DatabaseOptions,
        members: Members,
    ) -> Result<(Self, Vec<ReplicaLog>), OpenError> {
        let store = Store::open(io, dir, options, Holding::Found(members)).await?;
        let replicas = store.replicas();
        Ok((Self { store }, replicas))
    }

    /// In a cluster: holds a bucket as replica `id` from now on, which was never used before. `members` are committed, and
    /// changes up to them are passed over. A log that is here is kept.
    ///
    /// It waits until all clones of the bucket's former [`ReplicaLog`] are dropped. One call at a time for a bucket, of this
    /// and [`Database::remove_replica`].
    ///
    /// # Errors
    /// [`OpenError`]; the bucket is not open then.
    ///
    /// # Panics
    /// If there is no such bucket, or the database is no part of a cluster.
    pub async fn add_replica(
        &self,
        bucket_id: u16,
        id: u64,
        members: Membership,
    ) -> Result<ReplicaLog, OpenError> {
        self.store.add_replica(bucket_id, id, members).await
    }

    /// In a cluster: deletes the replica of a bucket with all its events, once all clones of its [`ReplicaLog`] are dropped.
    ///
    /// # Errors
    /// [`OpenError`]; the bucket is not open then, and files may be left until the next attempt.
    ///
    /// # Panics
    /// If the database is no part of a cluster.
    pub async fn remove_replica(&self, bucket_id: u16) -> Result<(), OpenError> {
        self.store.remove_replica(bucket_id).await
    }

    /// In a cluster: as [`Database::remove_replica`], but keeps the files, in a new folder that it returns. This is for a
    /// replica whose history differs from that of the others.
    ///
    /// # Errors
    /// [`OpenError`]; the bucket is not open then, and no file is lost.
    ///
    /// # Panics
    /// If the database is no part of a cluster.
    pub async fn set_replica_aside(&self, bucket_id: u16) -> Result<PathBuf, OpenError> {
        self.store.set_replica_aside(bucket_id).await
    }

    /// Appends one event to a stream, whatever the stream's version, and creates the stream if needed. The event is on
    /// disk when this returns.
    ///
    /// The stream has its [default partition key](crate::id::default_partition_key), as with an `EAPPEND` without options.
    ///
    /// # Errors
    /// [`AppendError::Invalid`] if the event name is empty or too long; otherwise as [`Database::append_events`].
    pub async fn append(
        &self,
        stream_id: &StreamId,
        event: EventData,
    ) -> Result<AppendResult, AppendError> {
        self.append_expecting(stream_id, ExpectedVersion::Any, [event]).await
    }

    /// Appends one or more events to a stream atomically, if the stream is at the `expected` version before the first of
    /// them. Pass [`ExpectedVersion::Any`] to skip the check.
    ///
    /// # Errors
    /// [`AppendError::WrongVersion`] if the stream is at another version, and [`AppendError::Invalid`] if there are no
    /// events; otherwise as [`Database::append`].
    pub async fn append_expecting(
        &self,
        stream_id: &StreamId,
        expected: ExpectedVersion,
        events: impl IntoIterator<Item = EventData>,
    ) -> Result<AppendResult, AppendError> {
        let transaction = Transaction::for_stream(&self.store.io, stream_id, expected, events)?;
        self.begin_append(transaction).await
    }

    /// Reads a whole stream into memory, oldest event first. A stream that does not exist has no events.
    ///
    /// This looks in the partition of the stream's default partition key, where [`Database::append`] writes. Use
    /// [`Database::read_stream`] for a stream with a custom key, or to read a long stream in pages.
    ///
    /// # Errors
    /// [`ReadError`] if any event of the stream cannot be read. A partial stream is never returned.
    pub async fn load_stream(&self, stream_id: &StreamId) -> Result<Vec<EventRecord>, ReadError> {
        let partition = self.partition_of_key(default_partition_key(stream_id.as_bytes()));
        let mut events: Vec<EventRecord> = Vec::new();
        // A read stops at its size limit, or before a corrupt event. In the second case the next read fails.
        loop {
            let next = events.last().map_or(0, |event| event.stream_version + 1);
            let range = ReadRange::from(next, usize::MAX);
            if !self.visit_stream(partition, stream_id, range, &mut events).await?.has_more {
                return Ok(events);
            }
        }
    }

    /// Appends a transaction: all its events or none. On return they are durable: written and synced.
    ///
    /// Repeating a transaction with the same event ids and contents returns the first result again, with
    /// [`AppendResult::duplicate`] set.
    ///
    /// # Errors
    /// [`AppendError`].
    pub async fn append_events(
        &self,
        transaction: Transaction,
    ) -> Result<AppendResult, AppendError> {
        self.begin_append(transaction).await
    }

    /// Queues a transaction at once and returns its answer as a future. Appends begun one after another by one
    /// thread are judged in that order, and those waiting together share a sync. Dropping the future does not take
    /// the append back.
    pub fn begin_append(&self, transaction: Transaction) -> PendingAppend {
        self.begin(transaction, None, None)
    }

    /// The same for who has read the clocks already, for several appends at once. Times of appends never go back in a
    /// bucket, whatever is given here; a wall time beyond the latest timestamp counts as that one. The other time must
    /// come from the clock of this database's world, since the wait for the disk is counted from it.
    pub fn begin_append_at(&self, transaction: Transaction, arrival: Arrival) -> PendingAppend {
        self.begin(transaction, Some(arrival), None)
    }

    /// The same in a cluster: for `term` alone, in which the bucket is led by this node.
    pub fn begin_append_in(
        &self,
        term: u64,
        transaction: Transaction,
        arrival: Arrival,
    ) -> PendingAppend {
        self.begin(transaction, Some(arrival), Some(term))
    }

    /// The event with this id, in whichever partition: the one the id's hash bits hint at first, then the others.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn read_event(&self, event_id: Uuid) -> Result<Option<EventRecord>, ReadError> {
        let hinted = self.store.partition_of_key(event_id);
        find_event::read_event(&self.store.buckets(), hinted, event_id).await
    }

    /// Where all events with this id are. An id can be used once in every partition.
    ///
    /// # Errors
    /// [`ReadError`], also if corruption may hide one of them.
    pub async fn locate_events(&self, event_id: Uuid) -> Result<Vec<EventPlace>, ReadError> {
        find_event::locate_events(&self.store.buckets(), event_id).await
    }

    /// Events of a stream by version.
    ///
    /// # Errors
    /// [`ReadError`]. Events before a damaged one are returned; only a read that begins at it fails.
    pub async fn read_stream(
        &self,
        partition: PartitionId,
        stream_id: &StreamId,
        range: ReadRange,
    ) -> Result<EventBatch, ReadError> {
        let mut events = Vec::new();
        let visited = self.visit_stream(partition, stream_id, range, &mut events).await?;
        Ok(EventBatch { events, has_more: visited.has_more })
    }

    /// The same for who only looks at each event once, to write it elsewhere, say: `visitor` is shown each where it lies.
    /// It is shown none if this fails.
    ///
    /// # Errors
    /// As [`Database::read_stream`].
    pub async fn visit_stream(
        &self,
        partition: PartitionId,
        stream_id: &StreamId,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> Result<Visited, ReadError> {
        let bucket = self.bucket_or_error(partition)?;
        let mut attempts = 0;
        loop {
            match scan::visit_stream(&bucket.segment_set, partition, stream_id, range, visitor)
                .await
            {
                Err(error) if bucket.is_mended(&error, &mut attempts).await => {}
                outcome => return outcome,
            }
        }
    }

    /// Events of a partition by sequence.
    ///
    /// # Errors
    /// As [`Database::read_stream`].
    pub async fn read_partition(
        &self,
        partition: PartitionId,
        range: ReadRange,
    ) -> Result<EventBatch, ReadError> {
        let mut events = Vec::new();
        let visited = self.visit_partition(partition, range, &mut events).await?;
        Ok(EventBatch { events, has_more: visited.has_more })
    }

    /// As [`Database::visit_stream`], by sequence.
    ///
    /// # Errors
    /// As [`Database::read_stream`].
    pub async fn visit_partition(
        &self,
        partition: PartitionId,
        range: ReadRange,
        visitor: &mut dyn EventVisitor,
    ) -> Result<Visited, ReadError> {
        let bucket = self.bucket_or_error(partition)?;
        let mut attempts = 0;
        loop {
            match scan::visit_partition(&bucket.segment_set, partition, range, visitor).await {
                Err(error) if bucket.is_mended(&error, &mut attempts).await => {}
                outcome => return outcome,
            }
        }
    }

    /// Version of the last event of a stream; `None` if it has none.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn stream_version(
        &self,
        partition: PartitionId,
        stream_id: &StreamId,
    ) -> Result<Option<u64>, ReadError> {
        let bucket = self.bucket_or_error(partition)?;
        let mut attempts = 0;
        let end = loop {
            match bucket.segment_set.end_of_stream(partition.get(), stream_id).await {
                Err(error) if bucket.is_mended(&error, &mut attempts).await => {}
                outcome => break outcome?,
            }
        };
        match end.damage {
            Some(damage) => Err(bucket.segment_set.damaged(&damage)),
            None => Ok(end.next_version.checked_sub(1)),
        }
    }

    /// Sequence of the last event of a partition; `None` if it has none.
    ///
    /// # Errors
    /// [`ReadError::NoSuchPartition`].
    pub fn partition_sequence(&self, partition: PartitionId) -> Result<Option<u64>, ReadError> {
        let bucket = self.bucket_or_error(partition)?;
        match bucket.segment_set.end_of_partition(partition) {
            (_, Some(damage)) => Err(bucket.segment_set.damaged(&damage)),
            (next, None) => Ok(next.checked_sub(1)),
        }
    }

    /// In a cluster: another node tells that a partition goes up to `next_sequence`. Wakes those who follow it here.
    pub fn note_watermark(&self, partition: PartitionId, next_sequence: u64) {
        self.store.feed.tell(partition, next_sequence);
    }

    /// Whether all events that [`watch`](Self::watch) tells of can be read here; in a cluster, another node may have
    /// told of more.
    pub fn is_level(&self, partition: PartitionId) -> bool {
        self.store.feed.watermark(partition) >= self.store.feed.known(partition)
    }

    /// Follows the watermark of one partition.
    ///
    /// # Errors
    /// [`ReadError::NoSuchPartition`].
    pub fn watch(&self, partition: PartitionId) -> Result<Watch, ReadError> {
        if partition.get() >= self.store.settings.partition_count {
            let last = self.store.settings.partition_count.saturating_sub(1);
            return Err(ReadError::NoSuchPartition { partition_id: partition.get(), last });
        }
        Ok(Watch::new(self.store.feed.clone(), partition))
    }

    /// Waits until it is closed.
    pub(crate) async fn closed(&self) {
        self.store.closed().await;
    }

    /// Follows the watermarks of all partitions.
    pub fn watch_all(&self) -> WatchAll {
        WatchAll::new(self.store.feed.clone())
    }

    /// The partition that a key belongs to.
    pub fn partition_of_key(&self, partition_key: Uuid) -> PartitionId {
        self.store.partition_of_key(partition_key)
    }

    /// Number of partitions; their ids are 0 to this minus one.
    pub fn partition_count(&self) -> u16 {
        self.store.settings().partition_count
    }

    /// Names this database: its directory got it when it was created, and copies of the directory have it too.
    pub fn identity(&self) -> Uuid {
        self.store.settings().incarnation
    }

    /// Number of buckets.
    pub fn bucket_count(&self) -> u16 {
        self.store.settings().bucket_count
    }

    /// The size of its segments, which is fixed when its directory is created.
    pub fn segment_size_bytes(&self) -> u64 {
        self.store.settings().segment_size_bytes
    }

    /// Why a bucket takes no appends here; `None` if it does, or is held elsewhere.
    pub fn refusal(&self, bucket_id: u16) -> Option<String> {
        let bucket = self.store.bucket(PartitionId::new(bucket_id))?;
        let refusal = bucket.admission().health().refusal(bucket.id);
        refusal.map(|refusal| refusal.to_string())
    }

    /// The size of a bucket's log in bytes; `None` if the bucket is held elsewhere.
    pub fn log_bytes(&self, bucket_id: u16) -> Option<u64> {
        let bucket = self.store.bucket(PartitionId::new(bucket_id))?;
        Some(self.store.bucket_stats(&bucket).log_bytes)
    }

    /// The transaction limit in force, in bytes.
    pub fn max_transaction_bytes(&self) -> u64 {
        self.store.max_transaction_bytes()
    }

    /// Figures for operators.
    pub fn stats(&self) -> Stats {
        self.store.stats()
    }

    /// The exact number of streams in the buckets that are open here. The first call reads the stream entries of every
    /// sealed segment's index. Later calls read only those of segments that were sealed since.
    ///
    /// # Errors
    /// [`ReadError::Damaged`] if an index can neither be read nor rebuilt.
    pub async fn stream_count(&self) -> Result<u64, ReadError> {
        self.store.stream_count().await
    }

    /// Figures of what finds events in sealed segments.
    pub fn index_stats(&self) -> IndexStats {
        self.store.indexes.stats()
    }

    /// Limits the memory for filters of index files, [256 MiB](crate::base::limits::DEFAULT_FILTER_BYTES) at first. They take
    /// 1.2 bytes per event and per stream of a file; each that does not fit costs look-ups a read of 4 KiB.
    pub fn set_filter_memory(&self, max_bytes: u64) {
        self.store.indexes.set_filter_memory(max_bytes);
    }

    /// Limits the memory for the last versions of streams in sealed segments,
    /// [96 MiB](crate::base::limits::DEFAULT_HEAD_BYTES) at first. A stream takes 16 bytes; one that does not fit costs its
    /// next append a read of 4 KiB.
    pub fn set_head_memory(&self, max_bytes: u64) {
        self.store.indexes.set_head_memory(max_bytes);
    }

    /// Sets the pace of the scrub, which reads all that is stored in the background to find damage that no reader meets:
    /// one pass in `interval`, [a week](crate::base::limits::DEFAULT_SCRUB_INTERVAL) at first, and no more than
    /// `bytes_per_second`, [16 MiB](crate::base::limits::DEFAULT_SCRUB_BYTES_PER_SECOND) at first. With an interval of zero it
    /// waits for [`scrub_now`](Self::scrub_now).
    pub fn set_scrub_pace(&self, interval: Duration, bytes_per_second: u64) {
        self.store.scrub.set_pace(interval, bytes_per_second);
    }

    /// Begins a pass of the scrub that makes no pauses between segments, unless such a one is under way. Returns at once.
    pub fn scrub_now(&self) {
        self.store.scrub.hurry();
    }

    /// How far the scrub has come.
    pub fn scrub_stats(&self) -> ScrubStats {
        self.store.scrub.stats()
    }

    /// The damaged places that are known, each with the number of its bucket.
    pub fn damaged_places(&self) -> Vec<(u16, DamagedPlace)> {
        let of_bucket = |bucket: &Arc<Bucket>| {
            std::iter::repeat(bucket.id).zip(bucket.segment_set.damaged_places())
        };
        self.store.buckets().iter().flat_map(of_bucket).collect()
    }

    /// Refuses new appends, finishes those in work (at most 5 s), syncs, notes where the log ends, and gives the
    /// directory free. Reads of other clones end with errors or stale answers; their appends get
    /// [`AppendError::Closing`].
    pub async fn close(&self) {
        self.store.close().await;
    }

    /// Begins an append that came now, or at `arrival`; in a cluster for `term`.
    fn begin(
        &self,
        transaction: Transaction,
        arrival: Option<Arrival>,
        term: Option<u64>,
    ) -> PendingAppend {
        let arrival = arrival.unwrap_or_else(|| Arrival::now(&self.store.io)).within_limits();
        match self.check(&transaction) {
            Ok((bucket, partition)) => bucket.begin_append(transaction, partition, arrival, term),
            Err(error) => PendingAppend::ready(Err(error)),
        }
    }

    fn check(
        &self,
        transaction: &Transaction,
    ) -> Result<(Cow<'_, Arc<Bucket>>, PartitionId), AppendError> {
        if self.store.is_closing.load(Ordering::Acquire) {
            return Err(AppendError::Closing);
        }
        let (size_bytes, limit_bytes) = (transaction.size_bytes, self.store.max_transaction_bytes);
        if size_bytes > limit_bytes {
            return Err(AppendError::TooLarge { size_bytes, limit_bytes });
        }
        let partition = transaction.partition_id(self.store.settings.partition_count)?;
        let bucket_id = partition.get() % self.store.settings.bucket_count;
        let bucket = self.store.bucket(partition).ok_or(AppendError::NotLeader { bucket_id })?;
        Ok((bucket, partition))
    }

    fn bucket_or_error(&self, partition: PartitionId) -> Result<Cow<'_, Arc<Bucket>>, ReadError> {
        let is_refused = |bucket: &Bucket| {
            mutant!(self.store.io, full_stops_reads)
                && matches!(bucket.admission().health(), Health::Full { .. })
        };
        let bucket = self.store.bucket(partition).filter(|bucket| !is_refused(bucket));
        bucket.ok_or(ReadError::NoSuchPartition {
            partition_id: partition.get(),
            last: self.store.settings.partition_count.saturating_sub(1),
        })
    }
}
