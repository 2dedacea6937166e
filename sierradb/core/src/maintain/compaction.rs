//! The task that compacts sealed segments, one at a time, once that frees a quarter of their size. For a segment that
//! has reached the age for compression, the gain from compressing its other events counts too.
//!
//! The gain is [estimated](super::compaction_gain) from a sample, so the decision needs no stored state and survives
//! restarts. Each replica decides for itself. The task pauses to leave the processor and the disk to clients, but less so as
//! its backlog grows. When the disk is nearly full, it does not pause or wait, and settles for a smaller gain.
//!
//! A segment waits while a fifth of its remaining events are in their grace period, and up to three minutes if fewer
//! are, so that it is not rewritten while a rule still trims it. The pauses are 15 times as long as the work, divided
//! by the number of workers. Each further segment of a bucket that is waiting cuts them to a quarter.
//!
//! # Invariants
//! - Only the content of erased and of finally trimmed events is dropped.
//! - A compaction gives way to a redaction or a repair of its segment, and begins again later.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use sierradb_io::{Io, Mono, Shutdown, site};
use tokio::sync::Notify;

use super::compaction_gain::{compression_percent, gain_percent};
use super::retries::Retries;
use crate::base::features::{Feature, Features};
use crate::base::feed::Feed;
use crate::base::knobs::COMPACTION_STEP_BYTES;
use crate::base::limits::{
    COMPACTION_PAUSE_FACTOR, COMPACTION_PAUSE_MAX, COMPACTION_SHARE_PERCENT,
    COMPACTION_SHARE_PERCENT_WHEN_FULL, COMPACTION_WAIT_MS, COMPACTION_WAIT_PERCENT,
    REMOVAL_CHECK_INTERVAL,
};
use crate::bucket::open_buckets::{OpenBucket, OpenBuckets};
use crate::bucket::state::Bucket;
use crate::index::file::run::Span;
use crate::index::lookup::SealedSegment;
use crate::index::removed::RemovedEvents;
use crate::segment::compacted::{CompactError, Compactor, remove_temp_file};
use crate::segment::event_codec::EventFlags;
use crate::segment::reader::{ReadHeaderError, ScanError};

type BoxError = Box<dyn Error + Send + Sync>;

/// Runs the compaction loop until `stop`. Stays idle until erasure, trimming or compression is first enabled.
/// `sealed` wakes the loop when a segment is sealed.
pub(crate) async fn run_compaction(
    io: Io,
    feed: Arc<Feed>,
    buckets: Arc<OpenBuckets>,
    sealed: Arc<Notify>,
    compress_after_ns: Arc<AtomicU64>,
    stop: Shutdown,
) {
    let has_work = |it: Features| it.allow_removals() || it.contains(Feature::Compression);
    stop.run_until_cancelled(feed.wait_for_features(has_work)).await;
    let mut surveys: BTreeMap<u16, CompactionState> = BTreeMap::new();
    while !stop.is_cancelled() {
        let (next_sealed, mut has_worked) = (sealed.notified(), false);
        let now_ns = io.clock().wall().0.saturating_mul(1_000_000);
        let old_until_ns = now_ns
            .checked_sub(compress_after_ns.load(Ordering::Relaxed))
            .filter(|_| feed.features().contains(Feature::Compression));
        for open in buckets.iter().filter(|open| !open.bucket.is_read_only()) {
            let survey = surveys.entry(open.bucket.id).or_default();
            if !survey.bucket.ptr_eq(&Arc::downgrade(&open.bucket)) {
                let bucket = Arc::downgrade(&open.bucket);
                *survey = CompactionState { bucket, ..CompactionState::default() };
            }
            has_worked |= survey.compact_next(&open, old_until_ns).await;
        }
        if !has_worked {
            stop.run_until_cancelled(io.timeout(REMOVAL_CHECK_INTERVAL, next_sealed)).await;
        }
    }
}

/// The compaction task's state for one bucket: its gain estimates and its progress through the sealed segments.
#[derive(Default)]
struct CompactionState {
    bucket: Weak<Bucket>,
    /// The latest estimate of the compaction gain, by segment number.
    examined: BTreeMap<u64, GainEstimate>,
    /// For each segment that has changed since it was examined, the time when the change was first seen.
    changed_at: BTreeMap<u64, Mono>,
    /// The index, in the list of sealed segments, of the next segment to examine.
    next: usize,
    /// Whether the current pass over the bucket's segments has estimated or compacted any segment.
    has_worked: bool,
    retries: Retries,
}

/// The estimated space saving from compacting a segment. The estimate is valid until the file is rewritten
/// (`generation`), more of its events are permanently trimmed (`final_count`), or it reaches the age for compression.
#[derive(Clone, Copy)]
struct GainEstimate {
    final_count: u64,
    generation: u64,
    is_old: bool,
    gain_percent: u64,
    /// The free disk space at the last compaction attempt, if that attempt failed for lack of space.
    too_little_bytes: Option<u64>,
}

enum CompactOutcome {
    Done,
    Preempted,
    NoRoom,
}

impl CompactionState {
    /// Examines the next segment that has changed, and compacts it if that frees enough space. Returns whether more
    /// segments may need compaction.
    async fn compact_next(&mut self, open: &OpenBucket, old_until_ns: Option<u64>) -> bool {
        let bucket = &open.bucket;
        let sealed = bucket.segment_set.read().sealed.clone();
        let removed = &bucket.removals.removed_with_preview();
        let jobs =
            || sealed.iter().map(|segment| CompactionJob { open, segment, removed, old_until_ns });
        for job in jobs().skip(self.next).take_while(|_| !open.stop.is_cancelled()) {
            self.next += 1;
            let (number, span) = (job.segment.file.number, Span::single(job.segment.file.number));
            if self.valid_estimate(&job).is_some_and(|it| !job.is_due(it)) {
                continue;
            }
            let now = bucket.io.clock().now();
            let waited = now.since(*self.changed_at.entry(number).or_insert(now));
            if job.should_postpone(waited) || !self.retries.may_try(bucket.id, span, now) {
                continue;
            }
            let backlog = || jobs().filter(CompactionJob::is_mostly_trimmed).count();
            if let Err(error) = self.run_job(&job, backlog).await {
                bucket.io.mark(site!("compaction.failed"));
                if self.retries.record_failure(bucket.id, span, bucket.io.clock().now()) {
                    tracing::warn!(bucket = bucket.id, segment = number, %error, "failed to compact a segment; retrying. No events are affected");
                }
            }
            self.has_worked = true;
            return true;
        }
        // Start a new pass, because segments visited earlier may need compaction by now.
        self.next = 0;
        std::mem::take(&mut self.has_worked)
    }

    fn valid_estimate(&self, job: &CompactionJob<'_>) -> Option<GainEstimate> {
        let state = (job.final_trim_count(), job.segment.file.view.generation(), job.is_old());
        let examined = self.examined.get(&job.segment.file.number).copied();
        examined.filter(|it| (it.final_count, it.generation, it.is_old) == state)
    }

    async fn run_job(
        &mut self,
        job: &CompactionJob<'_>,
        backlog: impl Fn() -> usize,
    ) -> Result<(), BoxError> {
        let (OpenBucket { bucket, dir, stop, .. }, file) = (job.open, &job.segment.file);
        let (final_count, generation) = (job.final_trim_count(), file.view.generation());
        let (is_old, estimate) = (job.is_old(), job.gain_percent());
        let Some(gain_percent) = stop.run_until_cancelled(estimate).await.transpose()? else {
            return Ok(());
        };
        let mut examined =
            GainEstimate { final_count, generation, is_old, gain_percent, too_little_bytes: None };
        if job.is_due(examined) {
            let _turn = file.lock_for_rewrite().await;
            let outcome = job.compact(backlog()).await;
            remove_temp_file(&bucket.io, dir, file.number).await?;
            let free_bytes = bucket.reserve.measure_free(&bucket.io).await?;
            bucket.reserve.changed.notify_waiters();
            match outcome? {
                CompactOutcome::Done => {
                    (examined.generation, examined.gain_percent) = (file.view.generation(), 0);
                }
                CompactOutcome::Preempted => {
                    bucket.io.mark(site!("compaction.gave_way"));
                    return Ok(());
                }
                CompactOutcome::NoRoom => {
                    bucket.io.mark(site!("compaction.no_room"));
                    let before = self.examined.get(&file.number);
                    if before.is_none_or(|it| it.too_little_bytes.is_none()) {
                        tracing::warn!(
                            bucket = bucket.id,
                            segment = file.number,
                            free_bytes,
                            "failed to compact a segment for lack of disk space; it is retried when more is free. If no other segment can be compacted, enlarge the disk"
                        );
                    }
                    examined.too_little_bytes = Some(free_bytes);
                }
            }
        }
        self.examined.insert(file.number, examined);
        self.changed_at.remove(&file.number);
        Ok(())
    }
}

struct CompactionJob<'a> {
    open: &'a OpenBucket,
    segment: &'a SealedSegment,
    removed: &'a BTreeMap<u16, Arc<RemovedEvents>>,
    /// Segments without a later append are compressed. `None` if compression is off.
    old_until_ns: Option<u64>,
}

impl CompactionJob<'_> {
    fn sequences(&self, partition: u16) -> Range<u64> {
        self.segment.index.partition(partition).map_or(0..0, |entry| entry.sequences())
    }

    fn is_old(&self) -> bool {
        Some(self.segment.index.footer().max_append_ns) <= self.old_until_ns
    }

    async fn gain_percent(&self) -> Result<u64, BoxError> {
        let (bucket, mut percent) = (&self.open.bucket, 0);
        if bucket.feed.features().allow_removals() {
            percent = gain_percent(bucket, self.segment, self.removed).await?;
        }
        if self.is_old() && self.segment.file.view.compacted().is_none() {
            bucket.io.mark(site!("compaction.old_segment"));
            percent = percent.max(compression_percent(self.segment).await?);
        }
        Ok(percent)
    }

    fn final_trim_count(&self) -> u64 {
        let partitions = self.removed.iter();
        partitions.map(|(partition, it)| it.count_final_trims(self.sequences(*partition))).sum()
    }

    /// Returns the number of the segment's events, counting only partitions that have erased or trimmed events.
    fn event_count(&self) -> u64 {
        self.removed.keys().map(|it| self.sequences(*it)).map(|it| it.end - it.start).sum()
    }

    /// Whether the segment is uncompacted and over half of `event_count` is permanently trimmed. Such segments form the
    /// compaction backlog.
    fn is_mostly_trimmed(&self) -> bool {
        self.segment.file.view.compacted().is_none()
            && 2 * self.final_trim_count() > self.event_count()
    }

    fn is_due(&self, examined: GainEstimate) -> bool {
        let Bucket { io, reserve, .. } = &*self.open.bucket;
        let mut percent = io.knob(site!("compaction.share_percent"), COMPACTION_SHARE_PERCENT, 1);
        if reserve.is_reached() {
            percent = percent.min(COMPACTION_SHARE_PERCENT_WHEN_FULL);
        }
        let is_wanted = examined.gain_percent >= percent
            || self.segment.file.lacks_copy.load(Ordering::Acquire);
        // After running out of disk space, retry only once free space has grown by an eighth. This bounds the work
        // wasted on failed attempts.
        is_wanted && examined.too_little_bytes.is_none_or(|it| reserve.free_bytes() > it + it / 8)
    }

    /// Whether to postpone the compaction because many of the segment's trimmed events are still in their grace period,
    /// and would soon require another compaction. A file that has only one intact copy of its head or block table never
    /// waits, because further corruption would lose the whole segment.
    fn should_postpone(&self, waited: Duration) -> bool {
        let Bucket { io, reserve, .. } = &*self.open.bucket;
        let undoable_of = |(partition, it): (&u16, &Arc<RemovedEvents>)| {
            it.undoable.range_cardinality(self.sequences(*partition))
        };
        let undoable: u64 = self.removed.iter().map(undoable_of).sum();
        let wait_ms = io.knob(site!("compaction.wait_ms"), COMPACTION_WAIT_MS, 0);
        let percent =
            if waited < Duration::from_millis(wait_ms) { 0 } else { COMPACTION_WAIT_PERCENT };
        !reserve.is_reached()
            && !self.segment.file.lacks_copy.load(Ordering::Acquire)
            && 100 * undoable > percent * (self.event_count() - self.final_trim_count())
    }

    async fn compact(&self, backlog: usize) -> Result<CompactOutcome, BoxError> {
        let (OpenBucket { bucket, dir, stop, .. }, file) = (self.open, &self.segment.file);
        let (io, reserve) = (&bucket.io, &bucket.reserve);
        let flags_of = |partition, sequence| {
            self.removed.get(&partition).map_or(EventFlags::NONE, |it| it.permanent_flags(sequence))
        };
        let step_bytes = COMPACTION_STEP_BYTES.get().min(reserve.segment_size_bytes());
        let begun = Compactor::begin(io, dir, file.number, Arc::clone(&file.raw)).await;
        if let Err(CompactError::Header(ReadHeaderError::Header(error))) = &begun {
            bucket.segment_set.record_corruption(file.number, 0, &error.to_string());
        }
        let mut compactor = begun?;
        loop {
            if reserve.measure_free(io).await? < reserve.rewrite_floor_bytes() + step_bytes {
                return Ok(CompactOutcome::NoRoom);
            }
            let began = io.clock().now();
            let stepped = compactor.step(flags_of).await;
            if let Err(CompactError::Frames(ScanError::Bad(bad))) = &stepped {
                bucket.segment_set.record_corruption(file.number, bad.offset, &bad.message());
            }
            let is_done = stepped?;
            io.chaos(site!("compaction.step")).await;
            if stop.is_cancelled() || file.has_rewrite_waiter() || bucket.is_read_only() {
                return Ok(CompactOutcome::Preempted);
            }
            if is_done {
                break;
            }
            if !reserve.is_near() {
                let workers = u32::try_from(io.spawner().worker_count()).unwrap_or(u32::MAX);
                io.sleep(pause_after(io.clock().now().since(began), backlog) / workers.max(1))
                    .await;
            }
        }
        let _pause = if compactor.had_tags {
            bucket.segment_set.purge_tags(file.number).await?
        } else {
            None
        };
        compactor.finish().install(&file.view).await?;
        file.data.invalidate();
        file.lacks_copy.store(false, Ordering::Release);
        io.mark(site!("compaction.done"));
        let bytes = file.view.compacted().map(|it| it.stored_len());
        tracing::info!(bucket = bucket.id, segment = file.number, bytes, "compacted a segment");
        Ok(CompactOutcome::Done)
    }
}

/// Returns how long a server with one worker pauses after a compaction step that took `step`.
/// The pause is divided by 4 for each backlogged segment after the first.
fn pause_after(step: Duration, backlog: usize) -> Duration {
    let divisor =
        4_u32.saturating_pow(u32::try_from(backlog.saturating_sub(1)).unwrap_or(u32::MAX));
    (step * COMPACTION_PAUSE_FACTOR).min(COMPACTION_PAUSE_MAX) / divisor
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_pauses_shrink_as_more_segments_await_compaction() {
        let pause = |backlog| pause_after(Duration::from_millis(4), backlog).as_micros();
        assert_eq!([0, 1, 2, 3, 1_000].map(pause), [60_000, 60_000, 15_000, 3_750, 0]);
    }
}
