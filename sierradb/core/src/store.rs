//! Opens a directory, runs its buckets, and closes it.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use sierradb_io::{DirLock, Fut, Io, Shutdown, Task, TaskName, mutant_flag, site};
use sierradb_protocol::PartitionId;
use tokio::sync::{Notify, oneshot};
use uuid::Uuid;

use crate::bucket::admission::{Admission, AdmissionLimits};
use crate::bucket::planner::Planner;
use crate::bucket::recovery::{self, Recovered, RecoveredReplica, RecoverySettings};
use crate::bucket::running::Bucket;
use crate::bucket::writer::{ActiveWriters, Writer, start_writers};
use crate::data_dir::{self, locked};
use crate::error::OpenError;
use crate::feed::Feed;
use crate::index::damage_notes;
use crate::index::page::Section;
use crate::limits::{CLOSE_DEADLINE, KEPT_HEADS};
use crate::log_ends::{self, Ends};
use crate::maintain::{Indexes, Maintenance, Notes, Scrub, SpaceWatch};
use crate::manifest::{Manifest, raise_transaction_limit};
use crate::options::DatabaseOptions;
use crate::read::block_cache::{BlockCache, CacheOptions};
use crate::replica::{Members, ReplicaLog, ReplicaWriter};
use crate::stats::{BucketStats, CacheStats, Stats};

mod folders;

use folders::{create, create_dirs, lock, make_missing};

/// One open directory.
#[derive(Debug)]
pub(crate) struct Store {
    pub(crate) io: Io,
    pub(crate) settings: Manifest,
    pub(crate) max_transaction_bytes: u64,
    pub(crate) feed: Arc<Feed>,
    pub(crate) buckets: Vec<Arc<Bucket>>,
    pub(crate) indexes: Arc<Indexes>,
    pub(crate) scrub: Arc<Scrub>,
    cache: Arc<BlockCache>,
    cache_capacity_bytes: u64,
    disk_free_bytes: Arc<AtomicU64>,
    pub(crate) is_closing: AtomicBool,
    stop: Shutdown,
    writers: Vec<Task>,
    helpers: Vec<Task>,
    lock: Mutex<Option<Arc<DirLock>>>,
    /// In a cluster: the logs of its buckets.
    replicas: Vec<ReplicaLog>,
}

/// What a start found, before any task runs.
struct Opened {
    dir: PathBuf,
    lock: Arc<DirLock>,
    settings: Manifest,
    max_transaction_bytes: u64,
    feed: Arc<Feed>,
    cache: Arc<BlockCache>,
    recovered: Vec<Recovered>,
    ends: Ends,
}

impl Store {
    /// Opens or creates the directory, recovers its buckets, starts their tasks.
    ///
    /// # Errors
    /// [`OpenError`].
    pub(crate) async fn open(
        io: Io,
        dir: &Path,
        options: DatabaseOptions,
        members: Option<Members>,
    ) -> Result<Arc<Self>, OpenError> {
        options.validate()?;
        let opened = {
            let (io, dir, options) = (io.clone(), dir.to_owned(), options.clone());
            let world = io.clone();
            on_own_thread(&world, async move { prepare(io, dir, options, members).await }).await?
        };
        Ok(Arc::new(Self::start(io, &options, opened)))
    }

    fn start(io: Io, options: &DatabaseOptions, opened: Opened) -> Self {
        let Opened { dir, lock, settings, max_transaction_bytes, feed, cache, recovered, ends } =
            opened;
        let limits = AdmissionLimits {
            in_flight: options.append_buffer_count,
            timeout: options.append_timeout,
        };
        let (stop, maintain_wake) = (Shutdown::new(), Arc::new(Notify::new()));
        let mut buckets = Vec::with_capacity(recovered.len());
        let mut writers = Vec::with_capacity(recovered.len());
        let (mut rooms, mut dirs) = (Vec::new(), Vec::new());
        let (mut helpers, active) = (Vec::new(), ActiveWriters::default());
        let (mut replicas, mut log_writers) = (Vec::new(), Vec::new());
        for recovered in recovered {
            let Recovered { segment_set, start, health, log, replica } = recovered;
            let last_append_time_ns = start.last_append_time_ns;
            let mut planner = Planner::new(
                segment_set.bucket_id(),
                settings.bucket_count,
                settings.hash_seed,
                start,
            );
            let kept_heads = u64::try_from(KEPT_HEADS).unwrap_or(u64::MAX);
            planner.keep_heads(io.knob(site!("planner.kept_heads"), kept_heads, 1));
            planner.bugs.identity.ignores_metadata = mutant_flag!(io, metadata_not_compared);
            planner.bugs.identity.ignores_rest = mutant_flag!(io, rest_not_compared);
            planner.bugs.tidies_open = mutant_flag!(io, open_heads_forgotten);
            let mut admission = Admission::new(segment_set.bucket_id(), limits, planner, health);
            admission.tells_early = mutant_flag!(io, wrongver_from_tail);
            admission.hides_doubt = mutant_flag!(io, unknown_as_refused);
            admission.is_forgetful = mutant_flag!(io, retry_in_flight_refused);
            admission.denies_defeat = mutant_flag!(io, deposed_leader_acks);
            admission.ignores_term = mutant_flag!(io, old_term_accepted);
            let wake = maintain_wake.clone();
            let bucket =
                Arc::new(Bucket::new(io.clone(), segment_set, feed.clone(), admission, wake));
            let name = TaskName { role: "bucket", key: u64::from(bucket.id) };
            let serve = bucket.clone().serve_waiting(stop.clone());
            helpers.push(io.spawner().spawn(name, Box::pin(serve)));
            rooms.push((bucket.clone(), log.space.clone()));
            dirs.push((bucket.clone(), log.dir.clone()));
            buckets.push(bucket.clone());
            let Some(replica) = replica else {
                writers.push(Writer::new(bucket, log, active.clone()));
                continue;
            };
            let RecoveredReplica { tail, marks, start, segment } = replica;
            let place = (bucket, log.dir.clone());
            let replica =
                ReplicaLog::new(place, (tail, log.active), marks, (start, last_append_time_ns));
            replica.follow();
            let writer = ReplicaWriter::new(&replica, log, segment).run();
            let name = TaskName { role: "log", key: u64::from(replica.bucket_id()) };
            log_writers.push(io.spawner().dedicated(name, locked(&lock, writer)));
            replicas.push(replica);
        }
        let disk_free_bytes = Arc::new(AtomicU64::new(u64::MAX));
        let notes = Notes::new(&io, &dir, ends);
        let indexes = Indexes::new(io.clone(), dirs.clone(), cache.clone(), options.min_free_bytes);
        let maintenance = Maintenance::new((io.clone(), notes), dirs, cache.clone(), maintain_wake);
        let scrub = Scrub::new(io.clone(), dir.clone(), buckets.clone());
        let limits = (options.min_free_bytes, settings.segment_size_bytes);
        let space = SpaceWatch::new(io.clone(), rooms, dir, limits, disk_free_bytes.clone());
        let dedicated = |role, body| io.spawner().dedicated(TaskName { role, key: 0 }, body);
        helpers.push(dedicated("maintain", locked(&lock, maintenance.run(stop.clone()))));
        helpers.push(dedicated("space", locked(&lock, space.run(stop.clone()))));
        helpers.push(dedicated("index", locked(&lock, indexes.clone().run(stop.clone()))));
        helpers.push(dedicated("scrub", locked(&lock, scrub.clone().run(stop.clone()))));
        let threads = options.write_threads.unwrap_or(buckets.len());
        let mut writers = start_writers(&io, writers, threads, &lock);
        writers.append(&mut log_writers);
        Self {
            io,
            settings,
            max_transaction_bytes,
            feed,
            buckets,
            indexes,
            scrub,
            cache,
            cache_capacity_bytes: options.cache_capacity_bytes,
            disk_free_bytes,
            is_closing: AtomicBool::new(false),
            stop,
            writers,
            helpers,
            lock: Mutex::new(Some(lock)),
            replicas,
        }
    }

    /// In a cluster: the logs of its buckets.
    pub(crate) fn replicas(&self) -> &[ReplicaLog] {
        &self.replicas
    }

    pub(crate) fn settings(&self) -> &Manifest {
        &self.settings
    }

    pub(crate) fn max_transaction_bytes(&self) -> u64 {
        self.max_transaction_bytes
    }

    pub(crate) fn partition_of_key(&self, partition_key: Uuid) -> PartitionId {
        PartitionId::of_key(partition_key, self.settings.partition_count)
    }

    pub(crate) fn bucket(&self, partition: PartitionId) -> Option<&Arc<Bucket>> {
        let number = partition.get();
        let id = number.checked_rem(self.settings.bucket_count)?;
        let is_it = |bucket: &&Arc<Bucket>| bucket.id == id;
        // In its own place unless some are held elsewhere.
        let found = self.buckets.get(usize::from(id)).filter(is_it);
        let found = found.or_else(|| self.buckets.iter().find(is_it));
        found.filter(|_| number < self.settings.partition_count)
    }

    pub(crate) fn stats(&self) -> Stats {
        let buckets = self.buckets.iter().map(|bucket| self.bucket_stats(bucket)).collect();
        let cache = self.cache.stats();
        Stats {
            buckets,
            cache: CacheStats {
                hits: cache.hits,
                misses: cache.misses,
                entries: cache.entries,
                memory_bytes: cache.bytes,
                max_bytes: self.cache_capacity_bytes,
                block_size_bytes: u64::try_from(self.cache.block_len()).unwrap_or(u64::MAX),
                evictions: cache.evictions,
            },
            disk_free_bytes: self.disk_free_bytes.load(Ordering::Relaxed),
        }
    }

    fn bucket_stats(&self, bucket: &Bucket) -> BucketStats {
        let partitions = (bucket.id..self.settings.partition_count)
            .step_by(usize::from(self.settings.bucket_count));
        let events = partitions.map(|id| self.feed.watermark(PartitionId::new(id))).sum();
        let (in_flight, refusing) = {
            let admission = bucket.admission();
            let refusing = admission.health().refusal(bucket.id).map(|refusal| refusal.to_string());
            (admission.in_flight_count() + admission.waiting_count(), refusing)
        };
        let damaged = bucket.segment_set.damaged_places();
        let segments = bucket.segment_set.read();
        let count = |len: usize| u64::try_from(len).unwrap_or(u64::MAX);
        let live_bytes: usize =
            segments.live.iter().map(|segment| segment.index.memory_bytes()).sum();
        let sealed = segments.sealed.iter();
        let live = segments.live.iter();
        BucketStats {
            events,
            streams: sealed
                .clone()
                .map(|segment| segment.index.footer().extent(Section::Streams).entries)
                .sum::<u64>()
                + live.clone().map(|it| u64::from(it.index.stream_count())).sum::<u64>(),
            segments: count(segments.live.len() + segments.sealed.len()),
            sealed: count(segments.sealed.len()),
            log_bytes: sealed.map(|segment| segment.index.footer().used_len).sum::<u64>()
                + live.map(|segment| segment.used_len).sum::<u64>(),
            append_in_flight: count(in_flight),
            syncs: bucket.syncs.load(Ordering::Relaxed),
            live_events: segments.live.iter().map(|it| u64::from(it.index.len())).sum(),
            live_index_bytes: count(live_bytes),
            refusing,
            damaged_ranges: count(damaged.len()),
            damaged,
        }
    }

    /// Waits until [`Store::close`] has written all it will.
    pub(crate) async fn closed(&self) {
        self.stop.cancelled().await;
    }

    /// Ends in order: no new appends, those in work finished (bounded), tasks ended, lock released.
    pub(crate) async fn close(&self) {
        self.is_closing.store(true, Ordering::Release);
        for bucket in &self.buckets {
            bucket.close();
        }
        self.replicas.iter().for_each(ReplicaLog::close);
        let all_written = async {
            for writer in &self.writers {
                writer.finished().await;
            }
        };
        if self.io.timeout(CLOSE_DEADLINE, all_written).await.is_none() {
            tracing::warn!("appends in work were not finished in time; their outcome is unknown");
            self.writers.iter().for_each(Task::cancel);
        }
        self.stop.cancel();
        for helper in &self.helpers {
            helper.finished().await;
        }
        drop(self.lock.lock().unwrap_or_else(PoisonError::into_inner).take());
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // As a crash would: nothing is written here. The tasks hold no reference to the store, so tell them.
        self.stop.cancel();
        self.cache.clear();
        self.buckets.iter().for_each(|bucket| bucket.is_dropped.store(true, Ordering::Release));
        for task in self.writers.iter().chain(&self.helpers) {
            task.cancel();
        }
    }
}

/// Runs `work` where it may block.
async fn on_own_thread<T: Send + 'static>(
    io: &Io,
    work: impl Future<Output = Result<T, OpenError>> + Send + 'static,
) -> Result<T, OpenError> {
    let (sender, receiver) = oneshot::channel();
    let body: Fut<'static, ()> = Box::pin(async move {
        drop(sender.send(work.await)); // nobody waits any more: then nobody wants it
    });
    io.spawner().dedicated(TaskName { role: "open", key: 0 }, body);
    receiver.await.unwrap_or(Err(OpenError::Interrupted))
}

/// Locks the directory, reads or creates its manifest, recovers all buckets side by side.
async fn prepare(
    io: Io,
    dir: PathBuf,
    options: DatabaseOptions,
    members: Option<Members>,
) -> Result<Opened, OpenError> {
    create_dirs(&io, &dir).await?;
    let lock = lock(&io, &dir).await?;
    let mut settings = match Manifest::load(&io, &dir).await? {
        Some(manifest) => {
            manifest.check(&options)?;
            // A process killed while it created the directory may have left this name in the cache alone.
            io.disk().sync_dir(&dir).await?;
            manifest
        }
        None => create(&io, &dir, &options).await?,
    };
    let max_transaction_bytes = raise_transaction_limit(&io, &dir, &mut settings, &options).await?;
    let feed = Arc::new(Feed::new(settings.partition_count));
    let cache = Arc::new(BlockCache::new(CacheOptions {
        capacity_bytes: options.cache_capacity_bytes,
        block_bytes: options.cache_block_bytes,
    }));
    let is_held = |id: &u16| members.as_ref().is_none_or(|members| members.voters.contains_key(id));
    let held: Vec<u16> = (0..settings.bucket_count).filter(is_held).collect();
    let ends = Ends::load(&io, &dir, &held).await?;
    let voters_of = |id: &u16| members.as_ref().and_then(|members| members.voters.get(id));
    let is_alone = |id: &u16| voters_of(id).is_none_or(|voters| voters.len() <= 1);
    log_ends::check(&io, (&dir, &ends), held.iter().copied().filter(is_alone)).await?;
    make_missing(&io, &dir, &held).await?;
    let lock = Arc::new(data_dir::hold_buckets(&io, &dir, lock).await?);
    let shared = Arc::new(RecoverySettings {
        dir: dir.clone(),
        manifest: settings.clone(),
        feed: feed.clone(),
        cache: cache.clone(),
        preallocate: options.preallocate,
        space_wanted: Arc::new(Notify::new()),
        sources_changed: Arc::default(),
        members,
        ends: ends.clone(),
    });
    let mut running = Vec::with_capacity(held.len());
    for bucket_id in held {
        let (sender, receiver) = oneshot::channel();
        let (world, shared) = (io.clone(), shared.clone());
        let body: Fut<'static, ()> = Box::pin(async move {
            drop(sender.send(recovery::recover(&world, bucket_id, &shared).await));
        });
        io.spawner().dedicated(TaskName { role: "recover", key: u64::from(bucket_id) }, body);
        running.push(receiver);
    }
    // All of them, also if one has failed: they write, and the lock is returned behind them.
    let mut outcomes = Vec::with_capacity(running.len());
    for bucket in running {
        outcomes.push(bucket.await.unwrap_or(Err(OpenError::Interrupted)));
    }
    let recovered = outcomes.into_iter().collect::<Result<Vec<_>, _>>()?;
    for Recovered { segment_set, log, .. } in &recovered {
        segment_set.recall_damages(damage_notes::load(&io, &log.dir).await);
    }
    Ok(Opened { dir, lock, settings, max_transaction_bytes, feed, cache, recovered, ends })
}
