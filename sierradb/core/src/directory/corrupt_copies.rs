//! Saves copies of the bytes that recovery or repair removes from a log, in the folder `damaged/`.
//!
//! Recovery and replicas keep at most 64 MiB per bucket there, and 32 MiB per copy. If there is no room for a copy,
//! they log that and continue. `sierradb repair` saves everything that it removes, and stops if it cannot.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use sierradb_io::{DiskError, DiskErrorKind, File, Io, OpenOptions, site};

use crate::base::limits::{MAX_DAMAGED_BYTES, MAX_DAMAGED_COPY_BYTES};
use crate::segment::tolerant_read::TolerantReader;

/// The name of the bucket subdirectory that stores data removed from the log by recovery or repair.
pub(crate) const COPIES_DIR_NAME: &str = "damaged";

const COPY_SUFFIX: &str = ".copy.bin";

/// Copies `range` of `file` to `damaged/<segment>-<offset>.copy.bin`, omitting trailing zeros and unreadable data. This
/// is best effort: if the copy cannot be stored, a warning is logged.
///
/// # Errors
/// Fails if the range cannot be read.
pub(crate) async fn save_copy(
    io: &Io,
    dir: &Path,
    segment: u64,
    file: &Arc<dyn File>,
    range: Range<u64>,
) -> Result<(), DiskError> {
    let offset = range.start;
    let left = range.end.saturating_sub(offset).min(MAX_DAMAGED_COPY_BYTES);
    let len = usize::try_from(left).unwrap_or(usize::MAX);
    let buffer = BytesMut::zeroed(len);
    let (mut bytes, read) = TolerantReader::for_rescan().read(file.as_ref(), buffer, offset).await;
    read?;
    let used = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    bytes.truncate(used);
    if used == 0 {
        return Ok(());
    }
    if let Err(error) = store(io, dir, &format!("{segment:010}-{offset}{COPY_SUFFIX}"), bytes).await
    {
        io.mark(site!("recovery.copy_left_out"));
        tracing::warn!(segment, offset, %error, "failed to save a diagnostic copy of discarded log bytes in damaged/; continuing without it. Check the disk");
    }
    Ok(())
}

async fn store(io: &Io, dir: &Path, name: &str, bytes: BytesMut) -> Result<(), DiskError> {
    let kept = dir.join(COPIES_DIR_NAME);
    match io.disk().create_dir(&kept).await {
        Ok(()) => io.disk().sync_dir(dir).await?,
        Err(error) if error.kind == DiskErrorKind::Exists => {}
        Err(error) => return Err(error),
    }
    let total: u64 = io.disk().list(&kept).await?.iter().map(|entry| entry.len).sum();
    if total.saturating_add(u64::try_from(bytes.len()).unwrap_or(u64::MAX)) > MAX_DAMAGED_BYTES {
        tracing::warn!(%name, total, "damaged/ has reached its size limit, so discarded log bytes were not copied; delete old files there to make room");
        return Ok(());
    }
    let file = io.disk().open(&kept.join(name), OpenOptions::OPEN_OR_CREATE).await?;
    file.set_len(0).await?;
    file.write_all_at(vec![bytes.freeze()], 0).await?;
    file.sync_data().await?;
    io.disk().sync_dir(&kept).await
}

/// Whether a file in `damaged/` is only a diagnostic copy. The other files may be from `sierradb repair`, and can hold the
/// only copy of acknowledged events.
pub(crate) fn is_copy(name: &str) -> bool {
    name.ends_with(COPY_SUFFIX)
}

/// Durably deletes the diagnostic copies in `damaged/`, because they may hold erased content.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn delete_copies(io: &Io, dir: &Path) -> Result<(), DiskError> {
    let kept = dir.join(COPIES_DIR_NAME);
    let entries = match io.disk().list(&kept).await {
        Err(error) if error.kind == DiskErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries.iter().filter(|entry| is_copy(&entry.name)) {
        io.remove_if_present(&kept.join(&entry.name)).await?;
    }
    io.disk().sync_dir(&kept).await
}
