//! Reads that skip unreadable pages, so that one bad sector does not abort a startup, a verification or a repair.
//!
//! Kernels read whole pages, hence a page is the smallest hole. Its place is taken by bytes that no frame and no header
//! consists of, and that are not zero: zeros would say that nothing was ever written there. Those who serve events do not
//! read like this, they report the disk's error.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, File};

use crate::base::limits::MAX_UNREADABLE_PAGES;

/// Stands for each byte that cannot be read.
pub(super) const UNREADABLE: u8 = 0xdb;

/// What is read, or cannot be read, as a whole.
pub(crate) const PAGE_BYTES: u64 = 4 << 10;

/// What becomes of a look at a file once the disk cannot read some of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unreadable {
    /// It ends with the disk's error: another attempt may succeed.
    Fails,
    /// It goes on behind that place, which is damaged.
    IsDamage,
}

/// What one look at a file could not read.
#[derive(Debug, Default)]
pub(crate) struct Around {
    /// By number of the page.
    errors: BTreeMap<u64, DiskError>,
    /// Something could be read: so it is not the disk as a whole that fails.
    has_read: bool,
}

impl Around {
    /// For another look at a file of which something could be read before.
    pub(crate) fn again() -> Self {
        Self { has_read: true, ..Self::default() }
    }

    /// Fills `buffer` from `offset` on, as [`File::read_at`] does.
    ///
    /// # Errors
    /// The disk's, if it has read nothing yet for this look, or if more than [`MAX_UNREADABLE_PAGES`] cannot be read.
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
                let (found, read) = self.by_pages(file, (buffer, len), offset).await;
                let read = if self.has_read { read } else { Err(error) };
                (found, read)
            }
            (buffer, read) => {
                self.has_read |= read.is_ok();
                (buffer, read)
            }
        }
    }

    async fn by_pages(
        &mut self,
        file: &dyn File,
        (mut found, len): (BytesMut, usize),
        offset: u64,
    ) -> (BytesMut, Result<usize, DiskError>) {
        found.clear();
        while found.len() < len {
            let at = offset + wide(found.len());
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

    /// The same for up to `len` bytes, fewer only at the end of the file.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub(crate) async fn bytes(
        &mut self,
        file: &dyn File,
        offset: u64,
        len: usize,
    ) -> Result<Bytes, DiskError> {
        let (mut buffer, read) = self.read(file, BytesMut::zeroed(len), offset).await;
        buffer.truncate(read?);
        Ok(buffer.freeze())
    }

    /// Why something in a range could not be read, if that is so.
    pub(crate) fn error_in(&self, offset: u64, len: u64) -> Option<&DiskError> {
        let pages = offset / PAGE_BYTES..offset.saturating_add(len).div_ceil(PAGE_BYTES);
        let is_known = !self.errors.is_empty() && pages.start < pages.end;
        is_known.then(|| self.errors.range(pages).next().map(|(_, error)| error)).flatten()
    }

    /// Where the page at `offset` ends, if it could not be read.
    pub(crate) fn end_of_unreadable(&self, offset: u64) -> Option<u64> {
        self.error_in(offset, 1).map(|_| (offset / PAGE_BYTES + 1) * PAGE_BYTES)
    }
}

fn wide(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
