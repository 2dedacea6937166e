//! The task that overwrites erased content in the files of all buckets, and saves each bucket's removal bitmaps.
//!
//! A round processes a batch of erased events. For each segment that contains some of them, it deletes the secondary
//! indexes with their tags, overwrites their frames and evicts those from the caches. Finally, it deletes the
//! diagnostic copies in `damaged/`.
//!
//! The task overwrites up to 64 MiB of frames per second, under the journal of `directory::journal`. A failed write or
//! sync poisons the bucket.
//!
//! A node is *pending* until it has finished these steps for all tombstones up to those of a command. It also stays
//! pending while the bucket's directory has data that `sierradb repair` or a diverged replica has set aside. That can
//! be the only copy of events, so only the operator deletes it. An erasure cannot find content that a faulty disk has
//! written into the frame of another event.
//!
//! # Invariants
//! - An event counts as redacted only once all these steps are durable.
//! - Every step can be repeated, so a crash before the bitmaps are saved only costs time.
//! - An event in a corrupt frame stays unredacted until the frame is repaired. It does not delay other events.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::{Arc, Weak};
use std::time::Duration;

use sierradb_io::{Io, Mono, Shutdown, site};

use crate::base::extension;
use crate::base::features::Features;
use crate::base::feed::Feed;
use crate::base::hash::{TermKind, stream_hash, term_hash};
use crate::base::knobs::REDACTION_BATCH_EVENTS;
use crate::base::limits::{
    REDACTION_BYTES_PER_SECOND, REDACTION_RETRY_MAX, REMOVAL_CHECK_INTERVAL,
    REMOVALS_SAVE_BYTES_PER_SECOND, REMOVALS_SAVE_PAUSE_MAX, REMOVALS_SAVE_PAUSE_PER_NOTE,
};
use crate::bucket::open_buckets::{OpenBucket, OpenBuckets};
use crate::bucket::state::Bucket;
use crate::cache::streams::StreamName;
use crate::directory::corrupt_copies::delete_copies;
use crate::directory::journal::Journal;
use crate::directory::overwrite::{OverwriteError, overwrite};
use crate::index::lookup::DataFile;
use crate::index::removed::EventSet;
use crate::index::removed::file::REMOVALS_NAME;
use crate::index::secondary::purge::RemovedTags;
use crate::read::locate::sequence_frame;
use crate::segment::compacted::{CompactError, remove_temp_file};
use crate::segment::event_codec::{EventFlags, decode_events};
use crate::segment::frame::Frame;
use crate::segment::reader::read_frame;
use crate::segment::redact::redact;

type BoxError = Box<dyn Error + Send + Sync>;

/// Runs the redaction loop until `stop`. Stays idle until erasure or trimming is first enabled.
pub(crate) async fn run_redaction(
    io: Io,
    feed: Arc<Feed>,
    buckets: Arc<OpenBuckets>,
    stop: Shutdown,
) {
    if stop.run_until_cancelled(feed.wait_for_features(Features::allow_removals)).await.is_none() {
        return;
    }
    let mut schedules: BTreeMap<u16, RedactionSchedule> = BTreeMap::new();
    loop {
        let (noted, is_closing) = (feed.noted.notified(), stop.is_cancelled());
        let mut has_worked = false;
        for open in buckets.iter().filter(|open| !open.bucket.is_read_only()) {
            let schedule = schedules.entry(open.bucket.id).or_default();
            if !schedule.bucket.ptr_eq(&Arc::downgrade(&open.bucket)) {
                let bucket = Arc::downgrade(&open.bucket);
                *schedule = RedactionSchedule { bucket, ..RedactionSchedule::default() };
            }
            has_worked |= !is_closing && schedule.redact_batch(&open).await;
            schedule.save_bitmaps(&open, is_closing).await;
        }
        if is_closing {
            return;
        }
        if !has_worked {
            stop.run_until_cancelled(io.timeout(REMOVAL_CHECK_INTERVAL, noted)).await;
        }
    }
}

/// Tracks when to redact a bucket's next batch of erased events, and when to save its removal bitmaps.
#[derive(Default)]
struct RedactionSchedule {
    bucket: Weak<Bucket>,
    /// The time of the next attempt and the current backoff delay, if redacting the last batch failed.
    retry: Option<(Mono, Duration)>,
    /// The number of unredacted events that the next batch skips. They failed in earlier full batches, and must not
    /// block the events after them.
    skipped: usize,
    /// The numbers of applied removal log records and of redacted batches when the `removals` file was last saved.
    saved: (u64, u64),
    next_save: Option<Mono>,
}

impl RedactionSchedule {
    /// Redacts one batch of erased events, unless backing off after a failure. Returns `true` if it redacted events
    /// without an error.
    async fn redact_batch(&mut self, open: &OpenBucket) -> bool {
        let (bucket, clock) = (&open.bucket, open.bucket.io.clock());
        if self.retry.is_some_and(|(at, _)| clock.now() < at) {
            return false;
        }
        let (batch, done) = Default::default();
        let mut round = RedactionRound { open, batch, done, failure: None, bytes: 0 };
        let outcome = round.run(self.skipped).await;
        let failed = usize::try_from(round.batch.len() - round.done.len()).unwrap_or(0);
        let was_full = round.batch.len() == REDACTION_BATCH_EVENTS.get() as u64;
        self.skipped = if was_full { self.skipped + failed } else { 0 };
        if let Err(error) = outcome {
            bucket.io.mark(site!("redaction.failed"));
            let pause = self
                .retry
                .map_or(REMOVAL_CHECK_INTERVAL, |(_, last)| REDACTION_RETRY_MAX.min(2 * last));
            let is_first = self.retry.replace((clock.now() + pause, pause)).is_none();
            if is_first && !open.stop.is_cancelled() {
                tracing::warn!(bucket = bucket.id, %error, "failed to remove erased content from the disk; retrying, and this node stays pending until then. Check the disk. If a single node reports corruption, run `sierradb repair`");
            }
            return false;
        }
        self.retry = None;
        !round.done.is_empty()
    }

    async fn save_bitmaps(
        &mut self,
        OpenBucket { bucket, dir, .. }: &OpenBucket,
        is_closing: bool,
    ) {
        let (removals, now) = (&bucket.removals, bucket.io.clock().now());
        let current = (removals.state().notes, removals.redaction_rounds());
        if current == self.saved || (Some(now) < self.next_save && !is_closing) {
            return;
        }
        let state = removals.state().clone();
        let bytes = state.encode();
        drop(state);
        let pause = Duration::from_secs(bytes.len() as u64 / REMOVALS_SAVE_BYTES_PER_SECOND);
        let notes = u32::try_from(current.0 - self.saved.0).unwrap_or(u32::MAX);
        let busy = (REMOVALS_SAVE_PAUSE_PER_NOTE * notes)
            .clamp(REMOVAL_CHECK_INTERVAL, REMOVALS_SAVE_PAUSE_MAX);
        self.next_save = Some(now + pause.max(busy));
        match bucket.io.replace_file(dir, REMOVALS_NAME, bytes).await {
            Ok(()) => self.saved = current,
            Err(error) => {
                tracing::debug!(bucket = bucket.id, %error, "failed to save the removed events; the next startup reads more notes")
            }
        }
    }
}

/// The redaction of one batch of events.
struct RedactionRound<'a> {
    open: &'a OpenBucket,
    batch: EventSet,
    done: EventSet,
    /// The first error that prevented an event in the batch from being redacted.
    failure: Option<BoxError>,
    /// The bytes of the frames that were overwritten since the last pause.
    bytes: u64,
}

/// The events to redact in one segment, with their tags and cache keys.
#[derive(Default)]
struct RedactionTargets {
    events: EventSet,
    tags: RemovedTags,
    /// The stream cache keys of `events`.
    cached: Vec<(u64, u64)>,
}

/// A segment file, and the offsets of its frames that contain events to redact.
type SegmentFrames = (Arc<DataFile>, BTreeSet<u64>);

impl RedactionRound<'_> {
    async fn run(&mut self, skipped: usize) -> Result<(), BoxError> {
        let OpenBucket { bucket, dir, stop, .. } = self.open;
        let loaded = stop.run_until_cancelled(bucket.load_removals()).await;
        self.failure = loaded.and_then(Result::err).map(Into::into);
        let (notes, count) = self.take_batch(skipped);
        let segments = stop.run_until_cancelled(self.locate_frames()).await.unwrap_or_default();
        for frames in segments.into_values() {
            // Apply the rate limit before each segment instead of after it, so that a small erasure is reported as done
            // without a pause.
            self.pause().await;
            if let Err(error) = self.redact_segment(frames).await {
                self.failure.get_or_insert(error);
            }
        }
        if !self.done.is_empty() {
            delete_copies(&bucket.io, dir).await?;
            // This sync also makes durable any rename or deletion that a previous process left unsynced.
            bucket.io.disk().sync_dir(dir).await?;
            bucket
                .removals
                .record_redacted(&self.done, if self.done.len() == count { notes } else { 0 });
            bucket.io.mark(site!("redaction.done"));
        }
        self.pause().await;
        self.failure.take().map_or(Ok(()), Err)
    }

    async fn pause(&mut self) {
        let pause = Duration::from_millis(self.bytes * 1000 / REDACTION_BYTES_PER_SECOND);
        if !pause.is_zero() {
            self.bytes = 0;
            self.open.stop.run_until_cancelled(self.open.bucket.io.sleep(pause)).await;
        }
    }

    /// Fills `batch` with the next events to redact. Returns the number of applied removal log records and the total
    /// number of events that await redaction.
    fn take_batch(&mut self, skipped: usize) -> (u64, u64) {
        let bucket = &self.open.bucket;
        let state = bucket.removals.state();
        // Redact nothing until all applied removal log records are known to be committed (below the watermark). A
        // restarted replica can load such records before it learns again that they are committed.
        let hidden = bucket.removals.hidden;
        if hidden.is_some_and(|hidden| bucket.feed.watermark(hidden) >= state.next_sequence) {
            let events = state.unredacted.iter().skip(skipped).take(REDACTION_BATCH_EVENTS.get());
            events.for_each(|(partition, sequence)| self.batch.insert(partition, sequence));
        }
        (state.notes, state.unredacted.len())
    }

    async fn locate_frames(&mut self) -> BTreeMap<u64, SegmentFrames> {
        let (bucket, mut segments) = (&self.open.bucket, BTreeMap::<u64, SegmentFrames>::new());
        for (partition, sequence) in self.batch.iter().collect::<Vec<_>>() {
            match sequence_frame(&bucket.segment_set, partition, sequence).await {
                Ok(Some((file, offset))) => {
                    let (_, offsets) =
                        segments.entry(file.number).or_insert((file, BTreeSet::new()));
                    offsets.insert(offset);
                }
                Ok(None) => {
                    _ = self.failure.get_or_insert_with(|| "an erased event is in no index".into())
                }
                Err(error) => {
                    bucket.maintain_wake.notify_one(); // an index may have to be rebuilt
                    self.failure.get_or_insert(error.into());
                }
            }
        }
        segments
    }

    async fn redact_segment(&mut self, (file, offsets): SegmentFrames) -> Result<(), BoxError> {
        let OpenBucket { bucket, dir, stop, .. } = self.open;
        let (io, segment_set) = (&bucket.io, &bucket.segment_set);
        let _turn = file.lock_for_rewrite().await;
        remove_temp_file(io, dir, file.number).await?;
        let mut journal = Journal { segment: file.number, frames: Vec::new() };
        let mut targets = RedactionTargets::default();
        for offset in offsets {
            let Some(frame) = stop.run_until_cancelled(read_frame(file.raw.as_ref(), offset)).await
            else {
                return Ok(());
            };
            let frame = match frame {
                Ok(frame) => frame,
                Err(error) => {
                    self.failure
                        .get_or_insert(segment_set.read_error(&file, offset, &error).into());
                    continue;
                }
            };
            let is_target = |sequence| self.batch.contains(frame.header.partition, sequence);
            let flags_of = |sequence| {
                if is_target(sequence) { EventFlags::REDACTED } else { EventFlags::NONE }
            };
            if let Some(redacted) = redact(&frame, flags_of)? {
                self.bytes += frame.header.frame_len();
                journal.frames.push(redacted.into_patch());
            }
            self.list_targets(&frame, &mut targets)?;
        }
        if !journal.frames.is_empty() {
            if let Some(len) = file.view.compacted().map(|it| it.stored_len()) {
                // Redacting a compacted segment rewrites the whole file. Like a compaction, the rewrite may use the
                // disk space reserve.
                if bucket.reserve.measure_free(io).await?
                    < bucket.reserve.rewrite_floor_bytes() + len
                {
                    let number = file.number;
                    let cause = format!("not enough free disk space to rewrite segment {number}");
                    return Err(cause.into());
                }
                self.bytes += len;
            }
            let has_tags = !targets.tags.is_empty();
            let purge = if has_tags { segment_set.purge_tags(file.number).await? } else { None };
            self.write(&file, journal).await?;
            if let Some(mut purge) = purge {
                purge.removed = Some(targets.tags);
            }
        }
        segment_set.drop_cached_frames(&file);
        segment_set.streams.remove(targets.cached);
        self.done.merge(targets.events);
        Ok(())
    }

    /// Adds the events of `frame` that belong to the batch to `targets`.
    fn list_targets(&self, frame: &Frame, targets: &mut RedactionTargets) -> Result<(), BoxError> {
        let (segment_set, partition) = (&self.open.bucket.segment_set, frame.header.partition);
        for (event, sequence) in
            decode_events(frame)?.1.flatten().zip(frame.header.first_sequence..)
        {
            if self.batch.contains(partition, sequence) {
                let hash = stream_hash(segment_set.hash_seed(), partition, event.stream_id);
                let name = StreamName { partition, stream_id: event.stream_id, hash };
                targets.cached.push(segment_set.streams.key(name, event.stream_version));
                targets.events.insert(partition, sequence);
                let hash_of =
                    |tag| term_hash(segment_set.hash_seed(), TermKind::Tag, partition, tag);
                targets
                    .tags
                    .extend(extension::tags(event.extensions).map(|tag| (hash_of(tag), sequence)));
            }
        }
        Ok(())
    }

    async fn write(&self, file: &DataFile, journal: Journal) -> Result<(), BoxError> {
        let OpenBucket { bucket, dir, space, .. } = self.open;
        // The bucket may be read-only because an overwrite failed. Starting another would replace the journal that the
        // next startup needs.
        if bucket.is_read_only() {
            return Err("the bucket is read-only".into());
        }
        let outcome = overwrite(&bucket.io, dir, &file.view, journal).await;
        if let Err(OverwriteError::Segment(error)) = &outcome {
            bucket.poison(&error.to_string());
            space.stop();
        }
        if let Err(OverwriteError::Compacted(CompactError::Block { offset, source })) = &outcome
            && !source.lacks_handles()
        {
            bucket.segment_set.record_corruption(file.number, *offset, &source.to_string());
        }
        Ok(outcome?)
    }
}
