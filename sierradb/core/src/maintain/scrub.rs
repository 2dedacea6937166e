//! The scrub: a slow background scan that finds bit rot while other replicas or backups are still intact.
//!
//! A *pass* verifies the committed frames of every segment and the pages of its index files, bucket by bucket. The
//! segments are spread evenly over the scrub interval, and reads are rate limited. Findings take the same path as those
//! of a normal read: a corrupt frame is recorded, and in a cluster fetched from another node, and a corrupt index file
//! is rebuilt. In a cluster, each intact segment is then [compared](crate::replica::ReplicaLog::scrubbed) with the
//! leader's.
//!
//! The scrub bypasses the block cache. It reads secondary indexes too, but skips runs, which only repeat the index
//! files. It saves its position after a segment, at most every 10 s, and resumes within ten minutes of startup, so a
//! pass finishes even on a server that restarts daily. A compacted file is rewritten if one copy of its head or table
//! is corrupt.
//!
//! Invariants:
//! - The scrub itself never modifies a segment or an index.
//! - It reports only the first corrupt frame of each segment.
//! - Its position is saved in the file `scrub`, so a pass continues across restarts and needs no wall clock.

use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sierradb_io::{DiskError, Io, Mono, Shutdown, site};
use tokio::sync::Notify;

use super::indexes::request_rebuild;
use crate::base::knobs::SCRUB_PIECE_BYTES;
use crate::base::limits::{
    DEFAULT_SCRUB_BYTES_PER_SECOND, DEFAULT_SCRUB_INTERVAL, MAX_SCRUB_INTERVAL,
    MAX_SMALL_FILE_BYTES, SCRUB_FIRST_PAUSE, SCRUB_SAVE_INTERVAL,
};
use crate::base::stats::ScrubStats;
use crate::base::text_file;
use crate::bucket::open_buckets::OpenBuckets;
use crate::bucket::seal::NO_DIGEST;
use crate::bucket::state::Bucket;
use crate::index::file::page::PAGE_LEN;
use crate::index::file::page_reader::IndexError;
use crate::index::lookup::sources::IndexFile;
use crate::index::lookup::{DataFile, SealedSegment};
use crate::segment::file::ActiveSegment;
use crate::segment::reader::{FrameReader, ReadFailure, ScanError, read_header_of};
use crate::segment::tolerant_read::OnUnreadable;

/// The name of the file in the data directory that stores the scrub's progress.
const SCRUB_NAME: &str = "scrub";
const FORMAT: &str = "1";

/// The background task that periodically verifies a store's segments and index files.
#[derive(Debug)]
pub(crate) struct Scrub {
    io: Io,
    dir: PathBuf,
    buckets: Arc<OpenBuckets>,
    state: Mutex<ScrubState>,
    /// Notified when the scrub interval or rate limit changes, or when an operator requests a scrub.
    changed: Notify,
}

#[derive(Debug)]
struct ScrubState {
    /// The target duration of one scrub pass over all segments. Zero disables automatic scrubbing.
    interval: Duration,
    bytes_per_second: u64,
    /// The next segment to read in this pass.
    next: Position,
    /// The last segment that this pass reads in the current bucket. It is fixed in advance, or the pass might never
    /// finish a log that grows faster than it is scrubbed.
    last_in_bucket: Option<u64>,
    request: ScrubRequest,
    passes: u64,
    read_bytes: u64,
}

/// Whether an operator has requested an immediate scrub of all segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScrubRequest {
    No,
    /// A scrub was requested, and starts when the current segment has been read.
    Wanted,
    /// The requested pass is running, without pauses between segments.
    Begun,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    bucket: u16,
    segment: u64,
}

/// A segment to scrub. It contains at least one committed frame.
struct ScrubTarget {
    bucket: Arc<Bucket>,
    file: Arc<DataFile>,
    /// The end of the committed frames.
    end_offset: u64,
    sealed: Option<Arc<SealedSegment>>,
}

impl Scrub {
    pub(crate) fn new(io: Io, dir: PathBuf, buckets: Arc<OpenBuckets>) -> Arc<Self> {
        let state = Mutex::new(ScrubState {
            interval: DEFAULT_SCRUB_INTERVAL,
            bytes_per_second: DEFAULT_SCRUB_BYTES_PER_SECOND,
            next: Position::default(),
            last_in_bucket: None,
            request: ScrubRequest::No,
            passes: 0,
            read_bytes: 0,
        });
        Arc::new(Self { io, dir, buckets, state, changed: Notify::new() })
    }

    pub(crate) fn set_pace(&self, interval: Duration, bytes_per_second: u64) {
        let mut state = self.state();
        state.interval = interval.min(MAX_SCRUB_INTERVAL);
        state.bytes_per_second = bytes_per_second.max(1);
        drop(state);
        self.changed.notify_one();
    }

    /// Requests a scrub of all segments without pauses between them. Does nothing if a requested scrub is already
    /// running.
    pub(crate) fn request_full_pass(&self) {
        let mut state = self.state();
        if state.request == ScrubRequest::No {
            state.request = ScrubRequest::Wanted;
        }
        drop(state);
        self.changed.notify_one();
    }

    pub(crate) fn stats(&self) -> ScrubStats {
        let ScrubState { next, request, passes, read_bytes, .. } = *self.state();
        let next = if request == ScrubRequest::Wanted { Position::default() } else { next };
        let (mut segments, mut segments_read) = (0, 0);
        for open in self.buckets.iter() {
            let bucket = &open.bucket;
            let last = last_segment(bucket);
            segments += last;
            segments_read +=
                next.first_segment_in(bucket.id).map_or(last, |first| last.min(first - 1));
        }
        let is_hurried = request != ScrubRequest::No;
        ScrubStats { segments, segments_read, is_hurried, passes, read_bytes }
    }

    pub(crate) async fn run(self: Arc<Self>, stop: Shutdown) {
        let mut noted_at = self.io.clock().now();
        // Keep the first pause short, or a process that restarts often would never scrub anything.
        let first_pause = self.wait_until_due(noted_at, SCRUB_FIRST_PAUSE);
        if stop.run_until_cancelled(first_pause).await.is_none() {
            return;
        }
        self.load_position().await;
        loop {
            let begun = self.io.clock().now();
            if stop.run_until_cancelled(self.scrub_next()).await.is_none() {
                return;
            }
            let now = self.io.clock().now();
            if now.since(noted_at) >= SCRUB_SAVE_INTERVAL {
                self.save_position().await;
                noted_at = now;
            }
            let due = self.wait_until_due(begun, MAX_SCRUB_INTERVAL);
            if stop.run_until_cancelled(due).await.is_none() {
                return;
            }
        }
    }

    /// Waits until the next segment is due. The delay after `begun` is the scrub interval divided by the number of
    /// segments, but at most `longest`.
    async fn wait_until_due(&self, begun: Mono, longest: Duration) {
        loop {
            let ScrubState { interval, request, .. } = *self.state();
            if request != ScrubRequest::No {
                return;
            }
            let segments = u32::try_from(self.stats().segments.max(1)).unwrap_or(u32::MAX);
            let (until, now) = (begun + (interval / segments).min(longest), self.io.clock().now());
            if !interval.is_zero() && now >= until {
                return;
            }
            let wake = until.min(now + SCRUB_FIRST_PAUSE); // more segments may have come by then
            tokio::select! {
                biased; // both branches repeat the loop
                () = self.changed.notified() => {}
                () = self.io.clock().sleep_until(wake), if !interval.is_zero() => {}
            }
        }
    }

    /// Scrubs the next segment. After the last segment, records the pass as finished and resets the position.
    async fn scrub_next(&self) {
        let mut next = {
            let mut state = self.state();
            if state.request == ScrubRequest::Wanted {
                (state.request, state.next) = (ScrubRequest::Begun, Position::default());
                state.last_in_bucket = None;
            }
            state.next
        };
        if let Some(target) = self.next_target(next) {
            if let Err(error) = self.verify_segment(&target).await {
                tracing::warn!(%error, "failed to scrub a segment; retrying. No events are affected, but raise the limit on open files");
                return;
            }
            next = self.position_after(&target);
        }
        let is_over = self.next_target(next).is_none();
        let mut state = self.state();
        state.next = if is_over { Position::default() } else { next };
        if is_over {
            (state.passes, state.last_in_bucket) = (state.passes + 1, None);
            state.request =
                if state.request == ScrubRequest::Begun { ScrubRequest::No } else { state.request };
            drop(state);
            tracing::info!("scrub pass finished");
        }
    }

    fn position_after(&self, ScrubTarget { bucket, file, .. }: &ScrubTarget) -> Position {
        let newest = last_segment(bucket);
        let mut state = self.state();
        if file.number < *state.last_in_bucket.get_or_insert(newest) {
            return Position { bucket: bucket.id, segment: file.number + 1 };
        }
        state.last_in_bucket = None;
        Position { bucket: bucket.id + 1, segment: 1 }
    }

    /// Returns the first segment at or after `next`.
    fn next_target(&self, next: Position) -> Option<ScrubTarget> {
        self.buckets.iter().find_map(|open| {
            let bucket = Arc::clone(&open.bucket);
            let first = next.first_segment_in(bucket.id)?;
            let segments = open.bucket.segment_set.read();
            let older = segments.sealed.partition_point(|it| it.file.number < first);
            if let Some(sealed) = segments.sealed.get(older) {
                let (file, end_offset) = (sealed.file.clone(), sealed.index.footer().used_len);
                let sealed = Some(sealed.clone());
                return Some(ScrubTarget { bucket, file, end_offset, sealed });
            }
            let live =
                segments.live.iter().find(|it| it.file.number >= first && it.end.is_some())?;
            let file = live.file.clone();
            Some(ScrubTarget { bucket, file, end_offset: live.used_len, sealed: None })
        })
    }

    /// Verifies a segment and its indexes, and reports their corruption. Fails for lack of file descriptors.
    async fn verify_segment(&self, target: &ScrubTarget) -> Result<(), DiskError> {
        let ScrubTarget { bucket, file, sealed, .. } = target;
        if let Err(Finding { offset, cause, shortage }) = self.verify_frames(target).await {
            shortage.map_or(Ok(()), Err)?;
            self.io.mark(site!("scrub.damage_found"));
            bucket.segment_set.corruptions.requeue_repair(file.number, offset);
            bucket.segment_set.record_corruption(file.number, offset, &cause);
        } else if sealed.as_ref().is_some_and(|it| it.index.footer().segment_digest == NO_DIGEST) {
            // The segment was sealed with corruption that has since been repaired, but a shutdown prevented the index
            // rebuild.
            bucket.rebuild_index(file.number).await;
        }
        if let Some(sealed) = sealed
            && let Err(error) = self
                .verify_pages(sealed.index.footer().pages, |it| sealed.index.check_page(it))
                .await
        {
            error.fd_limit_error().cloned().map_or(Ok(()), Err)?;
            request_rebuild(bucket, &IndexFile::Segment(Arc::clone(sealed)), &error);
        }
        if let Some(compacted) = file.view.compacted()
            && compacted.has_intact_copies().await == Ok(false)
        {
            tracing::warn!(
                bucket = bucket.id,
                segment = file.number,
                "one copy of the head or block table of a compacted segment is corrupt; rewriting the file. No events are affected, but this disk may be failing"
            );
            file.lacks_copy.store(true, Ordering::Release);
        }
        if sealed.is_some() {
            self.verify_secondary(bucket, file.number).await;
        }
        Ok(())
    }

    /// Verifies the secondary index file of segment `number`, and each merged secondary index whose range ends at that
    /// segment.
    async fn verify_secondary(&self, bucket: &Bucket, number: u64) {
        let Some(files) = &bucket.segment_set.secondary else { return };
        let sealed = bucket.segment_set.read().sealed.clone();
        for span in files.spans_covering(number, number).filter(|span| files.is_usable(*span)) {
            if let Some(file) = files.get(&sealed, span).await
                && let Err(error) =
                    self.verify_pages(file.page_count(), |it| file.check_page(it)).await
            {
                files.mark_failed(span, &error);
            }
        }
    }

    async fn verify_pages<F>(&self, pages: u32, check: impl Fn(u32) -> F) -> Result<(), IndexError>
    where
        F: Future<Output = Result<(), IndexError>>,
    {
        let mut unpaid = 0;
        for page in 0..pages {
            check(page).await?;
            unpaid += PAGE_LEN as u64;
            if unpaid >= SCRUB_PIECE_BYTES.get() {
                self.throttle(std::mem::take(&mut unpaid)).await;
            }
        }
        self.throttle(unpaid).await;
        Ok(())
    }

    /// Verifies frames up to the first corrupt one. Only a repair or `verify` looks for intact frames after it.
    async fn verify_frames(&self, target: &ScrubTarget) -> Result<(), Finding> {
        let file = &target.file.raw;
        let header = read_header_of(file.as_ref(), target.file.number)
            .await
            .map_err(|it| Finding::from_read_error(0, &it))?;
        let reader = FrameReader::open(Arc::clone(file), ActiveSegment::new(header)).await;
        let mut reader = reader
            .map_err(|it| Finding::from_read_error(0, &it))?
            .on_unreadable(OnUnreadable::Corrupt);
        let mut paid = 0;
        loop {
            let offset = reader.segment().end().end_offset;
            let is_at_end = offset >= target.end_offset;
            if is_at_end || offset - paid >= SCRUB_PIECE_BYTES.get() {
                self.throttle(offset - std::mem::replace(&mut paid, offset)).await;
            }
            if is_at_end {
                let last_index = reader.segment().end().next_index - 1;
                target.bucket.scrubbed.add(header.first_index..=last_index);
                return Ok(());
            }
            match reader.next().await {
                Ok(Some(_)) => {}
                Ok(None) => return Err(Finding::at(offset, "unexpected end of file")),
                Err(ScanError::Bad(bad)) => return Err(Finding::at(offset, bad.message())),
                Err(ScanError::Disk(error)) => {
                    return Err(Finding::from_read_error(offset, &error));
                }
            }
        }
    }

    /// Counts `bytes` as read, and sleeps long enough to stay within the rate limit.
    async fn throttle(&self, bytes: u64) {
        let bytes_per_second = {
            let mut state = self.state();
            state.read_bytes += bytes;
            state.bytes_per_second
        };
        let micros = bytes.saturating_mul(1_000_000) / bytes_per_second;
        self.io.sleep(Duration::from_micros(micros)).await;
    }

    /// Restores the saved position. If it is missing or unreadable, a new pass starts.
    async fn load_position(&self) {
        let bytes = text_file::read(&self.io, &self.dir, SCRUB_NAME, MAX_SMALL_FILE_BYTES).await;
        let noted = bytes.ok().flatten().and_then(|bytes| Position::decode(&bytes));
        self.state().next = noted.unwrap_or_default();
    }

    async fn save_position(&self) {
        let Position { bucket, segment } = self.state().next;
        let text = format!("format = {FORMAT}\nbucket = {bucket}\nsegment = {segment}\n");
        let stored = self.io.replace_file(&self.dir, SCRUB_NAME, text_file::encode(&text)).await;
        if let Err(error) = stored {
            tracing::warn!(%error, "failed to save scrub progress; after a restart the scrub may repeat some segments");
        }
    }

    fn state(&self) -> MutexGuard<'_, ScrubState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Position {
    /// Returns the first segment of `bucket` at or after this position, or `None` if the position is past that bucket.
    fn first_segment_in(self, bucket: u16) -> Option<u64> {
        let first = if bucket == self.bucket { self.segment.max(1) } else { 1 };
        (bucket >= self.bucket).then_some(first)
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let fields =
            text_file::decode(bytes).ok().filter(|it| it.get("format") == Some(&FORMAT))?;
        let (bucket, segment) = (fields.get("bucket")?, fields.get("segment")?);
        Some(Self { bucket: bucket.parse().ok()?, segment: segment.parse().ok()? })
    }
}

/// The offset and the cause of corruption in a segment.
struct Finding {
    offset: u64,
    cause: String,
    /// Set if the segment could not be opened for lack of file descriptors, so it may be intact.
    shortage: Option<DiskError>,
}

impl Finding {
    fn at(offset: u64, cause: impl ToString) -> Self {
        Self { offset, cause: cause.to_string(), shortage: None }
    }

    fn from_read_error(offset: u64, error: &dyn ReadFailure) -> Self {
        Self { shortage: error.fd_limit_error().cloned(), ..Self::at(offset, error) }
    }
}

/// Returns the number of the newest segment with committed frames, which is also the count of such segments.
fn last_segment(bucket: &Bucket) -> u64 {
    let segments = bucket.segment_set.read();
    let live = segments.live.iter().rev().find(|it| it.end.is_some());
    live.map_or(segments.last_sealed(), |live| live.file.number)
}
