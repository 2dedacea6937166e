//! Opens segment files for tools that work without a running store. The files may be compacted or half overwritten.

use std::path::Path;
use std::sync::Arc;

use sierradb_io::{DiskError, Io, OpenOptions};

use super::log_ends::list_dir;
use super::overwrite::{finish_interrupted, open_view};
use crate::base::limits::{START_READ_ATTEMPTS, START_READ_PAUSE};
use crate::segment::compacted::expand;
use crate::segment::file::SegmentFile;
use crate::segment::tolerant_read::OnUnreadable;
use crate::segment::view::SegmentView;

/// Opens a segment file, which may be a renamed copy. Frames are read at their original offsets even if the segment is
/// compacted.
///
/// # Errors
/// Fails if the file is missing, or on a disk error.
pub(crate) async fn open_segment(
    io: &Io,
    path: &Path,
    options: OpenOptions,
) -> Result<Arc<SegmentView>, DiskError> {
    open_with(io, path, options, OnUnreadable::Corrupt).await
}

/// Opens a segment for writing. A compacted segment is expanded first, so that the file can be truncated or extended.
///
/// # Errors
/// Fails if the file is missing, or on a disk error.
pub(crate) async fn open_expanded(
    io: &Io,
    dir: &Path,
    number: u64,
) -> Result<Arc<SegmentView>, DiskError> {
    let path = dir.join(SegmentFile::Log.name(number));
    let view =
        with_retries(io, |unreadable| open_with(io, &path, OpenOptions::WRITE, unreadable)).await?;
    expand(io, dir, number, &view).await?;
    Ok(view)
}

/// Finishes an interrupted redaction in the bucket in `dir`. An offline tool must call this before it changes a
/// segment.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn finish_overwrite(io: &Io, dir: &Path) -> Result<(), DiskError> {
    let entries = list_dir(io, dir).await?;
    with_retries(io, |unreadable| finish_interrupted(io, dir, &entries, unreadable)).await
}

async fn open_with(
    io: &Io,
    path: &Path,
    options: OpenOptions,
    unreadable: OnUnreadable,
) -> Result<Arc<SegmentView>, DiskError> {
    let file = io.disk().open(path, options).await?;
    // Assume segment 1 if the file name has no segment number. A wrong number is harmless, because the redaction
    // journal's patches are applied only where they produce a valid frame.
    let parsed = path.file_name().and_then(|name| SegmentFile::parse(name.to_str()?));
    let number = parsed.map_or(1, |(_, number)| number);
    open_view(io, path.parent().unwrap_or(path), number, file, unreadable).await
}

/// Runs `attempt`, and retries it after read errors. Only the final attempt treats unreadable data as corruption.
async fn with_retries<T, F: Future<Output = Result<T, DiskError>>>(
    io: &Io,
    attempt: impl Fn(OnUnreadable) -> F,
) -> Result<T, DiskError> {
    for _ in 0..START_READ_ATTEMPTS {
        match attempt(OnUnreadable::Fail).await {
            Err(error) if error.is_unreadable() => {}
            outcome => return outcome,
        }
        io.sleep(START_READ_PAUSE).await;
    }
    attempt(OnUnreadable::Corrupt).await
}
