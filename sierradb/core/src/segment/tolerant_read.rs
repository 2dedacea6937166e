//! Reads that skip unreadable pages, so that one bad sector does not abort a startup, a verification or a repair.
//!
//! Kernels read whole pages, so a page is the smallest unreadable unit. It is replaced by a byte pattern that is no
//! valid frame or header. The pattern is non-zero, because zeros would mean that nothing was written there. Reads for
//! clients do not use this module; they report the disk error.
//!
//! If such a page lies after the clean end of a log, recovery truncates the file. The page is then rewritten in full
//! before an append uses part of it, which lets the disk remap it.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, File};

use crate::base::limits::MAX_UNREADABLE_PAGES;

/// The value substituted for each unreadable byte.
pub(crate) const UNREADABLE: u8 = 0xdb;

/// The page size. A page is either entirely readable or entirely unreadable.
pub(crate) const PAGE_BYTES: u64 = 4 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnUnreadable {
    /// The scan fails with the disk error. A retry may succeed.
    Fail,
    /// The scan treats the unreadable bytes as corrupt, and continues after them.
    Corrupt,
}

/// The unreadable pages found during one scan of a file.
#[derive(Debug, Default)]
pub(crate) struct TolerantReader {
    /// The error for each unreadable page, by page number.
    errors: BTreeMap<u64, DiskError>,
    /// Whether any read has succeeded, which shows that the whole disk has not failed.
    has_read: bool,
}

impl TolerantReader {
    /// Starts a new scan of a file that is already known to be partly readable.
    pub(crate) fn for_rescan() -> Self {
        Self { has_read: true, ..Self::default() }
    }

    /// Fills `buffer` from `offset` on, as [`File::read_at`] does.
    ///
    /// # Errors
    /// Returns the disk error if no read of this scan has succeeded, or if more than [`MAX_UNREADABLE_PAGES`] are
    /// unreadable.
    pub(crate) async fn read(
        &mut self,
        file: &dyn File,
        buffer: BytesMut,
        offset: u64,
    ) -> (BytesMut, Result<usize, DiskError>) {
        let len = buffer.len();
        match file.read_at(buffer, offset).await {
            (buffer, Err(error)) if error.is_unreadable() => {
                tracing::warn!(%error, "failed to read part of a file; retrying page by page and skipping unreadable pages. Check the disk");
                let (found, read) = self.read_by_page(file, buffer, len, offset).await;
                let read = if self.has_read { read } else { Err(error) };
                (found, read)
            }
            (buffer, read) => {
                self.has_read |= read.is_ok();
                (buffer, read)
            }
        }
    }

    async fn read_by_page(
        &mut self,
        file: &dyn File,
        mut found: BytesMut,
        len: usize,
        offset: u64,
    ) -> (BytesMut, Result<usize, DiskError>) {
        found.clear();
        while found.len() < len {
            let at = offset + to_u64(found.len());
            let page = at / PAGE_BYTES;
            let left = usize::try_from((page + 1) * PAGE_BYTES - at).unwrap_or(usize::MAX);
            let part = left.min(len - found.len());
            match file.read_at(BytesMut::zeroed(part), at).await {
                (bytes, Ok(count)) => {
                    self.has_read = true;
                    found.extend_from_slice(bytes.get(..count).unwrap_or(&bytes));
                    if count < part {
                        break; // the end of the file
                    }
                }
                (_, Err(error)) => {
                    let is_one_more = !self.errors.contains_key(&page);
                    let is_full = is_one_more && self.errors.len() >= MAX_UNREADABLE_PAGES;
                    if !error.is_unreadable() || is_full {
                        return (found, Err(error));
                    }
                    self.errors.insert(page, error);
                    found.resize(found.len() + part, UNREADABLE);
                }
            }
        }
        let count = found.len();
        (found, Ok(count))
    }

    /// Reads `len` bytes into a new buffer, or fewer at the end of the file.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(crate) async fn read_bytes(
        &mut self,
        file: &dyn File,
        offset: u64,
        len: usize,
    ) -> Result<Bytes, DiskError> {
        let (mut buffer, read) = self.read(file, BytesMut::zeroed(len), offset).await;
        buffer.truncate(read?);
        Ok(buffer.freeze())
    }

    /// Returns the error of the first unreadable page in a range, if any.
    pub(crate) fn error_in(&self, offset: u64, len: u64) -> Option<&DiskError> {
        let pages = offset / PAGE_BYTES..offset.saturating_add(len).div_ceil(PAGE_BYTES);
        let is_known = !self.errors.is_empty() && pages.start < pages.end;
        is_known.then(|| self.errors.range(pages).next().map(|(_, error)| error)).flatten()
    }

    /// Returns the end offset of the page that contains `offset`, if that page was unreadable.
    pub(crate) fn end_of_unreadable(&self, offset: u64) -> Option<u64> {
        self.error_in(offset, 1).map(|_| (offset / PAGE_BYTES + 1) * PAGE_BYTES)
    }
}

fn to_u64(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
