//! The task that compacts sealed segments, one at a time, once that frees a quarter of their data.
//!
//! The gain is estimated from a sample of the events, so the decision needs no stored state and survives restarts. Each
//! replica decides for itself.
//!
//! # Invariants
//! - Only the content of erased and of finally trimmed events is dropped.
//! - A compaction gives way to a redaction or a repair of its segment, and begins again later.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use roaring::RoaringTreemap;
use sierradb_io::{Io, Mono, Shutdown, mutant, site};

use super::retries::Retries;
use crate::base::feed::Feed;
use crate::base::limits::{
    COMPACTION_PAUSE_FACTOR, COMPACTION_PAUSE_MAX, COMPACTION_SAMPLES, COMPACTION_SHARE_PERCENT,
    COMPACTION_STEP_BYTES, COMPACTION_WAIT_MS, COMPACTION_WAIT_PERCENT, REMOVAL_CHECK_INTERVAL,
};
use crate::bucket::open_buckets::{OpenBucket, OpenBuckets};
use crate::bucket::running::Bucket;
use crate::index::file::run::Span;
use crate::index::lookup::SealedSegment;
use crate::index::removed::Removed;
use crate::read::locate::frame_of;
use crate::segment::compacted::{CompactError, Compactor, remove_draft};
use crate::segment::event_codec::{EventFlags, event_keys};
use crate::segment::reader::{ScanError, read_frame};
use crate::segment::redact::content_len;

type Failure = Box<dyn Error + Send + Sync>;

/// Compacts until `stop`. It sleeps as long as the database has never removed anything.
pub(crate) async fn keep_compacting(
    io: Io,
    feed: Arc<Feed>,
    (buckets, min_free_bytes): (Arc<OpenBuckets>, u64),
    stop: Shutdown,
) {
    stop.run_until_cancelled(feed.removals_enabled()).await;
    let mut surveys: BTreeMap<u16, Survey> = BTreeMap::new();
    while !stop.is_cancelled() {
        let mut has_worked = false;
        for open in buckets.each().filter(|open| !open.bucket.is_read_only()) {
            let survey = surveys.entry(open.bucket.id).or_default();
            if !survey.bucket.ptr_eq(&Arc::downgrade(&open.bucket)) {
                *survey = Survey { bucket: Arc::downgrade(&open.bucket), ..Survey::default() };
            }
            has_worked |= survey.take_turn(&open, min_free_bytes).await;
        }
        if !has_worked {
            stop.run_until_cancelled(io.sleep(REMOVAL_CHECK_INTERVAL)).await;
        }
    }
}

/// The search for segments to compact in one bucket.
#[derive(Default)]
struct Survey {
    bucket: Weak<Bucket>,
    /// For each segment that needed no compaction: its finally trimmed events and its generation at that time.
    examined: BTreeMap<u64, (u64, u64)>,
    /// For each segment that has changed since then: when that was first seen.
    changed_at: BTreeMap<u64, Mono>,
    /// The position of the next segment to look at.
    next: usize,
    retries: Retries,
}

impl Survey {
    /// Examines the next segment that has changed, and compacts it if that pays. Returns whether there was one.
    async fn take_turn(&mut self, open: &OpenBucket, min_free_bytes: u64) -> bool {
        let bucket = &open.bucket;
        let sealed = bucket.segment_set.read().sealed.clone();
        let mut removed = bucket.removals.state().partitions.clone();
        if mutant!(bucket.io, undoable_compacted) {
            removed.values_mut().for_each(|it| Arc::make_mut(it).undoable.clear());
        }
        while let Some(segment) = sealed.get(self.next).filter(|_| !open.stop.is_cancelled()) {
            self.next += 1;
            let (job, number) =
                (Job { open, segment, removed: &removed, min_free_bytes }, segment.file.number);
            let (state, span) =
                ((job.final_count(), segment.file.view.generation()), Span::single(number));
            let lacks_copy = segment.file.lacks_copy.load(Ordering::Acquire);
            if self.examined.get(&number) == Some(&state) && !lacks_copy {
                continue;
            }
            let now = bucket.io.clock().now();
            let waited = now.since(*self.changed_at.entry(number).or_insert(now));
            if job.is_early(waited) || !self.retries.may_try(bucket.id, span, now) {
                continue;
            }
            match job.run(state.1).await {
                Ok(Some(generation)) => {
                    self.examined.insert(number, (state.0, generation));
                    self.changed_at.remove(&number);
                }
                Ok(None) => bucket.io.mark(site!("compaction.gave_way")),
                Err(error) => {
                    bucket.io.mark(site!("compaction.failed"));
                    if self.retries.failed(bucket.id, span, bucket.io.clock().now()) {
                        tracing::warn!(bucket = bucket.id, segment = number, %error, "failed to compact a segment; retrying. No events are affected");
                    }
                }
            }
            return true;
        }
        self.next = 0;
        false
    }
}

/// The compaction of one segment.
struct Job<'a> {
    open: &'a OpenBucket,
    segment: &'a SealedSegment,
    removed: &'a BTreeMap<u16, Arc<Removed>>,
    min_free_bytes: u64,
}

impl Job<'_> {
    fn sequences(&self, partition: u16) -> Range<u64> {
        self.segment.index.partition(partition).map_or(0..0, |entry| entry.sequences())
    }

    fn final_count(&self) -> u64 {
        self.removed.iter().map(|(partition, it)| it.count_final(self.sequences(*partition))).sum()
    }

    /// Whether so many trims are about to become final that the segment would soon be compacted again.
    fn is_early(&self, waited: Duration) -> bool {
        let (mut undoable, mut all) = (0, 0);
        for (partition, removed) in self.removed {
            let sequences = self.sequences(*partition);
            all += sequences.end - sequences.start;
            undoable += removed.undoable.range_cardinality(sequences);
        }
        let wait_ms = self.open.bucket.io.knob(site!("compaction.wait_ms"), COMPACTION_WAIT_MS, 0);
        let percent =
            if waited < Duration::from_millis(wait_ms) { 0 } else { COMPACTION_WAIT_PERCENT };
        100 * undoable > percent * (all - self.final_count())
    }

    /// Returns the generation in which the segment needs no compaction, or `None` if the work had to give way.
    async fn run(&self, generation: u64) -> Result<Option<u64>, Failure> {
        let (OpenBucket { bucket, dir, stop, .. }, file) = (self.open, &self.segment.file);
        let Some(pays) = stop.run_until_cancelled(self.pays()).await.transpose()? else {
            return Ok(None);
        };
        if !pays && !file.lacks_copy.load(Ordering::Acquire) {
            return Ok(Some(generation));
        }
        let _turn = file.rewrite_turn().await;
        let outcome = self.compact().await;
        remove_draft(&bucket.io, dir, file.number).await?;
        Ok(outcome?.then(|| file.view.generation()))
    }

    /// Estimates whether a compaction frees enough. Finally trimmed events and the others are sampled separately.
    async fn pays(&self) -> Result<bool, Failure> {
        let (bucket, compacted) = (&self.open.bucket, self.segment.file.view.compacted());
        let (mut trimmed, mut others) = (Vec::new(), Vec::new());
        for partition in bucket.feed.partitions_of(bucket.id, bucket.segment_set.bucket_count()) {
            let (partition, mut all) = (partition.get(), RoaringTreemap::new());
            all.insert_range(self.sequences(partition));
            let gone = self
                .removed
                .get(&partition)
                .map(|it| (&all & &it.trimmed) - &it.undoable)
                .unwrap_or_default();
            others.push((partition, all - &gone));
            trimmed.push((partition, gone));
        }
        // Filler takes space only in a plain file.
        let mut gain =
            self.estimate(&trimmed, |is_filler| !is_filler || compacted.is_none()).await?;
        if compacted.is_none() {
            gain += self.estimate(&others, |is_filler| is_filler).await?;
        }
        let data = self
            .segment
            .index
            .footer()
            .used_len
            .saturating_sub(compacted.map_or(0, |it| it.filler_bytes()));
        Ok(100 * gain
            >= data
                * bucket.io.knob(site!("compaction.share_percent"), COMPACTION_SHARE_PERCENT, 1))
    }

    /// Estimates the content bytes of those `events` that `counts` accepts. It is told whether an event is redacted.
    async fn estimate(
        &self,
        events: &[(u16, RoaringTreemap)],
        counts: impl Fn(bool) -> bool,
    ) -> Result<u64, Failure> {
        let bucket = &self.open.bucket;
        let total: u64 = events.iter().map(|(_, set)| set.len()).sum();
        let (samples, mut bytes) = (total.min(COMPACTION_SAMPLES), 0);
        // Events often repeat in a pattern, which samples at equal distances could miss.
        let mut prng = sierradb_io::Prng::new(total);
        for nth in 0..samples {
            let rank = prng.between(nth * total / samples, (nth + 1) * total / samples - 1);
            let (partition, sequence) = select(events, rank).ok_or("a sample is out of range")?;
            let (file, offset) = frame_of(&bucket.segment_set, partition, sequence)
                .await?
                .ok_or("an event is in no index")?;
            let frame = read_frame(file.raw.as_ref(), offset).await;
            let frame =
                frame.map_err(|error| bucket.segment_set.frame_error(&file, offset, &error))?;
            let event = event_keys(&frame)?
                .1
                .flatten()
                .zip(frame.header.first_sequence..)
                .find(|it| it.1 == sequence);
            if let Some((event, _)) =
                event.filter(|(event, _)| counts(event.flags.contains(EventFlags::REDACTED)))
            {
                bytes += content_len(event.extensions, event.metadata, event.payload) as u64;
            }
        }
        Ok(bytes.saturating_mul(total).checked_div(samples).unwrap_or(0))
    }

    /// Returns `false` if it had to give way.
    async fn compact(&self) -> Result<bool, Failure> {
        let (OpenBucket { bucket, dir, stop, .. }, file) = (self.open, &self.segment.file);
        let io = &bucket.io;
        let flags_of = |partition, sequence| {
            self.removed.get(&partition).map_or(EventFlags::NONE, |it| it.final_flags(sequence))
        };
        let mut compactor = Compactor::begin(io, dir, file.number, Arc::clone(&file.raw)).await?;
        loop {
            // It may use half of the reserve, because it is the way out of a full disk.
            if io.disk().space(dir).await?.free_bytes
                < self.min_free_bytes / 2 + COMPACTION_STEP_BYTES
            {
                return Err("not enough free disk space".into());
            }
            let began = io.clock().now();
            let stepped = compactor.step(flags_of).await;
            if let Err(CompactError::Frames(ScanError::Bad(bad))) = &stepped {
                bucket.segment_set.note_damage(file.number, bad.offset, &bad.told());
            }
            let is_done = stepped?;
            io.chaos(site!("compaction.step")).await;
            if stop.is_cancelled() || file.is_turn_wanted() || bucket.is_read_only() {
                return Ok(false);
            }
            if is_done {
                break;
            }
            let pause = io.clock().now().since(began) * COMPACTION_PAUSE_FACTOR;
            io.sleep(pause.min(COMPACTION_PAUSE_MAX)).await;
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
        Ok(true)
    }
}

/// Returns the partition and the sequence of the event with this rank.
fn select(events: &[(u16, RoaringTreemap)], mut rank: u64) -> Option<(u16, u64)> {
    events.iter().find_map(|(partition, set)| {
        let found = set.select(rank);
        rank = rank.saturating_sub(set.len());
        found.map(|sequence| (*partition, sequence))
    })
}
