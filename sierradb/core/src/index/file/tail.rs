//! Reads the last pages of an `.idx` file, which are needed to open it.

use bytes::Bytes;
use sierradb_io::{DiskError, File};

use super::footer::{Footer, FooterError};
use super::page::{PAGE_LEN, PageId, Section, entries};
use super::page_reader::IndexError;
use crate::cache::cached_file::read;

/// The size of the first read when an index file is opened. For a typical segment it covers the footer, the fences and
/// the partition table.
const TAIL_LEN: u64 = 64 << 10;

pub(crate) struct TailPages {
    bytes: Bytes,
    first_page: u32,
    /// Pages of the whole file.
    pub(crate) pages: u32,
}

impl TailPages {
    /// Reads the last `TAIL_LEN` bytes of the file.
    ///
    /// # Errors
    /// Fails on a disk error, or if the file is empty or not a whole number of pages.
    pub(crate) async fn read(file: &dyn File) -> Result<Self, IndexError> {
        let len = file.len().await?;
        let page_len = u64::try_from(PAGE_LEN).unwrap_or(1);
        let pages = u32::try_from(len / page_len).ok().filter(|_| len.is_multiple_of(page_len));
        let pages =
            pages.filter(|pages| *pages > 0).ok_or(IndexError::Footer(FooterError::Content {
                what: "the file is empty or not a whole number of pages",
            }))?;
        let first = len.saturating_sub(TAIL_LEN);
        let first_page = u32::try_from(first / page_len).unwrap_or(0);
        Ok(Self { bytes: Self::read_pages(file, first_page, pages).await?, first_page, pages })
    }

    /// Extends the tail back to `page` with a second read, if necessary.
    pub(crate) async fn extend_to(self, file: &dyn File, page: u32) -> Result<Self, DiskError> {
        if page >= self.first_page {
            return Ok(self);
        }
        let bytes = Self::read_pages(file, page, self.pages).await?;
        Ok(Self { bytes, first_page: page, pages: self.pages })
    }

    async fn read_pages(file: &dyn File, first: u32, end: u32) -> Result<Bytes, DiskError> {
        let pages = usize::try_from(end - first).unwrap_or(0);
        let offset = u64::from(first) * u64::try_from(PAGE_LEN).unwrap_or(1);
        read(file, offset, pages.saturating_mul(PAGE_LEN)).await
    }

    fn page(&self, page: u32) -> &[u8] {
        let nth = page.checked_sub(self.first_page).and_then(|nth| usize::try_from(nth).ok());
        nth.and_then(|nth| self.bytes.chunks(PAGE_LEN).nth(nth)).unwrap_or_default()
    }

    /// The page that holds the footer.
    pub(crate) fn last_page(&self) -> &[u8] {
        self.page(self.pages - 1)
    }

    /// Verifies the pages of `section`, which must be among the loaded pages, and returns their entries.
    pub(crate) fn section(&self, footer: &Footer, section: Section) -> Result<Vec<u8>, IndexError> {
        let extent = footer.extent(section);
        let mut joined = Vec::new();
        for page in extent.first_page..extent.first_page.saturating_add(extent.pages) {
            let place = PageId { segment_number: footer.segment_number, page };
            let bytes = self.page(page);
            let found = place.verify(bytes).and_then(|()| entries(bytes, section));
            joined.extend(found.map_err(|fault| IndexError::Corrupt { section, page, fault })?);
        }
        Ok(joined)
    }
}
