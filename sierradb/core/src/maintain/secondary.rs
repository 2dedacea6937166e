//! Builds missing [secondary index](crate::index::secondary) files in the background.
//!
//! Sealing a segment normally writes its file. This task builds the files of segments that were sealed by an older
//! release or at startup, replaces lost or unusable files, and merges the postings of many segments. No read or append
//! waits for this work.

use std::error::Error;
use std::time::Duration;

use sierradb_io::{DiskErrorKind, Shutdown, site};

use super::indexes::Indexes;
use super::merge::{Merger, Paced};
use super::retries::Retries;
use crate::base::limits::MERGE_BYTES_PER_SECOND;
use crate::bucket::open_buckets::OpenBucket;
use crate::bucket::running::Bucket;
use crate::index::file::index_file::Draft;
use crate::index::file::page::PAGE_LEN;
use crate::index::file::run::{MergeError, Span};
use crate::index::lookup::sources::Sealed;
use crate::index::secondary::directory::Identity;
use crate::index::secondary::file::{file_name, span_of};
use crate::index::secondary::files::SecondaryFiles;
use crate::index::secondary::scan::scan;
use crate::index::secondary::write::merge;

type Failure = Box<dyn Error + Send + Sync>;

/// Builds missing secondary index files until `stop`, visiting the buckets round-robin.
pub(super) async fn keep_files(indexes: &Indexes, stop: &Shutdown) {
    let mut retries = Retries::default();
    while !stop.is_cancelled() {
        let (changed, now) = (indexes.changed.notified(), indexes.io.clock().now());
        let mut has_worked = false;
        for open in indexes.buckets.each().take_while(|_| !stop.is_cancelled()) {
            let OpenBucket { bucket, dir, stop, .. } = &*open;
            let Some(files) = &bucket.segment_set.secondary else { continue };
            // A redaction cancels this token to abort an index build that covers the segment being redacted.
            let stop = &stop.child_token();
            let builder = Builder { merger: Merger { indexes, bucket, dir, stop }, files };
            has_worked |= builder.build_next(&mut retries).await;
        }
        if !has_worked {
            stop.run_until_cancelled(indexes.wait(changed, retries.next_after(now))).await;
        }
    }
}

pub(super) fn note_failure(
    bucket: &Bucket,
    span: Span,
    error: &(dyn Error + 'static),
    retries: &mut Retries,
) {
    bucket.io.mark(site!("secondary.build_failed"));
    if retries.failed(bucket.id, span, bucket.io.clock().now()) {
        tracing::warn!(bucket = bucket.id, segments = %span, error, "failed to build a secondary index; retrying. Filters and conditions are slower until then");
    }
}

/// Builds the secondary index files of one bucket.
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
        let (span, outcome) = if self.files.stored().is_some() {
            let mut due = self.files.due(sealed.last_number()).into_iter().filter(may_try);
            let Some((span, _build)) =
                due.find_map(|span| Some((span, self.files.builds.begin(span, stop)?)))
            else {
                return false;
            };
            (
                span,
                if span.count() == 1 {
                    self.rebuild(&sealed, span).await
                } else {
                    self.merge(&sealed, span).await
                },
            )
        } else if may_try(&all) {
            (all, self.list(sealed.last_number()).await)
        } else {
            return false;
        };
        match outcome {
            Ok(()) => self.remove_unused(sealed.last_number()).await,
            Err(_) if stop.is_cancelled() => {}
            Err(error) => note_failure(bucket, span, error.as_ref(), retries),
        }
        true
    }

    /// Records the secondary index files that exist in the bucket directory, and deletes leftover temporary files.
    async fn list(&self, last_sealed: u64) -> Result<(), Failure> {
        let Merger { bucket, dir, .. } = self.merger;
        let entries = bucket.io.disk().list(dir).await?;
        self.files.set_listed(entries.iter().filter_map(|entry| span_of(&entry.name)));
        for entry in entries {
            // Keep the temporary file of a segment that is not sealed yet, because a concurrent seal may be writing it.
            let draft = entry.name.strip_suffix(Draft::SUFFIX).and_then(span_of);
            if draft.is_some_and(|span| span.count() > 1 || span.last <= last_sealed) {
                self.remove(&entry.name).await;
            }
        }
        Ok(())
    }

    async fn rebuild(&self, sealed: &Sealed, span: Span) -> Result<(), Failure> {
        let Merger { bucket, stop, .. } = self.merger;
        let Some([segment]) = sealed.segments_of(span) else {
            return Err("the segment is missing".into());
        };
        let footer = segment.index.footer();
        self.merger.check_space(u64::from(footer.pages) * PAGE_LEN as u64, 0).await?;
        if let Some(outdated) = self.files.take_outdated(span.first)
            && let Some(index) = outdated.update().await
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

    async fn merge(&self, sealed: &Sealed, span: Span) -> Result<(), Failure> {
        let Merger { bucket, dir, .. } = self.merger;
        let mut inputs = Vec::new();
        for part in self.files.parts_of(span) {
            match self.files.get(sealed, part).await {
                Some(file) => inputs.push(file),
                None if self.files.has(part) => return Err("an input cannot be opened".into()),
                None => return Ok(()), // the missing input must be built first
            }
        }
        let identity = Identity::of(sealed.segments_of(span).ok_or("a segment is missing")?);
        let expected_bytes = inputs.iter().map(|file| file.postings_bytes()).sum();
        self.merger.check_space(expected_bytes, 0).await?;
        let draft = Draft::create(bucket.io.disk(), dir, &file_name(span)).await?;
        let mut output = Paced { merger: &self.merger, draft, expected_bytes, synced_len: 0 };
        let merged = merge(&inputs, span, identity, &mut output).await;
        if let Err(MergeError::Input { span, source }) = &merged {
            self.files.failed(*span, source);
        }
        if merged.is_err() {
            self.remove(&format!("{}{}", file_name(span), Draft::SUFFIX)).await;
        }
        merged?;
        output.draft.finish(bucket.io.disk()).await?;
        self.files.changed(span, true);
        bucket.io.mark(site!("secondary.merged"));
        Ok(())
    }

    /// Deletes merged secondary index files that are superseded by a wider one, or whose segment range is not valid for
    /// this log.
    async fn remove_unused(&self, last_sealed: u64) {
        for span in
            self.files.stored().unwrap_or_default().into_iter().filter(|span| span.count() > 1)
        {
            let mut around = self.files.spans_around(span.first.max(1), last_sealed);
            if around.find(|it| self.files.has(*it) || *it == span) != Some(span)
                && self.remove(&file_name(span)).await
            {
                self.files.changed(span, false);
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
