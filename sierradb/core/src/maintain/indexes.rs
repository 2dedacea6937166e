//! The background task that keeps lookups cheap as logs grow: it [merges](super::merge) index files and keeps [filters]
//! in memory. Appends, reads and seals never wait for this task, and do not fail if it fails.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sierradb_io::{Io, Mono, Shutdown, site};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::retries::Retries;
use super::{filters, live_secondary, merge, secondary};
use crate::base::limits::{
    DEFAULT_FILTER_BYTES, DEFAULT_HEAD_BYTES, DEFAULT_STREAM_CACHE_BYTES, MAINTENANCE_NICE,
    RUN_INPUTS,
};
use crate::base::stats::{IndexStats, StreamCacheStats};
use crate::bucket::open_buckets::OpenBuckets;
use crate::bucket::state::Bucket;
use crate::cache::block_cache::BlockCache;
use crate::index::file::page::KeyKind;
use crate::index::file::page_reader::IndexError;
use crate::index::lookup::sources::IndexFile;
use crate::segment::reader::ReadFailure;

/// The shared state of the task that maintains the indexes of sealed segments in all buckets.
#[derive(Debug)]
pub(crate) struct IndexManager {
    pub(super) io: Io,
    pub(super) buckets: Arc<OpenBuckets>,
    pub(super) cache: Arc<BlockCache>,
    /// The free disk space below which appends are refused.
    pub(super) min_free_bytes: u64,
    /// The number of index files that each merge combines into one.
    pub(super) run_inputs: u64,
    pub(super) changed: Arc<Notify>,
    pub(super) merged_bytes: AtomicU64,
    pub(super) filter_max_bytes: AtomicU64,
    /// Whether the owner of the store has set `filter_max_bytes`. A server does so only after startup, so a shortage
    /// before that deserves no warning.
    pub(super) is_filter_memory_set: AtomicBool,
    head_max_bytes: AtomicU64,
    stream_max_bytes: AtomicU64,
    merge_retries: Mutex<Retries>,
}

impl IndexManager {
    pub(crate) fn new(
        io: Io,
        buckets: Arc<OpenBuckets>,
        changed: Arc<Notify>,
        cache: Arc<BlockCache>,
        min_free_bytes: u64,
    ) -> Arc<Self> {
        let indexes = Self {
            changed,
            run_inputs: io.knob(site!("index.run_inputs"), RUN_INPUTS, 2),
            io,
            buckets,
            cache,
            min_free_bytes,
            merged_bytes: AtomicU64::new(0),
            filter_max_bytes: AtomicU64::new(0),
            is_filter_memory_set: AtomicBool::new(false),
            head_max_bytes: AtomicU64::new(0),
            stream_max_bytes: AtomicU64::new(0),
            merge_retries: Mutex::default(),
        };
        indexes.store_filter_memory(DEFAULT_FILTER_BYTES);
        indexes.set_head_memory(DEFAULT_HEAD_BYTES);
        indexes.set_stream_memory(DEFAULT_STREAM_CACHE_BYTES);
        Arc::new(indexes)
    }

    pub(crate) fn set_filter_memory(&self, max_bytes: u64) {
        self.store_filter_memory(max_bytes);
        self.is_filter_memory_set.store(true, Ordering::Release);
        self.changed.notify_waiters();
    }

    fn store_filter_memory(&self, max_bytes: u64) {
        let max_bytes = self.io.knob(site!("index.filter_bytes"), max_bytes, 0);
        self.filter_max_bytes.store(max_bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_head_memory(&self, max_bytes: u64) {
        let max_bytes = self.io.knob(site!("index.head_bytes"), max_bytes, 0);
        self.head_max_bytes.store(max_bytes, Ordering::Relaxed);
        self.distribute_memory();
    }

    pub(crate) fn set_stream_memory(&self, max_bytes: u64) {
        let max_bytes = self.io.knob(site!("streams.max_bytes"), max_bytes, 0);
        self.stream_max_bytes.store(max_bytes, Ordering::Relaxed);
        self.distribute_memory();
    }

    /// Divides the budgets of the head cache and the stream cache among the buckets.
    fn distribute_memory(&self) {
        let [heads, streams] = [&self.head_max_bytes, &self.stream_max_bytes]
            .map(|max_bytes| self.bucket_share(max_bytes.load(Ordering::Relaxed)));
        for open in self.buckets.iter() {
            open.bucket.segment_set.heads.set_max_bytes(heads);
            open.bucket.segment_set.streams.set_max_bytes(streams);
        }
    }

    pub(crate) fn stream_cache_stats(&self) -> StreamCacheStats {
        let max_bytes = self.stream_max_bytes.load(Ordering::Relaxed);
        let mut stats = StreamCacheStats { max_bytes, ..StreamCacheStats::default() };
        self.buckets.iter().for_each(|open| open.bucket.segment_set.streams.add_stats(&mut stats));
        stats
    }

    pub(crate) fn on_buckets_changed(&self) {
        self.distribute_memory();
        self.changed.notify_waiters();
    }

    /// Opens the merged index files that exist at startup, then merges indexes, loads filters and builds secondary
    /// indexes until `stop`.
    pub(crate) async fn run(self: Arc<Self>, stop: Shutdown) {
        self.io.spawner().lower_priority(MAINTENANCE_NICE);
        for open in self.buckets.iter() {
            merge::open_existing_runs(&self, &open).await;
        }
        // Run all five loops concurrently, since one merge may take an hour. `filters`, `failed` and `live` write no
        // files, so they can be cancelled at any point.
        let filters = stop.run_until_cancelled(filters::run_loader(&self));
        let failed = stop.run_until_cancelled(merge::drop_failed_runs(&self));
        let live = stop.run_until_cancelled(live_secondary::run_restores(&self));
        let (runs, files) = (merge::run_merges(&self, &stop), secondary::run_builds(&self, &stop));
        futures_util::future::join5(failed, filters, runs, live, files).await;
    }

    pub(crate) fn stats(&self) -> IndexStats {
        let mut stats = IndexStats {
            merged_bytes: self.merged_bytes.load(Ordering::Relaxed),
            filter_max_bytes: self.filter_max_bytes.load(Ordering::Relaxed),
            head_max_bytes: self.head_max_bytes.load(Ordering::Relaxed),
            ..IndexStats::default()
        };
        for open in self.buckets.iter() {
            let bucket = &open.bucket;
            let sealed = bucket.segment_set.read().sealed.clone();
            stats.sources = stats.sources.max(sealed.sources().len() as u64);
            stats.merges_due += sealed.mergeable_spans(self.run_inputs).count() as u64;
            stats.pinned_bytes +=
                sealed.iter().map(|it| it.index.pinned_bytes() as u64).sum::<u64>();
            for run in sealed.runs() {
                stats.runs += 1;
                stats.run_bytes += run.file_bytes();
                stats.pinned_bytes += run.pinned_bytes() as u64;
            }
            for (source, keys) in
                sealed.sources().iter().flat_map(|it| KeyKind::ALL.map(|keys| (it, keys)))
            {
                let bytes = source.index.filter_bytes(keys);
                stats.filter_wanted_bytes += bytes;
                stats.filter_bytes += if source.has_filter(keys) { bytes } else { 0 };
            }
            let heads = &bucket.segment_set.heads;
            stats.heads += heads.len() as u64;
            stats.head_bytes += heads.memory_bytes() as u64;
        }
        stats
    }

    pub(super) fn merge_retries(&self) -> MutexGuard<'_, Retries> {
        self.merge_retries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn bucket_share(&self, bytes: u64) -> u64 {
        bytes / self.buckets.len().max(1) as u64
    }

    pub(super) async fn wait_for_change(&self, changed: Notified<'_>, retry: Option<Mono>) {
        let Some(retry) = retry else { return changed.await };
        tokio::select! {
            biased; // the order does not matter
            () = changed => {}
            () = self.io.clock().sleep_until(retry) => {}
        }
    }
}

/// Schedules the rebuild of an unreadable index file, as a failed read would.
pub(super) fn request_rebuild(bucket: &Bucket, index: &IndexFile, error: &IndexError) {
    match index {
        IndexFile::Run(run) => bucket.segment_set.record_run_error(run, error),
        IndexFile::Segment(_) if error.fd_limit_error().is_some() => {}
        IndexFile::Segment(segment) => {
            bucket.segment_set.repairs.request(segment.file.number);
            bucket.maintain_wake.notify_one();
        }
    }
}
