//! Makes the [runs](crate::index::run) that are due, one at a time, and removes files of runs that nobody asks.
//!
//! A run is written, synced and renamed, then takes the place of its inputs in one step; only then smaller runs are
//! removed. Which runs are due follows from the numbers of segments, so nothing else is stored: after a crash the widest
//! ones count that fit their segments.

use std::cmp::Reverse;
use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use sierradb_io::{File, Shutdown, site};

use super::indexes::{Indexes, report};
use super::retries::Retries;
use crate::bucket::running::Bucket;
use crate::index::index_file::Draft;
use crate::index::page::{Keys, PAGE_LEN};
use crate::index::run::{MergeError, Output, Run, Span, merge};
use crate::index::sources::{Index, Sealed, Source};
use crate::limits::{MERGE_BYTES_PER_SECOND, MERGE_SYNC_BYTES};

/// Takes over the runs in the folder of a bucket.
pub(super) async fn adopt_runs(indexes: &Indexes, bucket: &Bucket, dir: &Path) {
    let names = run_files(bucket, dir).await;
    let mut spans: Vec<Span> = names.iter().filter_map(|name| Span::parse(name)).collect();
    spans.sort_by_key(|span| Reverse(span.count()));
    for span in spans {
        let sealed = bucket.segment_set.read().sealed.clone();
        let Some(segments) = sealed.sources_of(span).and(sealed.segments_of(span)) else {
            continue;
        };
        match Run::open(bucket.io.disk(), dir, span, segments, indexes.cache.clone()).await {
            Ok(run) => {
                bucket.io.mark(site!("index.run_adopted"));
                let source = Source::new(Index::Run(Arc::new(run)));
                bucket.segment_set.change_sealed(|sealed| sealed.add(source));
            }
            Err(error) => {
                bucket.io.mark(site!("index.run_refused"));
                let error = &error as &dyn Error;
                tracing::info!(bucket = bucket.id, segments = %span, error, "merging an index again");
            }
        }
    }
    remove_unused(bucket, dir, names).await;
}

/// Merges until `stop`; buckets take turns.
pub(super) async fn keep_merging(indexes: &Indexes, stop: &Shutdown) {
    let mut retries = Retries::default();
    while !stop.is_cancelled() {
        let (changed, now) = (indexes.changed.notified(), indexes.io.clock().now());
        for (bucket, dir) in indexes.buckets.iter().take_while(|_| !stop.is_cancelled()) {
            let merger = Merger { indexes, bucket, dir, stop };
            if merger.drop_failed(&mut retries) || merger.merge_next(&mut retries).await {
                indexes.changed.notify_waiters(); // for filters, and for the next round here
                remove_unused(bucket, dir, run_files(bucket, dir).await).await;
            }
        }
        stop.run_until_cancelled(indexes.wait(changed, retries.next_after(now))).await;
    }
}

/// The turn of one bucket.
struct Merger<'a> {
    indexes: &'a Indexes,
    bucket: &'a Bucket,
    dir: &'a Path,
    stop: &'a Shutdown,
}

impl Merger<'_> {
    /// Takes a run that has failed out of the sources; returns whether there was one.
    fn drop_failed(&self, retries: &mut Retries) -> bool {
        let Bucket { id, io, segment_set, .. } = self.bucket;
        let failed = segment_set.read().sealed.runs().find(|it| it.has_failed()).map(|it| it.span);
        let Some(span) = failed else { return false };
        io.mark(site!("index.run_dropped"));
        segment_set.change_sealed(|sealed| sealed.drop_run(span));
        retries.failed(*id, span, io.clock().now()); // a disk may spoil each new one
        true
    }

    /// Tries to make a run; returns whether one was due.
    async fn merge_next(&self, retries: &mut Retries) -> bool {
        let Bucket { id, io, segment_set, .. } = self.bucket;
        let (sealed, now) = (segment_set.read().sealed.clone(), io.clock().now());
        let due =
            sealed.due_runs(self.indexes.run_inputs).find(|it| retries.may_try(*id, *it, now));
        let Some(span) = due.filter(|_| !self.bucket.is_read_only()) else { return false };
        let Err(error) = self.make(&sealed, span).await else {
            io.mark(site!("index.merged"));
            tracing::debug!(bucket = id, segments = %span, "indexes merged");
            return true;
        };
        io.mark(site!("index.merge_failed"));
        if let MergeError::Input { span, source } = &error
            && let Some([input]) = sealed.sources_of(*span)
        {
            report(self.bucket, &input.index, source);
        }
        if retries.failed(*id, span, io.clock().now()) && !self.stop.is_cancelled() {
            let error = &error as &dyn Error;
            tracing::warn!(bucket = id, segments = %span, error, "indexes not merged; trying again");
        }
        true
    }

    async fn make(&self, sealed: &Sealed, span: Span) -> Result<(), MergeError> {
        let io = &self.bucket.io;
        let segments = sealed.segments_of(span).unwrap_or_default();
        // A run has two more bytes per entry than its segments' files, and none of their postings.
        let pages: u64 = segments.iter().map(|it| u64::from(it.index.footer().pages)).sum();
        let expected_bytes = pages * PAGE_LEN as u64 * 9 / 8;
        self.check_space(expected_bytes).await?;
        let draft = Draft::create(io.disk(), self.dir, &span.file_name()).await?;
        let mut output = Paced { merger: self, draft, expected_bytes, synced_len: 0 };
        merge(io, sealed, span, &mut output).await?;
        io.mark(site!("index.run_written"));
        output.draft.finish(io.disk()).await?;
        let run =
            Run::open(io.disk(), self.dir, span, segments, self.indexes.cache.clone()).await?;
        let mut source = Source::new(Index::Run(Arc::new(run)));
        let inputs = sealed.sources_of(span).unwrap_or_default();
        for keys in Keys::ALL {
            // Look-ups are not left without a filter that they had.
            if inputs.iter().all(|input| input.has_filter(keys)) {
                source.set_filter(keys, Some(source.index.read_filter(keys).await?));
            }
        }
        let is_added = self.bucket.segment_set.change_sealed(|sealed| sealed.add(source));
        is_added.then_some(()).ok_or(MergeError::GivenUp { why: "an input was built again" })
    }

    /// A merge that has `bytes` to write leaves as much again to appends.
    async fn check_space(&self, bytes: u64) -> Result<(), MergeError> {
        let free = self.bucket.io.disk().space(self.dir).await?.free_bytes;
        let has_room = free.saturating_sub(self.indexes.min_free_bytes) / 2 >= bytes;
        has_room.then_some(()).ok_or(MergeError::GivenUp { why: "the disk has too little space" })
    }
}

/// Writes a run without getting in the way of logs.
struct Paced<'a> {
    merger: &'a Merger<'a>,
    draft: Draft,
    expected_bytes: u64,
    synced_len: u64,
}

impl Output for Paced<'_> {
    async fn put(&mut self, pages: Bytes) -> Result<(), MergeError> {
        let (Merger { indexes, stop, .. }, len) = (self.merger, pages.len() as u64);
        let clock = indexes.io.clock();
        let due = clock.now() + Duration::from_micros(len * 1_000_000 / MERGE_BYTES_PER_SECOND);
        self.draft.append(pages).await?;
        indexes.merged_bytes.fetch_add(len, Ordering::Relaxed);
        if self.draft.len - self.synced_len >= MERGE_SYNC_BYTES {
            self.draft.file.sync_data().await?;
            self.synced_len = self.draft.len;
            self.merger.check_space(self.expected_bytes.saturating_sub(self.draft.len)).await?;
        }
        let paused = stop.run_until_cancelled(clock.sleep_until(due)).await;
        paused.ok_or(MergeError::GivenUp { why: "the store closes" })
    }

    fn file(&self) -> &dyn File {
        self.draft.file.as_ref()
    }
}

/// Names of runs in the folder of a bucket, also of half-written ones. What cannot be listed is merged again.
async fn run_files(bucket: &Bucket, dir: &Path) -> Vec<String> {
    let entries = bucket.io.disk().list(dir).await.unwrap_or_default();
    let is_run =
        |name: &String| Span::parse(name.strip_suffix(Draft::SUFFIX).unwrap_or(name)).is_some();
    entries.into_iter().map(|entry| entry.name).filter(is_run).collect()
}

/// Removes those of these files that are no source. One that stays, or is back after a crash, goes the next time.
async fn remove_unused(bucket: &Bucket, dir: &Path, names: Vec<String>) {
    let used: Vec<Span> = bucket.segment_set.read().sealed.runs().map(|run| run.span).collect();
    for name in names {
        if Span::parse(&name).is_none_or(|span| !used.contains(&span))
            && let Err(error) = bucket.io.disk().remove(&dir.join(name)).await
        {
            tracing::debug!(bucket = bucket.id, %error, "merged index left");
        }
    }
}
