//! [`Database`], the public handle of an open data directory.
//!
//! The handle shares one [`Store`], which owns the buckets, the caches and the background tasks. This module only routes
//! requests: a partition key hashes to a partition, and partition `p` is stored in bucket `p % bucket_count`. An append is
//! checked against the size limit and then queued in its bucket. A read runs in the caller's task, on the bucket's
//! segments and indexes. If it hits a corrupt index file, it waits for the rebuild and retries. The `follow` and `backup`
//! modules add further methods to `Database`.
//!
//! # Invariants
//!
//! - An append succeeds only after its events are durable, and reads return only committed events.
//! - A transaction belongs to one partition, and is stored completely or not at all.
//! - A read that corruption cuts short never looks complete: it fails or sets `has_more`.
//! - Time and randomness come from the store's [`Io`], so that the simulator can replay a run.

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sierradb_io::{Io, mutant};
use sierradb_protocol::{ExpectedVersion, KeyRule, PartitionId, StreamId};
use uuid::Uuid;

use crate::append::health::Health;
use crate::append::waiters::PendingAppend;
use crate::base::error::{AppendError, OpenError, ReadError};
use crate::base::event::{
    AppendResult, EventBatch, EventPlace, EventRecord, EventVisitor, ReadRange, Visited,
};
use crate::base::features::Feature;
use crate::base::feed::{Watch, WatchAll};
use crate::base::options::DatabaseOptions;
use crate::base::stats::{DamagedPlace, IndexStats, ScrubStats, Stats, StreamCacheStats};
use crate::base::transaction::{Arrival, EventData, EventDraft, Transaction};
use crate::bucket::find_event;
use crate::bucket::state::Bucket;
use crate::read::scan;
use crate::read::visibility::ReadMode;
use crate::store::Store;
use crate::store::engine::Engine;

/// An open event store. Only one process at a time can open a data directory.
///
/// Cloning is cheap, and all clones share the same store. The database runs its own threads, so its futures work with any
/// executor. Dropping the last clone stops it as a crash would, which loses no acknowledged append. Call
/// [`Database::close`] to finish in-flight appends and make the next startup faster.
#[derive(Debug, Clone)]
pub struct Database {
    pub(crate) store: Arc<Store>,
    /// Whether this handle may read the hidden partitions, which store notes (internal log records).
    pub(super) sees_notes: bool,
    pub(super) showing: ReadMode,
}

impl Database {
    /// Opens the database in `dir` with default options, or creates it. Use [`DatabaseOptions::open`] for other options.
    ///
    /// This blocks until recovery has finished, but is safe to call inside an async runtime. Afterwards every acknowledged
    /// event is readable, unless its bucket reports corruption.
    ///
    /// # Errors
    /// [`OpenError`], for example if another process has the directory open.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, OpenError> {
        Self::open_os(dir.as_ref(), DatabaseOptions::default())
    }

    fn open_os(dir: &Path, options: DatabaseOptions) -> Result<Self, OpenError> {
        let dir = dir.to_owned();
        sierradb_io::os::wait(async move {
            let engine = Engine::open_with(Io::os(), &dir, options).await?;
            engine.guard_stream_ids();
            Ok(engine.0)
        })
    }

    /// Appends one event to a stream, whatever the stream's version, and creates the stream if needed. The event is on
    /// disk when this returns.
    ///
    /// The stream has the key that [`Database::stream_key`] returns.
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
        let (io, rule) = (&self.store.io, self.key_rule());
        let transaction = Transaction::for_stream(io, stream_id, rule, expected, events)?;
        match self.begin_append(transaction).await {
            Err(AppendError::Misplaced { transaction, .. }) => {
                let key = Box::pin(self.stream_key(stream_id)).await.map_err(AppendError::Read)?;
                self.begin_append(transaction.with_key(key, None)).await
            }
            result => result,
        }
    }

    /// Returns the partition key of a stream. If the stream does not exist, that is the key which [`Database::append`]
    /// would give it: the default of the database's [key rule](Database::key_rule).
    ///
    /// # Errors
    /// [`ReadError::AmbiguousId`] if an older release has given the id to several streams, or another [`ReadError`] if a
    /// read fails.
    pub async fn stream_key(&self, stream_id: &StreamId) -> Result<Uuid, ReadError> {
        Engine(self.clone()).ids().key_of(stream_id).await
    }

    /// Reads a whole stream into memory, oldest event first. A stream that does not exist has no events.
    ///
    /// It finds the stream whatever its key. Use [`Database::read_stream`] to read a long stream in pages.
    ///
    /// # Errors
    /// [`ReadError::Trimmed`] if a server has trimmed the stream, or another [`ReadError`] if any of its events cannot
    /// be read. A partial stream is never returned.
    pub async fn load_stream(&self, stream_id: &StreamId) -> Result<Vec<EventRecord>, ReadError> {
        let engine = Engine(self.clone());
        let mut partition = engine.home_of(stream_id);
        let is_here = engine.known_stream_len(partition, stream_id).is_some_and(|len| len > 0);
        if engine.may_have_foreign_streams() && (!is_here || engine.may_have_ambiguous_ids()) {
            partition = Box::pin(engine.ids().locate(stream_id, partition)).await?.partition;
        }
        let mut end = 0;
        if self.store.feed.features().contains(Feature::Trim) {
            end = self.stream_version(partition, stream_id).await?.map_or(0, |last| last + 1);
        }
        let mut events: Vec<EventRecord> = Vec::new();
        // A read stops at its size limit, or before a corrupt event. In the second case the next read fails.
        loop {
            let next = events.last().map_or(0, |event| event.stream_version + 1);
            let range = ReadRange::from(next, usize::MAX);
            if !self.visit_stream(partition, stream_id, range, &mut events).await?.has_more {
                break;
            }
        }
        match events.last().map_or(end, |last| last.stream_version + 1 - events.len() as u64) {
            0 => Ok(events),
            first_version => {
                Err(ReadError::Trimmed { stream_id: stream_id.clone(), first_version })
            }
        }
    }

    /// Appends all events of a transaction, or none. They are on disk when this returns.
    ///
    /// A retry with the same event ids and contents stores nothing and returns the original result, with
    /// [`AppendResult::duplicate`] set.
    ///
    /// # Errors
    /// [`AppendError`]. After [`AppendError::OutcomeUnknown`] the events may or may not be stored. A stream that exists
    /// with another key gets [`AppendError::KeyMismatch`], and so does a new one whose tenant or key rule `single` has another.
    pub async fn append_events(
        &self,
        transaction: Transaction,
    ) -> Result<AppendResult, AppendError> {
        if self.key_rule() == KeyRule::Single && !transaction.is_note() {
            Box::pin(self.check_single_key(&transaction)).await?;
        }
        self.begin_append(transaction).await
    }

    /// Refuses to create a stream that the conditions and appends of a server with the key rule `single` would miss.
    async fn check_single_key(&self, transaction: &Transaction) -> Result<(), AppendError> {
        let got = transaction.partition_key;
        for EventDraft { stream_id, .. } in &transaction.events {
            let expected = KeyRule::Single.key_of(stream_id.as_bytes());
            if got == expected {
                continue;
            }
            let version = self.stream_version(self.partition_of_key(got), stream_id).await;
            if version.map_err(AppendError::Read)?.is_none() {
                let stream_id = stream_id.clone();
                return Err(AppendError::KeyMismatch { stream_id, expected, got });
            }
        }
        Ok(())
    }

    /// Queues a transaction immediately and returns a future of its result. Use this to pipeline appends.
    ///
    /// Appends that one thread queues are checked in that order, and appends that wait together share an fsync. Dropping
    /// the future does not cancel the append.
    pub fn begin_append(&self, transaction: Transaction) -> PendingAppend {
        self.submit_append(transaction, None, None)
    }

    /// Looks up an event by id. The partition that the id hashes to is searched first, then all others.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn read_event(&self, event_id: Uuid) -> Result<Option<EventRecord>, ReadError> {
        self.read_event_among(&self.store.buckets(), event_id).await
    }

    pub(super) async fn read_event_among(
        &self,
        buckets: &[Arc<Bucket>],
        event_id: Uuid,
    ) -> Result<Option<EventRecord>, ReadError> {
        let hinted = self.store.partition_of_key(event_id);
        let found = find_event::read_event(buckets, hinted, event_id, self.showing).await?;
        // Do not return internal log records. This cannot hide a client's event with the same id: the lookup prefers
        // lower partitions, and internal partitions have the highest numbers.
        Ok(found.filter(|event| event.partition_id.get() < self.partition_count()))
    }

    /// Returns the locations of all events with this id. Ids are unique only within a partition, so there can be several.
    ///
    /// # Errors
    /// [`ReadError`], also if corruption may hide one of the events.
    pub async fn locate_events(&self, event_id: Uuid) -> Result<Vec<EventPlace>, ReadError> {
        let mut places = find_event::locate_events(&self.store.buckets(), event_id).await?;
        places.retain(|place| place.partition_id.get() < self.partition_count());
        Ok(places)
    }

    /// Reads a range of versions from a stream, without those that a server has trimmed.
    /// [`Database::partition_of_key`] gives the partition.
    ///
    /// # Errors
    /// [`ReadError`] if the first event of the range cannot be read. If a later one is corrupt, the batch ends before it and
    /// has `has_more` set.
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

    /// As [`Database::read_stream`], but passes each event to `visitor` by reference instead of collecting them. If this
    /// fails, the visitor has received no event.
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
        let (visibility, mut attempts) = (bucket.visibility(partition, self.showing).await?, 0);
        loop {
            let set = &bucket.segment_set;
            match scan::visit_stream(set, partition, stream_id, range, &visibility, visitor).await {
                Err(error) if bucket.await_rebuild(&error, &mut attempts).await => {}
                outcome => return outcome,
            }
        }
    }

    /// Reads a range of sequences from a partition.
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

    /// As [`Database::read_partition`], but passes each event to `visitor` by reference.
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
        let (visibility, mut attempts) = (bucket.visibility(partition, self.showing).await?, 0);
        loop {
            match scan::visit_partition(&bucket.segment_set, partition, range, &visibility, visitor)
                .await
            {
                Err(error) if bucket.await_rebuild(&error, &mut attempts).await => {}
                outcome => return outcome,
            }
        }
    }

    /// Returns the version of a stream's last event, or `None` if the stream is empty.
    ///
    /// # Errors
    /// [`ReadError`], also if corruption may hide later events.
    pub async fn stream_version(
        &self,
        partition: PartitionId,
        stream_id: &StreamId,
    ) -> Result<Option<u64>, ReadError> {
        let bucket = self.bucket_or_error(partition)?;
        let mut attempts = 0;
        let end = loop {
            match bucket.segment_set.end_of_stream(partition.get(), stream_id, false).await {
                Err(error) if bucket.await_rebuild(&error, &mut attempts).await => {}
                outcome => break outcome?,
            }
        };
        if mutant!(self.store.io, trimmed_stream_restarts)
            && Box::pin(self.read_stream(partition, stream_id, ReadRange::from(0, 1)))
                .await?
                .events
                .is_empty()
        {
            return Ok(None);
        }
        match end.corruption {
            Some(corruption) => Err(bucket.segment_set.corruption_error(&corruption)),
            None => Ok(end.next_version.checked_sub(1)),
        }
    }

    /// Returns the sequence of a partition's last event, or `None` if the partition is empty.
    ///
    /// # Errors
    /// [`ReadError::NoSuchPartition`], or [`ReadError::Damaged`] if corruption may hide later events.
    pub fn partition_sequence(&self, partition: PartitionId) -> Result<Option<u64>, ReadError> {
        let bucket = self.bucket_or_error(partition)?;
        match bucket.segment_set.partition_end(partition) {
            (_, Some(corruption)) => Err(bucket.segment_set.corruption_error(&corruption)),
            (next, None) => Ok(next.checked_sub(1)),
        }
    }

    /// Watches the watermark of a partition: the sequence that follows its last committed event.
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

    pub(crate) async fn wait_closed(&self) {
        self.store.wait_closed().await;
    }

    /// Watches the watermarks of all partitions.
    pub fn watch_all(&self) -> WatchAll {
        WatchAll::new(self.store.feed.clone())
    }

    /// Returns the partition that a partition key hashes to.
    pub fn partition_of_key(&self, partition_key: Uuid) -> PartitionId {
        self.store.partition_of_key(partition_key)
    }

    /// The number of partitions. Partition ids start at 0.
    pub fn partition_count(&self) -> u16 {
        self.store.settings().partition_count
    }

    /// Returns the database id. It is generated when the data directory is created, and a file copy of the directory
    /// has the same id.
    pub fn identity(&self) -> Uuid {
        self.store.settings().incarnation
    }

    /// The number of buckets.
    pub fn bucket_count(&self) -> u16 {
        self.store.settings().bucket_count
    }

    /// The segment size, which is fixed when the data directory is created.
    pub fn segment_size_bytes(&self) -> u64 {
        self.store.settings().segment_size_bytes
    }

    /// Returns the reason why a bucket rejects appends, or `None` if the bucket accepts them or is not stored on this
    /// node.
    pub fn refusal(&self, bucket_id: u16) -> Option<String> {
        let bucket = self.store.bucket(PartitionId::new(bucket_id))?;
        let refusal = bucket.admission().health().append_error(bucket.id);
        refusal.map(|refusal| refusal.to_string())
    }

    /// The size of a bucket's log in bytes, or `None` if the bucket is not stored on this node.
    pub fn log_bytes(&self, bucket_id: u16) -> Option<u64> {
        let bucket = self.store.bucket(PartitionId::new(bucket_id))?;
        Some(self.store.bucket_stats(&bucket).log_bytes)
    }

    /// The effective size limit of a transaction, in bytes.
    pub fn max_transaction_bytes(&self) -> u64 {
        self.store.max_transaction_bytes()
    }

    /// Statistics for monitoring.
    pub fn stats(&self) -> Stats {
        self.store.stats()
    }

    /// Counts the streams in the local buckets exactly. The first call reads the stream entries in the index of every sealed
    /// segment. Later calls read only those of newly sealed segments.
    ///
    /// # Errors
    /// [`ReadError::Damaged`] if an index can neither be read nor rebuilt.
    pub async fn stream_count(&self) -> Result<u64, ReadError> {
        self.store.stream_count().await
    }

    /// Statistics of the indexes of sealed segments.
    pub fn index_stats(&self) -> IndexStats {
        self.store.indexes.stats()
    }

    /// Limits the memory for the filters of index files. The default is [256 MiB](crate::base::limits::DEFAULT_FILTER_BYTES).
    ///
    /// A filter takes 1.2 bytes per event and per stream in its file. Each filter that does not fit adds a 4 KiB read to a lookup.
    pub fn set_filter_memory(&self, max_bytes: u64) {
        self.store.indexes.set_filter_memory(max_bytes);
    }

    /// Limits the memory that caches the latest versions of streams in sealed segments. The default is [96
    /// MiB](crate::base::limits::DEFAULT_HEAD_BYTES).
    ///
    /// Each cached stream uses 16 bytes. An append to an uncached stream needs a 4 KiB disk read.
    pub fn set_head_memory(&self, max_bytes: u64) {
        self.store.indexes.set_head_memory(max_bytes);
    }

    /// Limits the memory of the stream cache, which keeps the events of recently read streams. The default is
    /// [256 MiB](crate::base::limits::DEFAULT_STREAM_CACHE_BYTES), and 0 turns the cache off.
    ///
    /// An event takes 56 bytes plus its name, metadata and payload. Each bucket gets an equal share.
    pub fn set_stream_cache_memory(&self, max_bytes: u64) {
        self.store.indexes.set_stream_memory(max_bytes);
    }

    /// Statistics of the stream cache.
    pub fn stream_cache_stats(&self) -> StreamCacheStats {
        self.store.indexes.stream_cache_stats()
    }

    /// Sets the pace of the scrub, a background task that reads all stored data to detect corruption.
    ///
    /// One pass is spread over `interval` ([a week](crate::base::limits::DEFAULT_SCRUB_INTERVAL) by default) and reads at most
    /// `bytes_per_second` ([16 MiB](crate::base::limits::DEFAULT_SCRUB_BYTES_PER_SECOND) by default). With an interval of zero,
    /// the scrub runs only after [`scrub_now`](Self::scrub_now).
    pub fn set_scrub_pace(&self, interval: Duration, bytes_per_second: u64) {
        self.store.scrub.set_pace(interval, bytes_per_second);
    }

    /// Starts a background integrity scan (scrub) of all segments, without the usual pauses between segments. Does
    /// nothing if an earlier call's scan is still running. Returns immediately.
    pub fn scrub_now(&self) {
        self.store.scrub.request_full_pass();
    }

    /// Returns the progress of the background integrity scan (scrub).
    pub fn scrub_stats(&self) -> ScrubStats {
        self.store.scrub.stats()
    }

    /// Returns the known corrupt locations, each with its bucket id.
    pub fn damaged_places(&self) -> Vec<(u16, DamagedPlace)> {
        let of_bucket = |bucket: &Arc<Bucket>| {
            std::iter::repeat(bucket.id).zip(bucket.segment_set.corrupt_locations())
        };
        self.store.buckets().iter().flat_map(of_bucket).collect()
    }

    /// Shuts the database down: rejects new appends, waits up to 5 s for in-flight appends, syncs, records where the logs
    /// end, and releases the directory lock.
    ///
    /// Afterwards, appends through other clones fail with [`AppendError::Closing`], and their reads fail or return stale data.
    pub async fn close(&self) {
        self.store.close().await;
    }

    /// Queues an append. `arrival` defaults to the current time, and `term` is set only in a cluster.
    pub(super) fn submit_append(
        &self,
        transaction: Transaction,
        arrival: Option<Arrival>,
        term: Option<u64>,
    ) -> PendingAppend {
        let arrival = arrival.unwrap_or_else(|| Arrival::now(&self.store.io)).clamp_wall_time();
        match self.route_append(&transaction) {
            Ok((bucket, partition)) => bucket.begin_append(transaction, partition, arrival, term),
            Err(error) => PendingAppend::ready(Err(error)),
        }
    }

    fn route_append(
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
        let is_allowed =
            !transaction.is_note() || self.store.feed.features().contains(Feature::Notes);
        let bucket = self.store.bucket_with_hidden(partition).filter(|_| is_allowed);
        let bucket = bucket.ok_or(AppendError::NotLeader { bucket_id })?;
        Ok((bucket, partition))
    }

    pub(super) fn bucket_or_error(
        &self,
        partition: PartitionId,
    ) -> Result<Cow<'_, Arc<Bucket>>, ReadError> {
        let is_refused = |bucket: &Bucket| {
            mutant!(self.store.io, full_stops_reads)
                && matches!(bucket.admission().health(), Health::Full { .. })
        };
        let is_visible = self.sees_notes || partition.get() < self.partition_count();
        let bucket = self.store.bucket_with_hidden(partition);
        let bucket = bucket.filter(|bucket| is_visible && !is_refused(bucket));
        bucket.ok_or(ReadError::NoSuchPartition {
            partition_id: partition.get(),
            last: self.store.settings.partition_count.saturating_sub(1),
        })
    }
}

impl DatabaseOptions {
    /// As [`Database::open`], with these options.
    ///
    /// # Errors
    /// [`OpenError`], also if the options are invalid or conflict with the *fixed* settings of the directory.
    pub fn open(self, dir: impl AsRef<Path>) -> Result<Database, OpenError> {
        Database::open_os(dir.as_ref(), self)
    }
}
