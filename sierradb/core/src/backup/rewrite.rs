//! Redacts and compacts individual segments of a backup, or of a data directory that is being restored.

use std::path::Path;

use bytes::Bytes;
use sierradb_io::{Io, OpenOptions, site};

use super::LogPlace;
use super::error::BackupError;
use super::files::{LogFiles, MISSING, TOO_SHORT};
use super::ranges::SequenceRanges;
use crate::base::knobs::REDACTION_BATCH_EVENTS;
use crate::directory::journal::Journal;
use crate::directory::overwrite::{OverwriteError, open_view, overwrite};
use crate::index::removed::{EventSet, RemovalState};
use crate::segment::compacted::{CompactError, compact_file, compact_within};
use crate::segment::file::{ActiveSegment, SegmentFile};
use crate::segment::frame::{self, Frame};
use crate::segment::patch::{FramePatch, overlapping};
use crate::segment::redact::redact;
use crate::segment::tolerant_read::OnUnreadable;

pub(super) struct RedactedSegment {
    pub(super) ranges: SequenceRanges,
    pub(super) end: ActiveSegment,
    /// Whether the segment still held content of the erased events.
    pub(super) is_changed: bool,
}

/// Redacts the `erased` events in a segment. Durable on return.
///
/// # Errors
/// Fails with [`BackupError::NoFrame`] if the segment is corrupt, or with a disk error.
pub(super) async fn redact_segment(
    log: &LogFiles<'_>,
    number: u64,
    erased: &EventSet,
) -> Result<RedactedSegment, BackupError> {
    let max_events =
        log.io.knob(site!("backup.redaction_batch"), REDACTION_BATCH_EVENTS.get() as u64, 8);
    let mut batch =
        RedactionBatch { log, number, erased, max_events, frames: Vec::new(), events: 0 };
    let place_of = |frame: &Frame| LogPlace {
        segment: number,
        offset: frame.offset,
        index: frame.header.index,
        ..log.end.position()
    };
    // Verify the whole segment before the first write. This scan also collects the first batch of redactions, so only
    // later frames are read twice.
    let (mut ranges, mut rest) = (SequenceRanges::default(), None);
    let scanned = log.scan(number, |frame| {
        ranges.add(&frame.header);
        if batch.is_full() {
            rest.get_or_insert_with(|| place_of(frame));
        } else {
            batch.add(frame);
        }
    });
    let end = scanned.await?;
    let is_changed = batch.events > 0;
    let (mut reader, end_offset) = (log.reader(), end.end().end_offset);
    while let Some(place) = rest.as_mut().filter(|it| it.offset < end_offset) {
        let frames = reader.frames(*place).await?.ok_or_else(|| place.no_frame_error(TOO_SHORT))?;
        for frame in
            frame::decode_all(&frames.bytes).take_while(|it| it.header.index < end.end().next_index)
        {
            if batch.is_full() {
                batch.flush().await?;
            }
            let frame = Frame { offset: place.offset, ..frame };
            batch.add(&frame);
            (place.offset, place.index) = (frame.end_offset(), frame.header.index + 1);
        }
    }
    batch.flush().await?;
    Ok(RedactedSegment { ranges, end, is_changed })
}

/// A batch of redacted frames from one segment, which are written together in a single journaled overwrite.
struct RedactionBatch<'a> {
    log: &'a LogFiles<'a>,
    number: u64,
    erased: &'a EventSet,
    max_events: u64,
    frames: Vec<FramePatch>,
    events: u64,
}

impl RedactionBatch<'_> {
    fn is_full(&self) -> bool {
        self.events >= self.max_events
    }

    fn add(&mut self, frame: &Frame) {
        if let Some(redacted) = self.erased.redact(frame) {
            self.events += u64::from(frame.header.event_count);
            self.frames.push(redacted.into_patch());
        }
    }

    async fn flush(&mut self) -> Result<(), BackupError> {
        if std::mem::take(&mut self.events) == 0 {
            return Ok(());
        }
        let frames = std::mem::take(&mut self.frames);
        apply_journal(self.log, Journal { segment: self.number, frames }).await
    }
}

async fn apply_journal(log: &LogFiles<'_>, journal: Journal) -> Result<(), BackupError> {
    let _appends = match journal.segment >= log.end.last_segment() {
        true => Some(log.append_lock.lock().await),
        false => None,
    };
    if let Some(objects) = &log.objects {
        let patch = |start, frames: &Bytes| {
            let mut frames = frames.to_vec();
            for patch in overlapping(&journal.frames, start..start + frames.len() as u64) {
                patch.apply(&mut frames, start);
            }
            frames
        };
        let is_affected = |place| !overlapping(&journal.frames, place).is_empty();
        log.io.mark(site!("backup.segment_redacted"));
        return objects.rewrite((log.bucket_id(), journal.segment), &is_affected, &patch).await;
    }
    let path = log.path(journal.segment);
    let file = log.io.disk().open(&path, OpenOptions::WRITE).await?;
    let view = open_view(log.io, &log.dir, journal.segment, file, OnUnreadable::Fail).await?;
    log.io.mark(site!("backup.segment_redacted"));
    overwrite(log.io, &log.dir, &view, journal).await.map_err(|error| match error {
        OverwriteError::Disk(error) | OverwriteError::Segment(error) => error.into(),
        OverwriteError::Compacted(error) => to_backup_error(&path, error),
    })
}

/// Compacts a full, uncompacted segment of the bucket in `dir`, dropping the content of the events that `removed` lists
/// as permanently trimmed. Durable on return.
pub(super) async fn compact_segment(
    io: &Io,
    dir: &Path,
    number: u64,
    removed: &RemovalState,
) -> Result<(), BackupError> {
    let name = SegmentFile::Log.name(number);
    let flags_of = |partition, sequence| removed.permanent_flags(partition, sequence);
    let outcome = compact_file(io, dir, &name, number, flags_of).await;
    io.mark(site!("backup.segment_compacted"));
    outcome.map_err(|error| to_backup_error(&dir.join(name), error))
}

/// Like [`compact_segment`], but for any full segment of a backup, and however little that saves.
///
/// # Errors
/// Fails with [`BackupError::NoFrame`] if the segment is corrupt, or with a disk error.
pub(super) async fn prune_segment(
    log: &LogFiles<'_>,
    number: u64,
    removed: &RemovalState,
) -> Result<(), BackupError> {
    let place = LogPlace { segment: number, offset: 0, ..log.end.position() };
    let flags_of = |partition, sequence| removed.permanent_flags(partition, sequence);
    if let Some(objects) = &log.objects {
        let prune = |_, frames: &Bytes| {
            let mut pruned = frames.to_vec();
            for frame in frame::decode_all(frames) {
                if let Ok(Some(redacted)) =
                    redact(&frame, |it| flags_of(frame.header.partition, it))
                {
                    redacted.into_patch().apply(&mut pruned, 0);
                }
            }
            pruned
        };
        return objects.rewrite((log.bucket_id(), number), &|_| true, &prune).await;
    }
    let name = SegmentFile::Log.name(number);
    let source = log.open(number).await?.ok_or_else(|| place.no_frame_error(MISSING))?;
    let outcome = compact_within(log.io, &log.dir, &name, number, source, u64::MAX, flags_of).await;
    outcome.map_err(|error| match error {
        CompactError::Header(_) | CompactError::Frames(_) => place.no_frame_error(error),
        error => to_backup_error(&log.path(number), error),
    })
}

fn to_backup_error(path: &Path, error: CompactError) -> BackupError {
    match error {
        CompactError::Disk(error) => error.into(),
        error => BackupError::Compaction { path: path.to_owned(), cause: error.to_string() },
    }
}
