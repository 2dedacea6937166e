//! Applies the tombstones that a mirror has copied to its older frames.
//!
//! An origin sends frames with all committed tombstones applied, so only the frames of earlier runs need work. The catalog
//! records the first unapplied tombstone of each log together with the frames that contain it. A run collects the targets
//! from there on, and searches the segments from the newest to the oldest until it has found them all.
//!
//! If directories cannot be synced, later runs apply the tombstones again, until one finds nothing left to redact.
//!
//! # Invariants
//! - A tombstone is applied only once a listed snapshot contains it, so it always belongs to the history of the mirror.
//! - It counts as unapplied until all its targets are durably redacted. Until then, a restore applies it.
//! - A corrupt segment can still hold readable content. It is fetched again, or the run fails.

use sierradb_io::File;

use super::catalog::UnappliedStart;
use super::copy::Requirements;
use super::error::BackupError;
use super::files::{ExpectedEnd, LogFiles};
use super::origin::{LogPlace, Origin};
use super::ranges::SequenceRanges;
use super::report::Report;
use super::rewrite::{RedactedSegment, redact_segment};
use super::run::BackupRun;
use crate::index::removed::EventSet;
use crate::index::removed::frames::tombstones;
use crate::repair::visit_readable_frames;
use crate::segment::file::FIRST_LOG_INDEX;
use crate::segment::frame::Frame;

/// The tombstones (erasure records) of one log that were copied into the backup but not yet applied to it.
#[derive(Default)]
pub(super) struct Tombstones {
    pub(super) targets: EventSet,
    /// The features needed to read the frames that were scanned for tombstones. An earlier release may have copied
    /// those frames without recording the features in the catalog.
    pub(super) needs: Requirements,
    /// Whether some scanned frames were corrupt or missing, so that `targets` may lack some erased events.
    pub(super) is_incomplete: bool,
}

impl Tombstones {
    /// Collects the readable tombstones and skips corruption, because a corrupt mirror may still have a good snapshot.
    pub(super) async fn collect_readable(
        log: &LogFiles<'_>,
        first: UnappliedStart,
    ) -> Result<Self, BackupError> {
        let mut found = Self::default();
        let mut next_index = first.index.max(FIRST_LOG_INDEX);
        for number in first.segment..=log.end.last_segment() {
            let Some(file) = log.open(number).await? else { continue };
            let end = log.used_len(number, file.len().await?);
            let visit = |frame: &Frame| {
                next_index += u64::from(frame.header.index == next_index);
                found.add(log, first, frame);
            };
            visit_readable_frames(file, end, visit).await?;
        }
        found.is_incomplete = next_index < log.end.segment.end().next_index;
        Ok(found)
    }

    fn add(&mut self, log: &LogFiles<'_>, first: UnappliedStart, frame: &Frame) {
        if frame.header.index >= first.index {
            let partition_count = log.end.segment.header().partition_count;
            self.needs.add(frame, partition_count);
            tombstones(frame, partition_count).for_each(|targets| self.targets.add(&targets));
        }
    }
}

impl<O: Origin> BackupRun<'_, O> {
    /// Applies all unapplied tombstones.
    pub(super) async fn apply_erasures(&mut self) -> Result<(), BackupError> {
        for bucket in 0..self.catalog.logs.len() {
            // A repair on the way can bring back the content of tombstones that were already applied.
            if !self.apply_erasures_of(bucket).await? {
                self.apply_erasures_of(bucket).await?;
            }
        }
        Ok(())
    }

    /// Returns false if a repair has added work meanwhile.
    async fn apply_erasures_of(&mut self, bucket: usize) -> Result<bool, BackupError> {
        let ends = self.catalog.logs.get(bucket).zip(self.erased_ends.get_mut(bucket));
        let Some((&end, old)) = ends else { return Ok(true) };
        let LogPlace { bucket_id, segment, index, .. } = std::mem::replace(old, end).position();
        let log = self.log_files(end);
        let Some(first) = self.catalog.first_unapplied(bucket_id) else { return Ok(true) };
        let copied = self.following.as_mut().and_then(|it| it.tombstones.remove(&bucket_id));
        let (all, earlier) = match copied {
            Some((start, targets)) if start == first && !self.disk.has_skipped_sync() => {
                (Tombstones { targets, ..Tombstones::default() }, EventSet::default())
            }
            Some(_) | None => self.collect_tombstones(&log, first, index).await?,
        };
        self.require_features(all.needs).await?;
        // Without directory syncs, a power loss can keep the catalog but undo the replacement of a segment. So
        // tombstones count as unapplied until a later run finds nothing left to redact.
        let was_undone = self.disk.has_skipped_sync() && self.redact(&log, &earlier).await?;
        self.redact(&log, &all.targets).await?;
        let is_done = self.catalog.first_unapplied(bucket_id) == Some(first);
        if is_done && !was_undone {
            self.catalog.set_applied(bucket_id);
        }
        if self.disk.has_skipped_sync() && !all.targets.is_empty() {
            self.catalog.add_unapplied(bucket_id, UnappliedStart { segment, index });
        }
        // A continuous backup may have copied further tombstones meanwhile.
        if let Some((next, _)) =
            self.following.as_ref().and_then(|it| it.tombstones.get(&bucket_id))
        {
            self.catalog.add_unapplied(bucket_id, *next);
        }
        // In object storage, the caller writes the spare copy and deletes the old pieces of all buckets.
        match self.objects {
            Some(_) => self.save_catalog().await?,
            None => self.save_with_spare().await?,
        }
        Ok(is_done)
    }

    /// Returns the tombstones from `first` on, and the targets of those among them that precede the log index `split`.
    async fn collect_tombstones(
        &mut self,
        log: &LogFiles<'_>,
        first: UnappliedStart,
        split: u64,
    ) -> Result<(Tombstones, EventSet), BackupError> {
        let mut earlier = EventSet::default();
        let (mut found, last) = (Tombstones::default(), log.end.last_segment());
        for number in first.segment..=last {
            self.report_erasing(log, number - first.segment, last + 1 - first.segment);
            // Collect each segment's tombstones separately, and keep them only if the scan succeeds. A segment file
            // from a different log is detected only at its end, and its tombstones must not be applied.
            let scan = || async {
                let (mut own, mut before) = (Tombstones::default(), Tombstones::default());
                let scanned = log.scan(number, |frame| {
                    own.add(log, first, frame);
                    if frame.header.index < split {
                        before.add(log, first, frame);
                    }
                });
                Ok((scanned.await?, own, before))
            };
            let (end, own, before) = self.with_repair(log, number, scan).await?;
            found.targets.merge(own.targets);
            found.needs.merge(own.needs);
            earlier.merge(before.targets);
            if number < last {
                self.catalog.set_segment_len(LogPlace::end_of(&end));
            }
        }
        Ok((found, earlier))
    }

    /// Redacts `targets`, and returns whether any of them still had content.
    async fn redact(
        &mut self,
        log: &LogFiles<'_>,
        targets: &EventSet,
    ) -> Result<bool, BackupError> {
        let mut had_content = false;
        let (mut left, last) = (targets.len(), log.end.last_segment());
        for number in (1..=last).rev() {
            if left == 0 {
                break;
            }
            let known = self.while_following(SequenceRanges::load(log, number)).await?;
            if known.as_ref().is_some_and(|ranges| ranges.count(targets) == 0) {
                continue;
            }
            self.report_erasing(log, last - number, last);
            let RedactedSegment { ranges, end, is_changed } =
                self.with_repair(log, number, || redact_segment(log, number, targets)).await?;
            had_content |= is_changed;
            if self.objects.is_some() && self.is_save_due() {
                self.save_catalog().await?;
            }
            left = left.saturating_sub(ranges.count(targets));
            if known.is_none() && number < last {
                ranges.store(log, number, ExpectedEnd::from_segment(&end)).await?;
            }
        }
        Ok(had_content)
    }

    /// Runs `work` on a segment. If the segment is corrupt, this repairs it and runs `work` once more.
    pub(super) async fn with_repair<T, F: Future<Output = Result<T, BackupError>>>(
        &mut self,
        log: &LogFiles<'_>,
        number: u64,
        work: impl Fn() -> F,
    ) -> Result<T, BackupError> {
        match self.while_following(work()).await? {
            Err(BackupError::NoFrame { .. }) => {}
            outcome => return outcome,
        }
        self.verify_segment(log.end, number).await?;
        self.while_following(work()).await?.map_err(|error| log.attribute_error(self.dir, error))
    }

    fn report_erasing(&mut self, log: &LogFiles<'_>, segments: u64, total_segments: u64) {
        let size = log.end.segment.header().segment_size_bytes;
        let [bytes, total_bytes] =
            [segments, total_segments].map(|count| count.saturating_mul(size));
        (self.on_report)(Report::Erasing { bytes, total_bytes });
    }
}
