//! Saves the data that a repair removes in the bucket's `damaged/` directory.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, DiskErrorKind, File, Io, OpenOptions};

use crate::base::knobs::REPAIR_COPY_BYTES;
use crate::base::limits::{START_READ_ATTEMPTS, START_READ_PAUSE};
use crate::directory::corrupt_copies::COPIES_DIR_NAME;
use crate::segment::tolerant_read::TolerantReader;

/// Returns an unused path in `damaged/` of the bucket directory `dir`, creating `damaged/` if needed.
async fn unused_path(io: &Io, dir: &Path, name: &str) -> Result<PathBuf, DiskError> {
    let kept = make_dir(io, dir).await?;
    let taken = io.disk().list(&kept).await?;
    let is_taken = |name: &str| taken.iter().any(|entry| entry.name == name);
    let mut free = name.to_owned();
    let mut count = 1u32;
    while is_taken(&free) {
        count = count.saturating_add(1);
        free = format!("{name}.{count}");
    }
    Ok(kept.join(free))
}

/// Durably creates `damaged/` in the bucket directory `dir` if it is missing, and returns its path.
///
/// # Errors
/// Fails on a disk error.
pub(super) async fn make_dir(io: &Io, dir: &Path) -> Result<PathBuf, DiskError> {
    let kept = dir.join(COPIES_DIR_NAME);
    match io.disk().create_dir(&kept).await {
        Ok(()) => io.disk().sync_dir(dir).await?,
        Err(error) if error.kind == DiskErrorKind::Exists => {}
        Err(error) => return Err(error),
    }
    Ok(kept)
}

/// Durably copies the bytes `from..to` of `file` into `damaged/`, except for unreadable pages.
///
/// # Errors
/// Fails on a disk error, including a full disk. The repair then removes nothing.
pub(super) async fn copy_range(
    io: &Io,
    dir: &Path,
    segment: u64,
    file: &Arc<dyn File>,
    from: u64,
    to: u64,
) -> Result<(), DiskError> {
    let place = unused_path(io, dir, &format!("{segment:010}-{from}.bin")).await?;
    let copy = io.disk().open(&place, OpenOptions::CREATE_NEW).await?;
    let mut at = from;
    while at < to {
        let len = usize::try_from((to - at).min(REPAIR_COPY_BYTES.get())).unwrap_or(usize::MAX);
        let bytes = read_with_retries(io, file, at, len).await?;
        let read = u64::try_from(bytes.len()).unwrap_or(u64::MAX);
        if read == 0 {
            break;
        }
        copy.write_all_at(vec![bytes], at - from).await?;
        at += read;
    }
    copy.sync_data().await?;
    io.disk().sync_dir(&dir.join(COPIES_DIR_NAME)).await
}

/// Reads `len` bytes at `offset` for the copy in `damaged/`. Retries unreadable pages, because the repair removes the
/// original afterwards.
async fn read_with_retries(
    io: &Io,
    file: &Arc<dyn File>,
    offset: u64,
    len: usize,
) -> Result<Bytes, DiskError> {
    let mut attempts = 0;
    loop {
        let mut around = TolerantReader::for_rescan();
        let bytes = around.read_bytes(file.as_ref(), offset, len).await?;
        attempts += 1;
        if around.error_in(offset, u64::MAX).is_none() || attempts > START_READ_ATTEMPTS {
            return Ok(bytes);
        }
        io.sleep(START_READ_PAUSE).await;
    }
}

/// Durably moves a file of the bucket into `damaged/`.
///
/// # Errors
/// Fails on a disk error.
pub(super) async fn move_file(io: &Io, dir: &Path, name: &str) -> Result<(), DiskError> {
    let place = unused_path(io, dir, name).await?;
    io.disk().rename(&dir.join(name), &place).await?;
    io.disk().sync_dir(&dir.join(COPIES_DIR_NAME)).await?;
    io.disk().sync_dir(dir).await
}
