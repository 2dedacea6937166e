//! Repairs a hole in a log: keeps the readable events after it, and writes placeholder events for the lost ones.
//!
//! The remaining events keep their sequences, versions, ids and timestamps. The corrupt segment and all later ones are
//! rewritten, which changes only the framing around the events.
//!
//! Placeholders are needed because a subscription could never get past a gap. A placeholder is named `sierradb.lost`
//! and has no payload. If its stream is unknown, its stream id is `sierradb.lost.` followed by its partition key.
//!
//! - If the segment before the corrupt one is empty, the rewrite begins there, because only the last segment may be
//!   empty.
//! - Frames before the first loss keep their bytes, so a learner can continue. No-op entries keep membership changes at
//!   their log index where possible.
//! - A single flipped bit in a header, or in a body of up to 4 KiB, is corrected. A corrected header must also fit the
//!   chain.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use sierradb_io::{Io, OpenOptions};

use super::error::{RepairError, lock};
use super::fragments::{Fragment, FragmentScanner, LogState, visit_readable_frames};
use super::gaps::{AT_END, LossTracker};
use super::holes::{self, Hole};
use super::new_log::{NewLog, note_body};
use super::relink::{self, RemainingFrames};
use super::removals::{RemovalLoss, RemovalReplay};
use super::replace::{self, Replacement};
use super::tail::{self, LostPartition};
use crate::base::features::Features;
use crate::base::limits::{START_READ_ATTEMPTS, START_READ_PAUSE};
use crate::directory::data_dir::bucket_dir;
use crate::directory::manifest::Manifest;
use crate::directory::offline::{finish_overwrite, open_segment};
use crate::index::lookup::CorruptLocation;
use crate::index::removed::RemovalState;
use crate::index::removed::frames::has_notes;
use crate::recovery::diagnosis::{self, IntactPrefix};
use crate::segment::event_codec::EVENT_HEADER_LEN;
use crate::segment::file::{FIRST_FRAME_OFFSET, SegmentFile};
use crate::segment::frame::{Frame, LogEntry};
use crate::segment::reader::read_header_of;
use crate::store::folders::create_dirs;

/// A lower bound on the stored size of an event.
const MIN_EVENT_BYTES: u64 = EVENT_HEADER_LEN as u64;

/// A report of the events that would be kept and lost by repairing a hole (an unreadable range) in a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HoleLoss {
    /// The id of the corrupt bucket.
    pub bucket_id: u16,
    /// The segment where the corruption begins. It and all later segments are rewritten.
    pub segment: u64,
    /// The byte offset in `segment` at which the corruption begins.
    pub offset: u64,
    /// A description of the corruption.
    pub cause: String,
    /// The number of events in the rewritten segments that are kept unchanged.
    pub kept_events: u64,
    /// The lost events that get placeholders, grouped by partition in ascending order.
    pub partitions: Vec<LostPartition>,
    /// The number of lost events whose stream is unknown. If they were the newest events of their stream, later appends
    /// reuse their versions.
    pub unknown_streams: u64,
    /// The number of lost frames whose partition is unknown. If they held the last events of a partition, those events'
    /// sequences and versions are reused.
    pub unnamed_frames: u64,
    /// The number of stray bytes after the last frame. They may be an unacknowledged append, or lost frames.
    pub unnamed_bytes: u64,
    /// The number of frames that are dropped because they do not continue the log or were never completely written.
    pub refused_frames: u64,
}

struct HoleAnalysis<'a> {
    dir: PathBuf,
    before: &'a IntactPrefix,
    segments: Vec<u64>,
    ledger: LossTracker<'a>,
    unnamed_frames: u64,
    unnamed_bytes: u64,
    /// The segment and offset of each rejected frame.
    refused: BTreeSet<(u64, u64)>,
    /// The saved erasure and trim state from the `removals` file, if that file is intact.
    saved: Option<RemovalState>,
    /// The intact segments at the end of the log, and the number of kept events before them.
    intact: Option<(RemainingFrames, u64)>,
}

/// Reports which events `accept_hole` would keep and lose in the log of bucket `bucket_id`. Changes no files.
///
/// # Errors
/// [`RepairError::LogSound`] if all of the log is readable, or another error if the bucket cannot be inspected.
pub async fn find_hole_loss(io: &Io, dir: &Path, bucket_id: u16) -> Result<HoleLoss, RepairError> {
    let _lock = lock(io, dir).await?;
    let (before, _) = load_intact_prefix(io, dir, bucket_id).await?;
    Ok(HoleAnalysis::analyze(io, dir, &before).await?.loss())
}

/// Like [`find_hole_loss`], but also returns the repair's effect on the bucket's erasures and trims.
///
/// # Errors
/// Fails in the same cases as [`find_hole_loss`].
pub async fn find_hole_effects(
    io: &Io,
    dir: &Path,
    bucket_id: u16,
) -> Result<(HoleLoss, RemovalLoss), RepairError> {
    let _lock = lock(io, dir).await?;
    let (before, manifest) = load_intact_prefix(io, dir, bucket_id).await?;
    let mut case = HoleAnalysis::analyze(io, dir, &before).await?;
    Ok((case.loss(), case.preserve_removals(io, &manifest).await?.0))
}

/// Rewrites the log without the hole that `accepted` describes. After the next startup, the bucket accepts appends and
/// serves all readable events, with a [placeholder](crate::repair::LOST_EVENT_NAME) for each event known to be lost.
/// The corrupt segments are moved to `damaged/`.
///
/// # Errors
/// [`RepairError::Changed`] if the bucket no longer matches `accepted`, or another error if the disk fails. Then either
/// the bucket is unchanged, or [`finish_repair`] completes the repair.
pub async fn accept_hole(io: &Io, dir: &Path, accepted: &HoleLoss) -> Result<(), RepairError> {
    let _lock = lock(io, dir).await?;
    let (before, manifest) = load_intact_prefix(io, dir, accepted.bucket_id).await?;
    let mut case = HoleAnalysis::analyze(io, dir, &before).await?;
    for _ in 0..START_READ_ATTEMPTS {
        if case.loss() != *accepted {
            return Err(RepairError::Changed);
        }
        // Inspect again after a pause, so that a transient read error does not lose events.
        io.sleep(START_READ_PAUSE).await;
        case = HoleAnalysis::analyze(io, dir, &before).await?;
    }
    if case.loss() != *accepted {
        return Err(RepairError::Changed);
    }
    Manifest::mark_lost_pointers(io, dir).await?;
    let (_, ending) = case.preserve_removals(io, &manifest).await?;
    if case.segments.is_empty() {
        create_dirs(io, &case.dir).await?; // the bucket's directory may be missing too
    }
    finish_overwrite(io, &case.dir).await?;
    replace::delete_new_segments(io, &case.dir).await?;
    let (last, rest) = match case.write_segments(io, &ending, manifest.requires).await {
        Ok(written) => written,
        Err(error) => {
            replace::delete_new_segments(io, &case.dir).await?; // free the space, as the disk may be full
            return Err(error);
        }
    };
    let header = before.segment.header();
    let kept_index = header.first_index - 1;
    let replacement = Replacement { first: header.number, last, kept_index, rest };
    // A deleted file frees its space only once it is closed.
    drop(case);
    drop(before);
    replacement.execute(io, dir, accepted.bucket_id).await
}

/// Finishes a repair of bucket `bucket_id` that was interrupted after it was accepted. Returns false if there is none.
///
/// # Errors
/// Fails on a disk error. The call can be retried.
pub async fn finish_repair(io: &Io, dir: &Path, bucket_id: u16) -> Result<bool, RepairError> {
    let _lock = lock(io, dir).await?;
    tail::load_settings(io, dir, bucket_id).await?; // checks that the bucket exists
    replace::finish_interrupted(io, dir, bucket_id).await
}

async fn load_intact_prefix(
    io: &Io,
    dir: &Path,
    bucket_id: u16,
) -> Result<(IntactPrefix, Manifest), RepairError> {
    let settings = tail::load_settings(io, dir, bucket_id).await?;
    let mut before = diagnosis::find_intact_prefix(io, bucket_id, None, &settings).await?;
    let is_enough = match &before {
        // Always search for earlier corruption too. It may have destroyed erase or trim records, and this repair is the
        // last chance to recover their effect from the `removals` file.
        Some(_) if settings.manifest.requires.allow_removals() => false,
        // If a stream lookup fails, the cause may be an earlier hole that startup does not detect, so search for that
        // hole.
        Some(before) => {
            !matches!(HoleAnalysis::analyze(io, dir, before).await, Err(RepairError::Read(_)))
        }
        None => false,
    };
    if !is_enough
        && let Some(hole) = holes::find_locked(io, dir, bucket_id).await?.holes.into_iter().next()
    {
        let Hole { segment, offset, cause, .. } = hole;
        let passed = Some(CorruptLocation { segment, offset, cause });
        before = diagnosis::find_intact_prefix(io, bucket_id, passed, &settings).await?;
    }
    let before = before.ok_or(RepairError::LogSound { bucket_id })?;
    let unindexed = {
        let segments = before.segment_set.read();
        let first = segments.live.first().map(|live| live.file.number);
        first.filter(|first| *first < segments.last_sealed())
    };
    // Refuse to repair if a segment without an index file precedes a sealed segment, because lookups assume that
    // unsealed segments are the newest.
    match unindexed {
        Some(segment) => Err(RepairError::Unindexed { bucket_id, segment }),
        None => Ok((before, settings.manifest)),
    }
}

impl<'a> HoleAnalysis<'a> {
    async fn analyze(io: &Io, dir: &Path, before: &'a IntactPrefix) -> Result<Self, RepairError> {
        let dir = bucket_dir(dir, before.segment_set.bucket_id());
        let segments = tail::segments_from(io, &dir, before.corruption.segment).await?;
        let partitions = u16::try_from(before.segment.header().partition_count);
        let partitions = partitions.unwrap_or(u16::MAX);
        let ledger = LossTracker::new(&before.segment_set, partitions, &before.next_sequences);
        let (unnamed_frames, unnamed_bytes, refused) = (0, 0, BTreeSet::new());
        let (saved, intact) = (RemovalState::load(io, &dir).await?, None);
        let mut case = Self {
            dir,
            before,
            segments,
            ledger,
            unnamed_frames,
            unnamed_bytes,
            refused,
            saved,
            intact,
        };
        let mut remains = case.scanner();
        let mut next_index = before.segment.end().next_index;
        while let Some(found) = remains.next(io).await? {
            let max_lost = remains.lost_bytes / MIN_EVENT_BYTES;
            let (kept_events, intact) = (case.ledger.kept_events, case.intact.take());
            let is_intact = matches!(found, Fragment::Frame { is_corrected: false, .. })
                && remains.number > before.corruption.segment
                && remains.open.as_ref().is_some_and(|it| !it.has_corrected);
            let (index, offset, is_taken) = match found {
                Fragment::Frame { frame, .. } => {
                    let is_taken = case.ledger.add_intact_frame(&frame, max_lost).await?;
                    (frame.header.index, frame.offset, is_taken)
                }
                Fragment::Corrupt { header, offset, body, is_torn } => {
                    // As in recovery, a torn frame that is not known to be durable was never acknowledged.
                    let was_stored = !is_torn || header.index <= before.durable_index;
                    let is_taken =
                        was_stored && case.ledger.add_lost_frame(&header, &body, max_lost);
                    (header.index, offset, is_taken)
                }
                Fragment::Bytes(len) => {
                    case.unnamed_bytes += len;
                    continue;
                }
            };
            if is_taken && is_intact {
                let (segment, end_index) = (remains.number, index + 1);
                let members_index = before.members_index;
                let rest = RemainingFrames {
                    first_segment: segment,
                    segment,
                    offset,
                    index,
                    end_index,
                    members_index,
                    new_len: 0,
                };
                case.intact = match intact.filter(|_| index == next_index) {
                    Some((rest, events)) => Some((RemainingFrames { end_index, ..rest }, events)),
                    None => (offset == FIRST_FRAME_OFFSET).then_some((rest, kept_events)),
                };
            }
            if is_taken {
                case.unnamed_frames += index - next_index;
                case.unnamed_bytes = 0;
                next_index = index + 1;
            } else {
                case.refused.insert((remains.number, offset));
                remains.reject_last();
            }
        }
        case.unnamed_frames += (before.durable_index + 1).saturating_sub(next_index);
        case.ledger.record_lost_ends(&before.known_sequences);
        for checkpoint in &before.checkpoints {
            case.ledger.infer_from_checkpoint(checkpoint).await?;
        }
        case.ledger.infer_from_indexes(&before.sealed).await;
        case.ledger.infer_from_hints().await?;
        if let Some(saved) = &case.saved {
            case.ledger.infer_from_removals(saved).await?;
        }
        case.ledger.assign_lost_notes().await?;
        case.ledger.free_streams();
        case.close_gaps_before_intact();
        Ok(case)
    }

    /// Moves all placeholders for lost events in front of the intact segments at the end of the log, because
    /// [`RemainingFrames`] copies those segments without inserting anything. Clears `intact` if a placeholder must come
    /// after one of their frames.
    fn close_gaps_before_intact(&mut self) {
        let gaps = &mut self.ledger.gaps;
        self.intact =
            self.intact.filter(|(rest, _)| gaps.iter().all(|it| it.after_index < rest.index));
        if let Some((rest, _)) = self.intact {
            gaps.iter_mut().for_each(|gap| gap.at_index = gap.at_index.min(rest.index));
        }
    }

    /// Adjusts the placeholders for lost events so that erasures and trims stay in effect. Returns the repair's effect
    /// on erasures and trims, and the removal records to append to the new log.
    async fn preserve_removals(
        &mut self,
        io: &Io,
        manifest: &Manifest,
    ) -> Result<(RemovalLoss, Vec<LogEntry>), RepairError> {
        let is_needed = manifest.requires.allow_removals() || self.saved.is_some();
        let end = self.ledger.end_of_notes().filter(|_| is_needed && !self.ledger.gaps.is_empty());
        let Some((hidden, next_sequence)) = end else { return Ok(Default::default()) };
        let mut replays = RemovalReplay::new(manifest, self.saved.take().unwrap_or_default());
        let lost = self.ledger.gaps.iter().filter(|it| it.partition == hidden);
        let mut note_count: u64 = lost.map(|it| it.count).sum();
        let mut add = |frame: &Frame| {
            if has_notes(frame, manifest.partition_count.into()) {
                note_count += u64::from(frame.header.event_count);
                replays.add(frame);
            }
        };
        for number in tail::segments_from(io, &self.dir, 0).await? {
            if number < self.before.corruption.segment {
                let path = self.dir.join(SegmentFile::Log.name(number));
                let file = open_segment(io, &path, OpenOptions::READ).await?;
                visit_readable_frames(file, u64::MAX, &mut add).await?;
            }
        }
        let mut remains = self.scanner();
        while let Some((_, frame)) = self.next_accepted(io, &mut remains).await? {
            frame.iter().for_each(&mut add);
        }
        if note_count != next_sequence {
            return Err(RepairError::Changed); // more frames have become unreadable
        }
        let bucket_id = self.before.segment_set.bucket_id();
        let mut plan = replays.finish(io, bucket_id, &mut self.ledger.gaps);
        // The operator must repeat removals even if the placeholders of the unknown notes went to other streams.
        plan.loss.lost_notes = plan.loss.lost_notes.max(self.ledger.may_lack_removal.into());
        let time_ns = self.ledger.last_time_ns.max(self.before.last_append_time_ns);
        let entry = |(nth, removal)| {
            let body = note_body(io, bucket_id, plan.first_version + nth, removal, time_ns);
            LogEntry::transaction(hidden, 1, next_sequence + nth, 0, body)
        };
        Ok((plan.loss, (0_u64..).zip(plan.notes).map(entry).collect()))
    }

    /// Returns the next frame that the analysis did not reject, with its log index. The frame is `None` if its body is
    /// corrupt.
    async fn next_accepted(
        &self,
        io: &Io,
        remains: &mut LogScanner,
    ) -> Result<Option<(u64, Option<Frame>)>, RepairError> {
        while let Some(found) = remains.next(io).await? {
            let (index, offset, frame) = match found {
                Fragment::Frame { frame, .. } => (frame.header.index, frame.offset, Some(frame)),
                Fragment::Corrupt { header, offset, .. } => (header.index, offset, None),
                Fragment::Bytes(_) => continue,
            };
            if !self.refused.contains(&(remains.number, offset)) {
                return Ok(Some((index, frame)));
            }
            remains.reject_last();
        }
        Ok(None)
    }

    fn scanner(&self) -> LogScanner {
        let end = self.before.segment.end();
        LogScanner {
            dir: self.dir.clone(),
            segments: self.segments.clone().into_iter(),
            next_number: self.before.corruption.segment,
            segment_size_bytes: self.before.segment.header().segment_size_bytes,
            open: None,
            number: 0,
            log: LogState { end, lost_bytes: 0, skips_checks: false },
            lost_bytes: 0,
            lost_before: 0,
        }
    }

    fn loss(&self) -> HoleLoss {
        let corruption = self.before.corruption.clone();
        let mut partitions: Vec<LostPartition> = Vec::new();
        for gap in &self.ledger.gaps {
            LostPartition::add(&mut partitions, gap.partition, gap.first_sequence, gap.count);
        }
        HoleLoss {
            bucket_id: self.before.segment_set.bucket_id(),
            segment: corruption.segment,
            offset: corruption.offset,
            cause: corruption.cause,
            kept_events: self.ledger.kept_events,
            partitions,
            unknown_streams: self.ledger.gaps.iter().map(|gap| gap.unknown).sum(),
            unnamed_frames: self.unnamed_frames,
            unnamed_bytes: self.unnamed_bytes,
            refused_frames: u64::try_from(self.refused.len()).unwrap_or(u64::MAX),
        }
    }

    /// Writes the new segments beside the old ones, copying at most one segment from the intact end of the log. Returns
    /// the number of the last new segment, and the frames that are still to be copied.
    async fn write_segments(
        &self,
        io: &Io,
        ending: &[LogEntry],
        features: Features,
    ) -> Result<(u64, Option<RemainingFrames>), RepairError> {
        // Placeholders must not get a later append time than the kept events after them. So cap the last known append
        // time at the time of the first kept event.
        let last = self.before.last_append_time_ns;
        let time_ns = self.ledger.first_time_ns.map_or(last, |first| first.min(last));
        let mut log = NewLog::create(io, &self.dir, self.before.segment, time_ns).await?;
        let mut gaps = self.ledger.gaps.iter().peekable();
        let mut kept_events = 0;
        let mut remains = self.scanner();
        while let Some((index, frame)) = self.next_accepted(io, &mut remains).await? {
            while let Some(gap) = gaps.next_if(|gap| gap.at_index <= index) {
                log.fill_gap(gap).await?;
            }
            if self.intact.is_some_and(|(rest, _)| index >= rest.index) {
                break;
            }
            if let Some(frame) = frame {
                log.copy_frame(&frame).await?;
                kept_events += u64::from(frame.header.event_count);
            }
            log.compact(features).await?;
        }
        if kept_events != self.intact.map_or(self.ledger.kept_events, |(_, events)| events)
            || gaps.peek().is_some_and(|it| it.at_index < AT_END)
        {
            return Err(RepairError::Changed); // more frames have become unreadable
        }
        for gap in gaps {
            log.fill_gap(gap).await?;
        }
        log.compact(features).await?;
        let rest = match self.intact {
            Some((rest, _)) => rest.copy_step(io, &self.dir, &mut log, ending).await?,
            None => log.finish(ending, self.before.members_index).await.map(|()| None)?,
        };
        log.compact(features).await?;
        if rest.is_some() {
            relink::store_final_entries(io, &self.dir, ending).await?;
        }
        Ok((log.segment_number(), rest))
    }
}

/// Iterates over the frames and fragments that remain of a log, starting at a given segment.
struct LogScanner {
    dir: PathBuf,
    segments: std::vec::IntoIter<u64>,
    next_number: u64,
    segment_size_bytes: u64,
    number: u64,
    open: Option<FragmentScanner>,
    log: LogState,
    /// The number of bytes so far that belong to no intact frame, or may be missing.
    lost_bytes: u64,
    /// The value of `lost_bytes` before the last frame.
    lost_before: u64,
}

impl LogScanner {
    async fn next(&mut self, io: &Io) -> Result<Option<Fragment>, RepairError> {
        loop {
            if let Some(open) = &mut self.open {
                let LogState { end, lost_bytes, .. } = *open.log_state();
                if let Some(found) = open.next().await? {
                    let lost = match &found {
                        Fragment::Frame { frame, .. } => {
                            frame.offset.saturating_sub(end.end_offset)
                        }
                        Fragment::Corrupt { header, offset, .. } => {
                            (offset + header.frame_len()).saturating_sub(end.end_offset)
                        }
                        Fragment::Bytes(_) => return Ok(Some(found)),
                    };
                    self.lost_before = self.lost_bytes;
                    let lost = lost.saturating_add(lost_bytes);
                    self.lost_bytes = self.lost_bytes.saturating_add(lost);
                    return Ok(Some(found));
                }
                self.log = *open.log_state();
            }
            let Some(number) = self.segments.next() else { return Ok(None) };
            self.open = Some(self.open(io, number).await?);
        }
    }

    fn reject_last(&mut self) {
        self.lost_bytes = self.lost_before;
        self.open.iter_mut().for_each(FragmentScanner::reject_last);
    }

    async fn open(&mut self, io: &Io, number: u64) -> Result<FragmentScanner, RepairError> {
        let path = self.dir.join(SegmentFile::Log.name(number));
        let file = open_segment(io, &path, OpenOptions::READ).await?;
        let header = read_header_of(file.as_ref(), number).await.ok();
        let is_next = header.is_some_and(|header| {
            (header.first_index, header.chain) == (self.log.end.next_index, self.log.end.chain)
        });
        if !is_next {
            // The end of the previous segment may be lost, as well as whole segments.
            let segments = number.saturating_sub(self.next_number).saturating_add(1);
            let lost_bytes = segments.saturating_mul(self.segment_size_bytes);
            self.log.lost_bytes = self.log.lost_bytes.saturating_add(lost_bytes);
        }
        (self.number, self.next_number) = (number, number.saturating_add(1));
        self.log.end.end_offset = FIRST_FRAME_OFFSET;
        Ok(FragmentScanner::open(file, FIRST_FRAME_OFFSET, self.log).await?)
    }
}
