//! Applies redactions to the segment files of a bucket, and opens segments that may be compacted or half overwritten.

use std::path::Path;
use std::sync::Arc;

use sierradb_io::{DiskError, DiskErrorKind, Entry, File, Io, OpenOptions, mutant, site};

use super::journal::{JOURNAL_NAME, Journal};
use crate::segment::compacted::{CompactError, CompactedFile, remove_temp_file, rewrite};
use crate::segment::file::SegmentFile;
use crate::segment::patch::FramePatch;
use crate::segment::tolerant_read::OnUnreadable;
use crate::segment::view::SegmentView;

#[derive(Debug, thiserror::Error)]
pub(crate) enum OverwriteError {
    /// A disk error that left the segment intact. The redaction can be retried.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Rewriting a compacted segment failed. The segment is intact, and the work can be repeated.
    #[error(transparent)]
    Compacted(#[from] CompactError),
    /// A write or sync of the segment failed. No segment of the bucket may be changed until the process has restarted
    /// and run [`finish_interrupted`].
    #[error(transparent)]
    Segment(DiskError),
}

/// Writes the patches in `journal` to the segment behind `view`. Durable on return.
///
/// # Errors
/// Fails on a disk error. Reads through `view` still return valid frames.
pub(crate) async fn overwrite(
    io: &Io,
    dir: &Path,
    view: &SegmentView,
    journal: Journal,
) -> Result<(), OverwriteError> {
    if let Some(compacted) = view.compacted() {
        io.mark(site!("redaction.in_compacted"));
        let outcome = match rewrite(io, dir, journal.segment, &compacted, &journal.frames).await {
            Ok(replacement) => replacement.install(view).await.map_err(Into::into),
            Err(error) => Err(error.into()),
        };
        remove_temp_file(io, dir, journal.segment).await?;
        return outcome;
    }
    if let Err(error) = io.replace_file(dir, JOURNAL_NAME, journal.encode()).await {
        // Remove the journal in case it reached the disk despite the error. The next startup must not apply it, because
        // by then the unredacted events' tags may have been added to the secondary index again.
        io.remove_if_present(&dir.join(JOURNAL_NAME)).await?;
        return Err(error.into());
    }
    io.mark(site!("redaction.journal_written"));
    let frames: Arc<[FramePatch]> = journal.frames.into();
    view.set_patches(Arc::clone(&frames));
    write_patches(io, view, &frames).await.map_err(OverwriteError::Segment)?;
    view.set_patches(Arc::default());
    Ok(io.remove_if_present(&dir.join(JOURNAL_NAME)).await?)
}

async fn write_patches(io: &Io, file: &dyn File, frames: &[FramePatch]) -> Result<(), DiskError> {
    for frame in frames {
        for (offset, bytes) in frame.writes() {
            file.write_all_at(vec![bytes], offset).await?;
            io.mark(site!("redaction.patched"));
        }
    }
    if mutant!(io, redacted_before_sync) { Ok(()) } else { file.sync_data().await }
}

/// Finishes an interrupted redaction in the bucket directory `dir`, whose listing is `entries`. Also deletes the
/// temporary files of unfinished segment rewrites.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn finish_interrupted(
    io: &Io,
    dir: &Path,
    entries: &[Entry],
    unreadable: OnUnreadable,
) -> Result<(), DiskError> {
    for entry in entries {
        if let Some((SegmentFile::Log, number)) =
            entry.name.strip_suffix(".tmp").and_then(SegmentFile::parse)
        {
            remove_temp_file(io, dir, number).await?;
        }
    }
    if entries.iter().all(|entry| entry.name != JOURNAL_NAME) {
        return Ok(());
    }
    io.mark(site!("redaction.finished_at_startup"));
    // Make the journal's directory entry durable first: if the process was killed, it may exist only in the kernel's
    // cache.
    io.disk().sync_dir(dir).await?;
    if let Some(journal) = Journal::load(io, dir, unreadable).await? {
        let segment_path = dir.join(SegmentFile::Log.name(journal.segment));
        match io.disk().open(&segment_path, OpenOptions::WRITE).await {
            Ok(file) => {
                let patches = journal.valid_patches(file.as_ref(), unreadable).await?;
                write_patches(io, file.as_ref(), &patches).await?
            }
            Err(error) if error.kind == DiskErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    io.remove_if_present(&dir.join(JOURNAL_NAME)).await
}

/// Returns a view of `file`, which is segment `number` of the bucket in `dir`. The view serves frames at their original
/// offsets even if the file is compacted, and applies the patches of an interrupted redaction in memory.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn open_view(
    io: &Io,
    dir: &Path,
    number: u64,
    file: Arc<dyn File>,
    unreadable: OnUnreadable,
) -> Result<Arc<SegmentView>, DiskError> {
    let view = SegmentView::new(Arc::clone(&file));
    let compacted = match CompactedFile::open(file, &dir.join(SegmentFile::Log.name(number))).await
    {
        Err(error) if error.is_unreadable() && unreadable == OnUnreadable::Corrupt => None,
        compacted => compacted?,
    };
    if let Some(compacted) = compacted {
        view.switch_to_compacted(compacted);
    } else if let Some(journal) = Journal::load(io, dir, unreadable).await?
        && journal.segment == number
    {
        view.set_patches(journal.valid_patches(view.as_ref(), unreadable).await?.into());
    }
    Ok(view)
}
