//! Redacts and compacts single segments of a mirror, or of a directory that is being restored.

use std::path::Path;

use sierradb_io::{Io, OpenOptions, site};

use super::error::BackupError;
use super::files::LogFiles;
use super::ranges::Ranges;
use crate::base::limits::{COMPACTION_SHARE_PERCENT, REDACTION_BATCH_EVENTS};
use crate::directory::journal::Journal;
use crate::directory::overwrite::{OverwriteError, overwrite, view_of};
use crate::index::removed::EventSet;
use crate::segment::around::Unreadable;
use crate::segment::compacted::{CompactError, Compactor, remove_draft};
use crate::segment::event_codec::EventFlags;
use crate::segment::file::{ActiveSegment, SegmentFile};
use crate::segment::view::SegmentView;

/// Redacts the `erased` events of a segment, and returns its sequences and its end. This is durable on return.
///
/// # Errors
/// [`BackupError::NoFrame`] if the segment is corrupt, or the disk's.
pub(super) async fn redact_segment(
    log: &LogFiles<'_>,
    number: u64,
    erased: &EventSet,
) -> Result<(Ranges, ActiveSegment), BackupError> {
    // Each pass redacts one batch of frames, which the next pass finds unchanged.
    let mut from = 0;
    loop {
        let (mut ranges, mut frames, mut events) = (Ranges::default(), Vec::new(), 0);
        let scanned = log.scan(number, |frame| {
            ranges.add(&frame.header);
            if events < REDACTION_BATCH_EVENTS
                && frame.offset >= from
                && let Some(redacted) = erased.redact(frame)
            {
                events += usize::from(frame.header.event_count);
                frames.push(redacted.into_patch());
            }
        });
        let end = scanned.await?;
        if let Some(last) = frames.last() {
            from = last.place.end;
            write(log, Journal { segment: number, frames }).await?;
        }
        if events < REDACTION_BATCH_EVENTS {
            return Ok((ranges, end));
        }
    }
}

async fn write(log: &LogFiles<'_>, journal: Journal) -> Result<(), BackupError> {
    let path = log.path(journal.segment);
    let file = log.io.disk().open(&path, OpenOptions::WRITE).await?;
    let view = view_of(log.io, (&log.dir, journal.segment), file, Unreadable::Fails).await?;
    log.io.mark(site!("backup.segment_redacted"));
    overwrite(log.io, &log.dir, &view, journal).await.map_err(|error| match error {
        OverwriteError::Disk(error) | OverwriteError::Segment(error) => error.into(),
        OverwriteError::Compacted(error) => failure(&path, error),
    })
}

/// Whether a segment of `len` bytes has enough filler to be compacted.
pub(super) fn is_worth_compacting(filler_bytes: u64, len: u64) -> bool {
    100 * filler_bytes >= COMPACTION_SHARE_PERCENT * len
}

/// Compacts a full, plain segment of the bucket in `dir`. No event loses its content. This is durable on return.
pub(super) async fn compact_segment(io: &Io, dir: &Path, number: u64) -> Result<(), BackupError> {
    let path = dir.join(SegmentFile::Log.name(number));
    let view = SegmentView::new(io.disk().open(&path, OpenOptions::READ).await?);
    let compacted = async {
        let mut compactor = Compactor::begin(io, dir, number, view.clone()).await?;
        while !compactor.step(|_, _| EventFlags::NONE).await? {}
        Ok(compactor.finish().install(&view).await?)
    };
    let outcome = compacted.await;
    remove_draft(io, dir, number).await?;
    io.mark(site!("backup.segment_compacted"));
    outcome.map_err(|error| failure(&path, error))
}

fn failure(path: &Path, error: CompactError) -> BackupError {
    match error {
        CompactError::Disk(error) => error.into(),
        error => BackupError::Compaction { path: path.to_owned(), cause: error.to_string() },
    }
}
