//! Builds missing [secondary index](crate::index::secondary) files in the background.
//!
//! Sealing a segment normally writes its file. This task builds the files of segments that were sealed by an older
//! release or at startup, replaces lost or unusable files, and merges the postings of many segments. No read or append
//! waits for this work.
//!
//! Files are built newest first, at up to 32 MiB of log per second. A search by prefix that meets a file without ranges
//! of stream ids uses it, and has it rebuilt.

use std::error::Error;
use std::time::Duration;

use sierradb_io::{DiskErrorKind, Shutdown, site};

use super::indexes::IndexManager;
use super::merge::{Merger, ThrottledOutput};
use super::retries::Retries;
use crate::base::limits::MERGE_BYTES_PER_SECOND;
use crate::bucket::open_buckets::OpenBucket;
use crate::bucket::state::Bucket;
use crate::index::file::index_file::TempIndexFile;
use crate::index::file::page::PAGE_LEN;
use crate::index::file::run::{MergeError, Span};
use crate::index::lookup::sources::SealedSegments;
use crate::index::secondary::directory::SourceHash;
use crate::index::secondary::file::{file_name, parse_file_name};
use crate::index::secondary::file_set::SecondaryFiles;
use crate::index::secondary::scan::scan;
use crate::index::secondary::write::merge;

type BoxError = Box<dyn Error + Send + Sync>;

/// Builds missing secondary index files until `stop`, visiting the buckets round-robin.
pub(super) async fn run_builds(indexes: &IndexManager, stop: &Shutdown) {
    let mut retries = Retries::default();
    while !stop.is_cancelled() {
        let (changed, now) = (indexes.changed.notified(), indexes.io.clock().now());
        let mut has_worked = false;
        for open in indexes.buckets.iter().take_while(|_| !stop.is_cancelled()) {
            let OpenBucket { bucket, dir, stop, .. } = &*open;
            let Some(files) = &bucket.segment_set.secondary else { continue };
            // A redaction cancels this token to abort an index build that covers the segment being redacted.
            let stop = &stop.child_token();
            let builder = Builder { merger: Merger { indexes, bucket, dir, stop }, files };
            has_worked |= builder.build_next(&mut retries).await;
        }
        if !has_worked {
            stop.run_until_cancelled(indexes.wait_for_change(changed, retries.next_after(now)))
                .await;
        }
    }
}

pub(super) fn record_failure(
    bucket: &Bucket,
    span: Span,
    error: &(dyn Error + 'static),
    retries: &mut Retries,
) {
    bucket.io.mark(site!("secondary.build_failed"));
    if retries.record_failure(bucket.id, span, bucket.io.clock().now()) {
        tracing::warn!(bucket = bucket.id, segments = %span, error, "failed to build a secondary index; retrying. Filters and conditions are slower until then");
    }
}

struct Builder<'a> {
    merger: Merger<'a>,
    files: &'a SecondaryFiles,
}

impl Builder<'_> {
    /// Tries to build the next missing secondary index file. Returns `false` if there was nothing to do.
    async fn build_next(&self, retries: &mut Retries) -> bool {
        let Merger { bucket, stop, .. } = self.merger;
        let (sealed, now) = (bucket.segment_set.read().sealed.clone(), bucket.io.clock().now());
        if sealed.is_empty() || bucket.is_read_only() || stop.is_cancelled() {
            return false;
        }
        let may_try = |span: &Span| retries.may_try(bucket.id, *span, now);
        let all = Span { first: 0, last: 0 };
        let (span, outcome) = if self.files.stored_spans().is_some() {
            let mut due =
                self.files.buildable_spans(sealed.last_number()).into_iter().filter(may_try);
            let Some((span, _build)) =
                due.find_map(|span| Some((span, self.files.builds.begin(span, stop)?)))
            else {
                return false;
            };
            let built = match span.count() {
                1 => self.rebuild(&sealed, span).await,
                _ => self.merge(&sealed, span).await,
            };
            (span, built)
        } else if may_try(&all) {
            (all, self.list_files(sealed.last_number()).await)
        } else {
            return false;
        };
        match outcome {
            Ok(()) => self.remove_unused(sealed.last_number()).await,
            Err(_) if stop.is_cancelled() => {}
            Err(error) => record_failure(bucket, span, error.as_ref(), retries),
        }
        true
    }

    /// Records the secondary index files that exist in the bucket directory, and deletes leftover temporary files.
    async fn list_files(&self, last_sealed: u64) -> Result<(), BoxError> {
        let Merger { bucket, dir, .. } = self.merger;
        let entries = bucket.io.disk().list(dir).await?;
        self.files
            .set_stored_spans(entries.iter().filter_map(|entry| parse_file_name(&entry.name)));
        for entry in entries {
            // Keep the temporary file of a segment that is not sealed yet, because a concurrent seal may be writing it.
            let draft = entry.name.strip_suffix(TempIndexFile::SUFFIX).and_then(parse_file_name);
            if draft.is_some_and(|span| span.count() > 1 || span.last <= last_sealed) {
                self.remove(&entry.name).await;
            }
        }
        Ok(())
    }

    async fn rebuild(&self, sealed: &SealedSegments, span: Span) -> Result<(), BoxError> {
        let Merger { bucket, stop, .. } = self.merger;
        let Some([segment]) = sealed.segments_in(span) else {
            return Err("the segment is missing".into());
        };
        let footer = segment.index.footer();
        self.merger.check_space(u64::from(footer.pages) * PAGE_LEN as u64, 0).await?;
        if let Some(outdated) = self.files.take_outdated(span.first)
            && let Some(index) = outdated.into_updated().await
        {
            bucket.io.mark(site!("secondary.updated"));
            return Ok(self.files.store(segment, &index).await?);
        }
        let pause = Duration::from_micros(footer.used_len * 1_000_000 / MERGE_BYTES_PER_SECOND);
        let due = bucket.io.clock().now() + pause;
        // Cancel only the scan, never the write: a cancelled file operation could keep running after the bucket is
        // closed.
        let index = stop
            .run_until_cancelled(scan(&segment.file.raw, footer.used_len, footer.hash_seed))
            .await;
        self.files.store(segment, &index.ok_or("the database is shutting down")??).await?;
        bucket.io.mark(site!("secondary.rebuilt"));
        stop.run_until_cancelled(bucket.io.clock().sleep_until(due)).await;
        Ok(())
    }

    async fn merge(&self, sealed: &SealedSegments, span: Span) -> Result<(), BoxError> {
        let Merger { bucket, dir, .. } = self.merger;
        let mut inputs = Vec::new();
        for part in self.files.input_spans(span) {
            match self.files.get(sealed, part).await {
                Some(file) => inputs.push(file),
                None if self.files.is_usable(part) => {
                    return Err("an input cannot be opened".into());
                }
                None => return Ok(()), // the missing input must be built first
            }
        }
        let identity =
            SourceHash::from_segments(sealed.segments_in(span).ok_or("a segment is missing")?);
        let expected_bytes = inputs.iter().map(|file| file.postings_bytes()).sum();
        self.merger.check_space(expected_bytes, 0).await?;
        let draft = TempIndexFile::create(bucket.io.disk(), dir, &file_name(span)).await?;
        let mut output =
            ThrottledOutput { merger: &self.merger, draft, expected_bytes, synced_len: 0 };
        let merged = merge(&inputs, span, identity, &mut output).await;
        if let Err(MergeError::Input { span, source }) = &merged {
            self.files.mark_failed(*span, source);
        }
        if merged.is_err() {
            self.remove(&format!("{}{}", file_name(span), TempIndexFile::SUFFIX)).await;
        }
        merged?;
        output.draft.finish(bucket.io.disk()).await?;
        self.files.set_exists(span, true);
        bucket.io.mark(site!("secondary.merged"));
        Ok(())
    }

    /// Deletes merged secondary index files that are superseded by a wider one, or whose segment range is not valid for
    /// this log.
    async fn remove_unused(&self, last_sealed: u64) {
        let stored = self.files.stored_spans().unwrap_or_default();
        for span in stored.into_iter().filter(|span| span.count() > 1) {
            let mut around = self.files.spans_covering(span.first.max(1), last_sealed);
            if around.find(|it| self.files.is_usable(*it) || *it == span) != Some(span)
                && self.remove(&file_name(span)).await
            {
                self.files.set_exists(span, false);
            }
        }
    }

    /// Deletes the file `name` in the bucket directory. Returns `true` if it no longer exists.
    async fn remove(&self, name: &str) -> bool {
        let Merger { bucket, dir, .. } = self.merger;
        match bucket.io.disk().remove(&dir.join(name)).await {
            Err(error) if error.kind != DiskErrorKind::NotFound => {
                tracing::debug!(bucket = bucket.id, %error, "failed to remove an unused secondary index");
                false
            }
            Ok(()) | Err(_) => true,
        }
    }
}
