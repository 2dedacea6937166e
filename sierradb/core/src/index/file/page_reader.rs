//! Reads the pages of one `.idx` file through the block cache.
//!
//! Each page is cached separately and verified when it is loaded, so a cache hit needs no checksum. Reads of whole
//! sections bypass the cache.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use sierradb_io::{DiskError, File};

use super::footer::FooterError;
use super::page::{BODY_LEN, Extent, HEADER_LEN, PAGE_LEN, PageError, PageId, Section, entries};
use crate::base::knobs::SECTION_READ_PAGES;
use crate::cache::block_cache::{BlockCache, BlockKey, BlockLookup, FileId};
use crate::cache::cached_file::{read, try_read};
use crate::segment::reader::ReadFailure;

/// The page length as `u64`, for computing file offsets.
const PAGE_STEP: u64 = 4096;

const _: () = assert!(PAGE_LEN == 4096);

/// An error from reading an index. The caller should fall back to the segment and rebuild the index.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IndexError {
    #[error("failed to read the index")]
    Disk(#[from] DiskError),
    /// The footer page is invalid, so the file cannot be opened.
    #[error("invalid index footer")]
    Footer(#[source] FooterError),
    #[error("corrupt index page {page} (section {section})")]
    Corrupt {
        section: Section,
        page: u32,
        #[source]
        fault: PageError,
    },
    /// The index file is intact, but was built for a different segment or for different contents of this segment.
    #[error("the index does not match its segment: {field} is {found}, expected {expected}")]
    Mismatch { field: &'static str, expected: u64, found: u64 },
}

impl ReadFailure for IndexError {
    fn fd_limit_error(&self) -> Option<&DiskError> {
        if let Self::Disk(error) = self { error.fd_limit_error() } else { None }
    }
}

impl IndexError {
    /// Builds the error for a page with a valid checksum but impossible content.
    pub(crate) fn invalid(section: Section, page: u32, what: &'static str) -> Self {
        Self::Corrupt { section, page, fault: PageError::Content { what } }
    }
}

/// Reads and verifies the pages of one index file through the block cache.
pub(crate) struct PageReader {
    file: Arc<dyn File>,
    cache: Arc<BlockCache>,
    id: FileId,
    segment_number: u64,
    count: u32,
}

impl PageReader {
    /// Wraps an index file with `count` pages. `segment_number` is an input of each page's checksum.
    pub(crate) fn new(
        file: Arc<dyn File>,
        cache: Arc<BlockCache>,
        segment_number: u64,
        count: u32,
    ) -> Self {
        let id = cache.next_file_id();
        Self { file, cache, id, segment_number, count }
    }

    pub(crate) fn file(&self) -> &dyn File {
        self.file.as_ref()
    }

    pub(crate) fn page_count(&self) -> u32 {
        self.count
    }

    /// Returns the entries of a page, or `None` if the read would block or the page is corrupt.
    pub(crate) fn try_entries(&self, section: Section, page: u32) -> Option<Bytes> {
        let bytes = match self.cache.get_or_claim(self.cache_key(page)) {
            BlockLookup::Hit(bytes) => bytes,
            BlockLookup::Wait(_) => return None,
            BlockLookup::Load(flight) => {
                let bytes = try_read(self.file(), u64::from(page) * PAGE_STEP, PAGE_LEN).ok()??;
                self.verify(page, &bytes).ok()?;
                flight.complete(bytes.clone());
                bytes
            }
        };
        page_entries(bytes, section, page).ok()
    }

    /// Reads the entries of a page through the block cache.
    ///
    /// # Errors
    /// Fails on a disk error or if the page is corrupt.
    pub(crate) async fn entries(&self, section: Section, page: u32) -> Result<Bytes, IndexError> {
        let bytes =
            self.cache.get_or_load(self.cache_key(page), || self.load(section, page)).await?;
        page_entries(bytes, section, page)
    }

    /// Whether a [derived](Self::derived) value of `len` bytes would be cached.
    pub(crate) fn can_cache(&self, len: u64) -> bool {
        self.cache.can_hold(len)
    }

    /// Returns the one value that is computed from this file and cached like a page. Calls `compute` on a miss.
    ///
    /// # Errors
    /// Returns the error of `compute`.
    pub(crate) async fn derived<F: Future<Output = Result<Bytes, IndexError>>>(
        &self,
        compute: impl FnOnce() -> F,
    ) -> Result<Bytes, IndexError> {
        self.cache.get_or_load(BlockKey { file: self.id, block: u64::MAX }, compute).await
    }

    /// Reads the entries of a page, bypassing the cache.
    ///
    /// # Errors
    /// Fails on a disk error or if the page is corrupt.
    pub(crate) async fn entries_uncached(
        &self,
        section: Section,
        page: u32,
    ) -> Result<Bytes, IndexError> {
        page_entries(self.load(section, page).await?, section, page)
    }

    /// Reads all entries of a section, bypassing the cache.
    ///
    /// # Errors
    /// Fails on a disk error or a corrupt page.
    pub(crate) async fn read_section(
        &self,
        section: Section,
        extent: Extent,
    ) -> Result<Vec<u8>, IndexError> {
        let mut reader = self.section_reader(section, extent);
        let mut all = Vec::with_capacity(extent.pages as usize * BODY_LEN);
        while reader.read(self.file(), &mut all).await? {}
        all.shrink_to_fit();
        Ok(all)
    }

    pub(crate) fn section_reader(&self, section: Section, extent: Extent) -> SectionReader {
        SectionReader::new(self.segment_number, section, extent)
    }

    async fn load(&self, section: Section, page: u32) -> Result<Bytes, IndexError> {
        let bytes = read(self.file(), u64::from(page) * PAGE_STEP, PAGE_LEN).await?;
        self.verify(page, &bytes).map_err(|fault| IndexError::Corrupt { section, page, fault })?;
        Ok(bytes)
    }

    fn cache_key(&self, page: u32) -> BlockKey {
        BlockKey { file: self.id, block: page.into() }
    }

    fn verify(&self, page: u32, bytes: &[u8]) -> Result<(), PageError> {
        let place = PageId { segment_number: self.segment_number, page };
        place.verify(bytes)
    }
}

impl Drop for PageReader {
    /// Frees the file's cached pages, which can no longer be requested.
    fn drop(&mut self) {
        self.cache.invalidate(self.id);
    }
}

impl fmt::Debug for PageReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PageReader").field("count", &self.count).finish_non_exhaustive()
    }
}

pub(crate) struct SectionReader {
    segment_number: u64,
    section: Section,
    left: Range<u32>,
    /// The number of pages per read.
    step: usize,
}

impl SectionReader {
    pub(crate) fn new(segment_number: u64, section: Section, extent: Extent) -> Self {
        let left = extent.first_page..extent.first_page.saturating_add(extent.pages);
        Self { segment_number, section, left, step: SECTION_READ_PAGES.get() }
    }

    pub(crate) fn with_read_limit(self, pages: usize) -> Self {
        Self { step: pages.clamp(1, SECTION_READ_PAGES.get()), ..self }
    }

    pub(crate) fn entry_len(&self) -> usize {
        self.section.entry_len()
    }

    /// Appends the entries of the next few pages to `out`. Returns `false` if the section has no more pages.
    ///
    /// # Errors
    /// Fails on a disk error or a corrupt page.
    pub(crate) async fn read(
        &mut self,
        file: &dyn File,
        out: &mut Vec<u8>,
    ) -> Result<bool, IndexError> {
        let (section, count) = (self.section, self.left.len().min(self.step));
        if count == 0 {
            return Ok(false);
        }
        let bytes = read(file, u64::from(self.left.start) * PAGE_STEP, count * PAGE_LEN).await?;
        let mut pages = bytes.chunks(PAGE_LEN);
        for page in self.left.by_ref().take(count) {
            let bytes = pages.next().unwrap_or_default(); // a missing page fails verification as too short
            let place = PageId { segment_number: self.segment_number, page };
            let found = place.verify(bytes).and_then(|()| entries(bytes, section));
            let found = found.map_err(|fault| IndexError::Corrupt { section, page, fault })?;
            out.extend_from_slice(found);
        }
        Ok(true)
    }
}

/// Extracts the entry bytes from a page whose checksum has already been verified.
fn page_entries(mut bytes: Bytes, section: Section, page: u32) -> Result<Bytes, IndexError> {
    let len = entries(&bytes, section)
        .map_err(|fault| IndexError::Corrupt { section, page, fault })?
        .len();
    bytes.advance(HEADER_LEN);
    bytes.truncate(len);
    Ok(bytes)
}
