//! Builds merged index files ([runs](crate::index::file::run)), one at a time, and deletes unused ones.
//!
//! A run is written, synced and renamed, and then atomically replaces the indexes that it was merged from. Only then
//! are the smaller runs deleted. The segment numbers determine which runs to build, so no other state is stored. After
//! a crash, startup uses the widest runs that still match their segments.
//!
//! Sixteen index files become a run, and sixteen runs one of the next level, so lookups in fewer than 4,096 segments
//! search at most 45 files. Each level rewrites 12 to 45 bytes per event. A fan-in of 8 would give fewer files but more
//! write amplification.
//!
//! A merge runs at up to 32 MiB/s, and runs never take more than half of the space that appends could use. A failed
//! merge is retried after 1 s to ten minutes, and a corrupt input is rebuilt meanwhile.

use std::cmp::Reverse;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use sierradb_io::{File, Shutdown, cold_sort_by_key, site};

use super::indexes::{IndexManager, request_rebuild};
use crate::base::knobs::MERGE_SYNC_BYTES;
use crate::base::limits::{MERGE_BYTES_PER_SECOND, RUN_READ_ATTEMPTS, START_READ_PAUSE};
use crate::bucket::open_buckets::OpenBucket;
use crate::bucket::state::Bucket;
use crate::index::file::index_file::TempIndexFile;
use crate::index::file::page::{KeyKind, PAGE_LEN};
use crate::index::file::page_reader::IndexError;
use crate::index::file::run::{MergeError, MergeOutput, Run, Span, merge};
use crate::index::lookup::sources::{IndexFile, IndexSource, SealedSegments};

/// How many times `retire_runs` checks, `RETIRE_PAUSE` apart, whether a replaced merged index still has readers. If it
/// gives up, the last reader frees the index.
const RETIRE_CHECKS: u32 = 100;
const RETIRE_PAUSE: Duration = Duration::from_millis(10);

/// Opens the merged index files in a bucket's directory and makes lookups use them. Does nothing after the first call
/// for a bucket.
pub(super) async fn open_existing_runs(indexes: &IndexManager, open: &OpenBucket) {
    if open.has_adopted_runs.swap(true, Ordering::Relaxed) {
        return;
    }
    let OpenBucket { bucket, dir, .. } = open;
    let names = list_run_files(bucket, dir).await;
    let mut spans: Vec<Span> = names.iter().filter_map(|name| Span::parse(name)).collect();
    cold_sort_by_key(&mut spans, |span| Reverse(span.count()));
    for span in spans {
        let sealed = bucket.segment_set.read().sealed.clone();
        let Some(segments) = sealed.sources_in(span).and(sealed.segments_in(span)) else {
            continue;
        };

        let open = || Run::open(bucket.io.disk(), dir, span, segments, indexes.cache.clone());
        let mut opened = open().await;
        for _ in 1..RUN_READ_ATTEMPTS {
            if let Err(IndexError::Disk(_)) = opened {
                bucket.io.sleep(START_READ_PAUSE).await;
                opened = open().await;
            }
        }
        match opened {
            Ok(run) => {
                bucket.io.mark(site!("index.run_adopted"));
                let source = IndexSource::new(IndexFile::Run(Arc::new(run)));
                bucket.segment_set.update_sealed(|sealed| sealed.add(source));
                indexes.changed.notify_waiters(); // the run has no filters yet
            }
            Err(error) => {
                bucket.io.mark(site!("index.run_refused"));
                let error = &error as &dyn Error;
                tracing::info!(bucket = bucket.id, segments = %span, error, "failed to open a merged index; it will be rebuilt");
            }
        }
    }
    remove_unused(bucket, dir, names).await;
}

/// Takes corrupt or unreadable merged indexes out of use, so that they are rebuilt. Never returns.
pub(super) async fn drop_failed_runs(indexes: &IndexManager) {
    loop {
        let changed = indexes.changed.notified();
        for open in indexes.buckets.iter() {
            let bucket = &open.bucket;
            let failed =
                bucket.segment_set.read().sealed.runs().find(|it| it.has_failed()).cloned();
            let Some(run) = failed else { continue };
            bucket.io.mark(site!("index.run_dropped"));
            bucket.segment_set.update_sealed(|sealed| sealed.drop_run(run.span));
            // Delay the rebuild, because a faulty disk might corrupt each new merged index too.
            indexes.merge_retries().record_failure(bucket.id, run.span, bucket.io.clock().now());
            indexes.changed.notify_waiters();
            retire_runs(bucket, vec![run]).await;
        }
        changed.await;
    }
}

/// Merges index files until `stop`, visiting the buckets round-robin.
pub(super) async fn run_merges(indexes: &IndexManager, stop: &Shutdown) {
    while !stop.is_cancelled() {
        let (changed, now) = (indexes.changed.notified(), indexes.io.clock().now());
        for open in indexes.buckets.iter().take_while(|_| !stop.is_cancelled()) {
            open_existing_runs(indexes, &open).await;
            let OpenBucket { bucket, dir, stop, .. } = &*open;
            Merger { indexes, bucket, dir, stop }.merge_next().await;
        }
        let retry = indexes.merge_retries().next_after(now);
        stop.run_until_cancelled(indexes.wait_for_change(changed, retry)).await;
    }
}

pub(super) struct Merger<'a> {
    pub(super) indexes: &'a IndexManager,
    pub(super) bucket: &'a Bucket,
    pub(super) dir: &'a Path,
    pub(super) stop: &'a Shutdown,
}

impl Merger<'_> {
    async fn merge_next(&self) {
        let Self { indexes, bucket, dir, .. } = *self;
        let (sealed, now) = (bucket.segment_set.read().sealed.clone(), bucket.io.clock().now());
        let may_try = |span: &Span| indexes.merge_retries().may_try(bucket.id, *span, now);
        let due = sealed.mergeable_spans(indexes.run_inputs).find(may_try);
        let Some(span) = due.filter(|_| !bucket.is_read_only()) else { return };
        // Estimate the output as 9/8 of the per-segment index files: merged entries are two bytes longer, but the
        // offset lists are not copied.
        let segments = sealed.segments_in(span).unwrap_or_default().iter();
        let pages: u64 = segments.map(|it| u64::from(it.index.footer().pages)).sum();
        let expected_bytes = pages * PAGE_LEN as u64 * 9 / 8;
        if let Err(error) = self.check_space(expected_bytes, 0).await {
            return self.handle_failure(&sealed, span, &error);
        }
        let mut inputs = Vec::new();
        match self.build_run(&sealed, span, expected_bytes).await {
            Ok(()) => {
                bucket.io.mark(site!("index.merged"));
                tracing::debug!(bucket = bucket.id, segments = %span, "indexes merged");
                let is_input = |run: &&Arc<Run>| (span.first..=span.last).contains(&run.span.first);
                inputs.extend(sealed.runs().filter(is_input).cloned());
            }
            Err(error) => self.handle_failure(&sealed, span, &error),
        }
        drop(sealed);
        indexes.changed.notify_waiters(); // wakes the filter loader and the next merge
        retire_runs(bucket, inputs).await;
        remove_unused(bucket, dir, list_run_files(bucket, dir).await).await;
    }

    fn handle_failure(&self, sealed: &SealedSegments, span: Span, error: &MergeError) {
        let Bucket { id, io, .. } = self.bucket;
        io.mark(site!("index.merge_failed"));
        if matches!(error, MergeError::Input { .. } | MergeError::Output(_)) {
            io.mark(site!("index.merge_unreadable"));
        }
        if let MergeError::Input { span, source } = error
            && let Some([input]) = sealed.sources_in(*span)
        {
            request_rebuild(self.bucket, &input.index, source);
        }
        let is_first = self.indexes.merge_retries().record_failure(*id, span, io.clock().now());
        if is_first && !self.stop.is_cancelled() {
            let error = error as &dyn Error;
            tracing::warn!(bucket = id, segments = %span, error, "failed to merge indexes; retrying. No events are affected, but lookups may be slower");
        }
    }

    async fn build_run(
        &self,
        sealed: &SealedSegments,
        span: Span,
        expected_bytes: u64,
    ) -> Result<(), MergeError> {
        let io = &self.bucket.io;
        let segments = sealed.segments_in(span).unwrap_or_default();
        let draft = TempIndexFile::create(io.disk(), self.dir, &span.file_name()).await?;
        let mut output = ThrottledOutput { merger: self, draft, expected_bytes, synced_len: 0 };
        merge(sealed, span, &mut output).await?;
        io.mark(site!("index.run_written"));
        output.draft.finish(io.disk()).await?;
        let run =
            Run::open(io.disk(), self.dir, span, segments, self.indexes.cache.clone()).await?;
        let mut source = IndexSource::new(IndexFile::Run(Arc::new(run)));
        let inputs = sealed.sources_in(span).unwrap_or_default();
        for keys in KeyKind::ALL {
            // If every input has its filter in memory, load the merged filter before switching, so that lookups never
            // run without a filter.
            if inputs.iter().all(|input| input.has_filter(keys)) {
                source.set_filter(keys, Some(source.index.read_filter(keys).await?));
            }
        }
        let is_added = self.bucket.segment_set.update_sealed(|sealed| sealed.add(source));
        is_added.then_some(()).ok_or(MergeError::GivenUp { why: "an input index was rebuilt" })
    }

    /// Checks that there is disk space to finish an index file of `bytes`, of which `written` are already on disk.
    /// Afterwards, the free space above `min_free_bytes` must be at least the total size of all merged indexes,
    /// including this file.
    pub(super) async fn check_space(&self, bytes: u64, written: u64) -> Result<(), MergeError> {
        let free = self.bucket.io.disk().space(self.dir).await?.free_bytes;
        let of_bucket = |bucket: &Bucket| -> u64 {
            bucket.segment_set.read().sealed.runs().map(|run| run.file_bytes()).sum()
        };
        let others: u64 = self.indexes.buckets.iter().map(|open| of_bucket(&open.bucket)).sum();
        let needed = bytes.saturating_sub(written) + bytes + others;
        let has_room = free.saturating_sub(self.indexes.min_free_bytes) >= needed;
        has_room.then_some(()).ok_or(MergeError::GivenUp { why: "not enough free disk space" })
    }
}

/// A rate-limited writer for a merged index file, so that merging does not slow down appends.
pub(super) struct ThrottledOutput<'a> {
    pub(super) merger: &'a Merger<'a>,
    pub(super) draft: TempIndexFile,
    pub(super) expected_bytes: u64,
    pub(super) synced_len: u64,
}

impl MergeOutput for ThrottledOutput<'_> {
    async fn put(&mut self, pages: Bytes) -> Result<(), MergeError> {
        let (Merger { indexes, stop, .. }, len) = (self.merger, pages.len() as u64);
        let clock = indexes.io.clock();
        let due = clock.now() + Duration::from_micros(len * 1_000_000 / MERGE_BYTES_PER_SECOND);
        self.draft.append(pages).await?;
        indexes.merged_bytes.fetch_add(len, Ordering::Relaxed);
        if self.draft.len - self.synced_len >= MERGE_SYNC_BYTES.get() {
            self.draft.file.sync_data().await?;
            self.synced_len = self.draft.len;
            self.merger.check_space(self.expected_bytes, self.draft.len).await?;
        }
        let paused = stop.run_until_cancelled(clock.sleep_until(due)).await;
        paused.ok_or(MergeError::GivenUp { why: "the database is shutting down" })
    }

    fn file(&self) -> &dyn File {
        self.draft.file.as_ref()
    }
}

/// Waits briefly for readers to release the replaced merged indexes `runs`, then drops them. Dropping one scans the
/// whole block cache, which should not happen on a reader's thread.
async fn retire_runs(bucket: &Bucket, runs: Vec<Arc<Run>>) {
    for _ in 0..RETIRE_CHECKS {
        if runs.iter().all(|run| Arc::strong_count(run) == 1) {
            return;
        }
        bucket.io.sleep(RETIRE_PAUSE).await;
    }
}

/// Lists the merged index files in a bucket's directory, including temporary ones. Returns an empty list on an error,
/// which at worst causes the merges to be repeated.
async fn list_run_files(bucket: &Bucket, dir: &Path) -> Vec<String> {
    let entries = bucket.io.disk().list(dir).await.unwrap_or_default();
    let is_run = |name: &String| {
        Span::parse(name.strip_suffix(TempIndexFile::SUFFIX).unwrap_or(name)).is_some()
    };
    entries.into_iter().map(|entry| entry.name).filter(is_run).collect()
}

/// Deletes the merged index files in `names` that are not in use. If a deletion fails or is undone by a crash, the next
/// cleanup repeats it.
async fn remove_unused(bucket: &Bucket, dir: &Path, names: Vec<String>) {
    let used: Vec<Span> = bucket.segment_set.read().sealed.runs().map(|run| run.span).collect();
    for name in names {
        if Span::parse(&name).is_none_or(|span| !used.contains(&span))
            && let Err(error) = bucket.io.disk().remove(&dir.join(name)).await
        {
            tracing::debug!(bucket = bucket.id, %error, "failed to remove an unused merged index");
        }
    }
}
