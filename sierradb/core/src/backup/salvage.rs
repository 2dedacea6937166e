//! Restores a log that is corrupt in the backup, if the caller accepts losing the corrupt events.
//!
//! The rest of the log is copied unchanged up to the end of the snapshot, and then [`accept_hole`] rewrites the copy.
//!
//! The catalog stores an end position only for the newest snapshot, and just an event count for older snapshots. To
//! find an older snapshot's end, the event counts in frame headers are summed forwards up to the first lost header, and
//! backwards from the newest snapshot down to the last lost header. If the end remains uncertain, the restore fails,
//! because it must never include an event from after its snapshot.

use std::ops::ControlFlow;
use std::path::Path;

use sierradb_io::{Io, OpenOptions};

use super::copy::{CopyEnd, FileWriter, to_u64};
use super::error::BackupError;
use super::files::{ExpectedEnd, LogFiles};
use super::mirror::Mirror;
use super::report::{OnReport, Progress, Report};
use super::rewrite::{compact_segment, redact_segment};
use super::source::{frame_size, verified_header};
use super::target;
use crate::base::knobs::BACKUP_READ_BYTES;
use crate::directory::corrupt_copies::{COPIES_DIR_NAME, delete_copies};
use crate::directory::data_dir::bucket_dir;
use crate::directory::log_ends::list_dir;
use crate::directory::offline::{finish_overwrite, open_segment};
use crate::index::removed::{EventSet, RemovalState};
use crate::index::secondary::purge;
use crate::repair::{HoleLoss, RemovalLoss, RepairError, accept_hole, find_hole_effects};
use crate::segment::bit_flip;
use crate::segment::file::{
    ActiveSegment, FIRST_FRAME_OFFSET, FIRST_LOG_INDEX, LogEnd, SegmentFile, SegmentHeader,
};
use crate::segment::frame::{self, FRAME_ALIGN, FRAME_HEADER_LEN, FrameHeader};
use crate::segment::reader::{FrameReader, read_segment_header};
use crate::segment::scan_buffer::ScanBuffer;
use crate::segment::tolerant_read::OnUnreadable;

/// The state of a scan through a corrupt log, just after a frame with an intact header.
#[derive(Clone, Copy)]
struct ScanPosition {
    segment: ActiveSegment,
    /// How many times the chain of headers was broken before this frame.
    breaks: u64,
    /// The number of events since the last break in the header chain, or since the start of the log.
    events: u64,
}

/// The part of a log that remains to be restored after corruption was found.
pub(super) struct RemainingLog {
    /// The end of the intact frames.
    pub(super) good: CopyEnd,
    /// The number of events in the restored log.
    pub(super) events: u64,
}

/// Copies the rest of the log `source`, including corrupt bytes, into the data directory `dir`. Starts with the segment
/// in which `good` ends, stops once the log contains `events` events, and returns that end position. If `removed` is
/// given, intact full segments are compacted with it. Durable on return.
pub(super) async fn copy_rest(
    mirror: &Mirror<'_>,
    source: &LogFiles<'_>,
    dir: &Path,
    RemainingLog { good, events }: RemainingLog,
    removed: Option<&RemovalState>,
    progress: &mut Progress,
    on_report: OnReport<'_>,
) -> Result<ActiveSegment, BackupError> {
    let Some(end) = find_end(source, good, events).await? else {
        let cause = format!(
            "bucket {} is corrupt in several places, so the end of this snapshot cannot be located; the newest snapshot can still be restored with --accept-hole",
            good.position().bucket_id
        );
        return Err(BackupError::Damaged { dir: mirror.dir.to_owned(), cause });
    };
    let (io, last) = (source.io, end.header().number);
    let dir = bucket_dir(dir, good.position().bucket_id);
    for number in good.position().segment..=last {
        let path = dir.join(SegmentFile::Log.name(number));
        io.remove_if_present(&path).await?;
        let Some(mut window) = open_scan(source, number).await? else { continue };
        let len = window.len().min(if number == last { end.end().end_offset } else { u64::MAX });
        let (mut file, mut offset) = (FileWriter::create(io, &path).await?, 0);
        while offset < len {
            let mut bytes = window.read_at_least(offset, BACKUP_READ_BYTES.get()).await?;
            bytes.truncate(usize::try_from(len - offset).unwrap_or(usize::MAX));
            let read = to_u64(bytes.len());
            if read == 0 {
                break; // the file has shrunk meanwhile
            }
            file.write(bytes, offset).await?;
            offset += read;
            progress.bytes += read;
            on_report(Report::Copying(*progress));
        }
        file.sync().await?;
        drop(file);
        if let Some(removed) = removed.filter(|_| number < last) {
            match compact_segment(io, &dir, number, removed).await {
                Ok(()) | Err(BackupError::Compaction { .. }) => {} // a corrupt segment stays plain
                Err(error) => return Err(error),
            }
        }
    }
    io.disk().sync_dir(&dir).await?;
    progress.events += events - good.events;
    Ok(end)
}

/// Rewrites a bucket of the closed database in `dir` without its corruption. Returns the loss and the new end of the log;
/// `None` if the log has no corruption.
pub(super) async fn fill_holes(
    io: &Io,
    dir: &Path,
    bucket_id: u16,
) -> Result<Option<(HoleLoss, RemovalLoss, ActiveSegment)>, BackupError> {
    let failed = |cause: &dyn std::fmt::Display| BackupError::Unrestored {
        dir: dir.parent().unwrap_or(dir).to_owned(),
        cause: format!("failed to repair bucket {bucket_id}: {cause}"),
    };
    let (loss, removals) = match find_hole_effects(io, dir, bucket_id).await {
        Err(RepairError::LogSound { .. }) => return Ok(None),
        loss => loss.map_err(|error| failed(&error))?,
    };
    accept_hole(io, dir, &loss).await.map_err(|error| failed(&error))?;
    let bucket = bucket_dir(dir, bucket_id);
    // Delete the copies of the corrupt segments that the repair has saved, because the backup still contains those
    // segments.
    target::clear(io, &bucket.join(COPIES_DIR_NAME)).await?;
    io.remove_if_present(&bucket.join(COPIES_DIR_NAME)).await?;
    let is_log = |name: &String| matches!(SegmentFile::parse(name), Some((SegmentFile::Log, _)));
    let last = list_dir(io, &bucket).await?.into_iter().map(|entry| entry.name).rfind(is_log);
    let last = last.ok_or_else(|| failed(&"it has no segment files"))?;
    let file = open_segment(io, &bucket.join(last), OpenOptions::READ).await?;
    let header = read_segment_header(file.as_ref()).await.map_err(|error| failed(&error))?;
    let mut reader = FrameReader::open(file, ActiveSegment::new(header)).await?;
    while reader.next_header().await.map_err(|error| failed(&error))?.is_some() {}
    Ok(Some((loss, removals, *reader.segment())))
}

/// Redacts the `erased` events in a log that [`fill_holes`] has repaired, which ends with `end`. Durable on return.
pub(super) async fn redact(
    io: &Io,
    dir: &Path,
    end: ActiveSegment,
    erased: &EventSet,
) -> Result<(), BackupError> {
    if erased.is_empty() {
        return Ok(());
    }
    // If all frames are lost, there is no segment to redact, and the repair has not written a valid header either.
    let has_frames = end.end().next_index > FIRST_LOG_INDEX;
    let last_frame_offset = if has_frames { FIRST_FRAME_OFFSET } else { 0 };
    let copy_end = CopyEnd { segment: end, last_frame_offset, events: 0 };
    let log = LogFiles::new(io, dir, None, copy_end);
    finish_overwrite(io, &log.dir).await?;
    purge::delete_files(io, &log.dir, |_| true).await?;
    for number in 1..=log.end.last_segment() {
        if number < log.end.last_segment() {
            truncate_excess(&log, number).await?;
        }
        redact_segment(&log, number, erased).await?;
    }
    Ok(delete_copies(io, &log.dir).await?)
}

/// Truncates a full segment that has all of its frames, and more bytes after them. The repair leaves zeros there, because
/// it takes them for the free space of an unsealed segment, but a redaction refuses them. Durable on return.
async fn truncate_excess(log: &LogFiles<'_>, number: u64) -> Result<(), BackupError> {
    let is_plain = log.open(number).await?.is_some_and(|it| it.compacted().is_none());
    let Some(start) = log.segment_start(number).await?.filter(|_| is_plain) else { return Ok(()) };
    let check = log.verify(start, &mut |_, _| {}).await?;
    if check.frame_fault.is_some() && check.goal == Some(ExpectedEnd::from_segment(&check.end)) {
        let file = log.io.disk().open(&log.path(number), OpenOptions::WRITE).await?;
        file.set_len(check.end.end().end_offset).await?;
        file.sync_data().await?;
    }
    Ok(())
}

/// Returns the position at which the log has `events` events, or the last position before the hole if the snapshot ends
/// inside one. Returns `None` if this cannot be determined.
pub(super) async fn find_end(
    source: &LogFiles<'_>,
    good: CopyEnd,
    events: u64,
) -> Result<Option<ActiveSegment>, BackupError> {
    if events == source.end.events {
        return Ok(Some(source.end.segment));
    }
    let first = ScanPosition { segment: good.segment, breaks: 0, events: good.events };
    let mut unbroken = first;
    let last = visit_frames(source, first, &mut |step| {
        unbroken = if step.breaks == 0 { step } else { unbroken };
        if unbroken.events >= events { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })
    .await?;
    if last.breaks == 0 {
        return Ok(Some(unbroken.segment));
    }
    if ExpectedEnd::from_segment(&last.segment) != ExpectedEnd::from_segment(&source.end.segment) {
        return Ok(None);
    }
    let before_last_run = source.end.events.saturating_sub(last.events);
    if events <= before_last_run {
        return Ok((last.breaks == 1).then_some(unbroken.segment));
    }
    let visit = &mut |step: ScanPosition| {
        let is_end = step.breaks == last.breaks && before_last_run + step.events >= events;
        if is_end { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    Ok(Some(visit_frames(source, first, visit).await?.segment))
}

/// Visits every frame after `step` whose header is good or can be corrected, and returns the last one visited.
async fn visit_frames(
    source: &LogFiles<'_>,
    mut step: ScanPosition,
    visit: &mut (dyn FnMut(ScanPosition) -> ControlFlow<()> + Send),
) -> Result<ScanPosition, BackupError> {
    let (first, first_offset) = (step.segment.header().number, step.segment.end().end_offset);
    for number in first..=source.end.last_segment() {
        let Some(mut window) = open_scan(source, number).await? else { continue };
        let mut offset = if number == first { first_offset } else { FIRST_FRAME_OFFSET };
        while offset < source.used_len(number, window.len()) {
            window.load(offset, FRAME_HEADER_LEN).await?;
            let (bytes, end) = (window.buffered(offset), step.segment.end());
            let is_next = |it: &FrameHeader| (it.index, it.prev_crc) == (end.next_index, end.chain);
            // The later repair corrects a single flipped bit in the next frame's header, so count such a frame's events
            // here too.
            let is_expected = match step.segment.header().number == number {
                true => offset == end.end_offset,
                false => offset == FIRST_FRAME_OFFSET,
            };
            let corrected =
                || is_expected.then(|| bit_flip::correct_header(bytes))?.filter(is_next);
            let Some(header) = frame::decode_header(bytes).ok().or_else(corrected) else {
                offset += FRAME_ALIGN;
                continue;
            };
            if !is_next(&header) {
                // Verify the whole frame, because this scan also passes over payload bytes, which could look like a
                // valid header.
                if verified_header(&window.read_at_least(offset, frame_size(&header)).await?, 0)
                    .is_err()
                {
                    offset += FRAME_ALIGN;
                    continue;
                }
                (step.breaks, step.events) = (step.breaks + 1, 0);
            }
            offset += header.frame_len();
            let end = LogEnd::after_frame(&header, offset);
            let segment = SegmentHeader { number, ..*step.segment.header() };
            step.segment = ActiveSegment::resume(segment, end);
            step.events += u64::from(header.event_count);
            if visit(step).is_break() {
                return Ok(step);
            }
        }
    }
    Ok(step)
}

/// Opens a segment, treating unreadable sectors as corruption. Returns `None` if the file is missing.
async fn open_scan(source: &LogFiles<'_>, number: u64) -> Result<Option<ScanBuffer>, BackupError> {
    let Some(file) = source.open(number).await? else { return Ok(None) };
    Ok(Some(ScanBuffer::open(file).await?.on_unreadable(OnUnreadable::Corrupt)))
}
