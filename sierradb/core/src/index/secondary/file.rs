//! Reads a secondary index (`.sdx`) file. It consists of postings (the sequences of each tag and partition key), rows
//! (each event's name and category codes), a directory and a footer.
//!
//! `0000000007.sdx` indexes one segment. `0000000001-0000000016.sdx` has the merged postings of several segments, and
//! no rows.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use sierradb_io::{Disk, OpenOptions};

use super::directory::{Directory, SecondaryFooter, SourceHash};
use super::postings::{self, POSTING_LEN, PostingKey};
use super::rows::{RowQuery, locate_chunk};
use crate::cache::block_cache::BlockCache;
use crate::index::file::footer::FooterError;
use crate::index::file::page::{PAGE_LEN, Section};
use crate::index::file::page_reader::{IndexError, PageReader};
use crate::index::file::run::Span;

pub(crate) fn file_name(Span { first, last }: Span) -> String {
    if first == last { format!("{first:010}.sdx") } else { format!("{first:010}-{last:010}.sdx") }
}

/// Parses the segment range from the name of a secondary index file. Returns `None` for any other name.
pub(crate) fn parse_file_name(name: &str) -> Option<Span> {
    let numbers = name.strip_suffix(".sdx")?;
    let span = match numbers.parse() {
        Ok(number) => Span::single(number),
        Err(_) => Span::parse(&format!("{numbers}.idx"))?,
    };
    (file_name(span) == name).then_some(span)
}

#[derive(Debug)]
pub(crate) struct SecondaryFile {
    pub(crate) span: Span,
    pub(super) pages: PageReader,
    pub(super) footer: SecondaryFooter,
    pub(super) directory: Directory,
}

impl SecondaryFile {
    /// Opens the secondary index file for the segments `span` in `dir`.
    ///
    /// # Errors
    /// Fails with [`IndexError::Mismatch`] if the file was built from other segment contents, and with another variant
    /// if it is corrupt or unreadable.
    pub(crate) async fn open(
        disk: &dyn Disk,
        dir: &Path,
        span: Span,
        identity: SourceHash,
        cache: Arc<BlockCache>,
    ) -> Result<Self, IndexError> {
        let file = Self::open_unchecked(disk, &dir.join(file_name(span)), span, cache).await?;
        if file.footer.identity != identity {
            return Err(IndexError::Mismatch { field: "identity match", expected: 1, found: 0 });
        }
        Ok(file)
    }

    /// Opens a secondary index file without checking which segments it was built from. The caller must check
    /// `footer.identity`.
    pub(super) async fn open_unchecked(
        disk: &dyn Disk,
        path: &Path,
        span: Span,
        cache: Arc<BlockCache>,
    ) -> Result<Self, IndexError> {
        let invalid = |what| IndexError::Footer(FooterError::Content { what });
        let file = disk.open_closable(path, OpenOptions::READ).await?;
        let count = u32::try_from(file.len().await?.div_ceil(PAGE_LEN as u64)).unwrap_or(0);
        let last = count.checked_sub(1).ok_or(invalid("the file is empty"))?;
        let pages = PageReader::new(file, cache, span.checksum_id(), count);
        let footer =
            SecondaryFooter::decode(&pages.entries_uncached(Section::Footer, last).await?, last);
        let footer = footer.ok_or(invalid("unknown version or invalid sections"))?;
        let directory =
            Directory::decode(&pages.read_section(Section::Directory, footer.directory).await?);
        let directory = directory.filter(|it| it.fences.len() == footer.postings.pages as usize);
        Ok(Self { span, pages, footer, directory: directory.ok_or(invalid("invalid directory"))? })
    }

    /// Returns the first range of sequences at or after `next` whose events may have the tag or partition key with this
    /// hash.
    ///
    /// # Errors
    /// Fails with [`IndexError`] if a page cannot be read, or the file does not cover `next`.
    pub(crate) async fn find_by_term(
        &self,
        partition: u16,
        hash: u64,
        next: u64,
    ) -> Result<Range<u64>, IndexError> {
        let (sequences, _) = self.covered_range(partition, next)?;
        let key = PostingKey::new(hash, next);
        let page = self.directory.fences.partition_point(|fence| *fence < key);
        let mut posting = None;
        if let Some(page) = u32::try_from(page).ok().filter(|it| *it < self.footer.postings.pages) {
            let bytes = self.pages.entries(Section::Postings, page).await?;
            let entries = bytes.as_chunks::<POSTING_LEN>().0;
            let first = entries.get(entries.partition_point(|it| PostingKey::decode(it) < key));
            posting =
                first.and_then(|it @ [.., count]| PostingKey::decode(it).sequences(hash, *count));
        }
        Ok(postings::clamp_posting(posting, next..sequences.end))
    }

    /// Returns the first range of sequences at or after `next` whose events may match the names, categories and start
    /// time in `query`. Merged files do not support this lookup.
    ///
    /// # Errors
    /// Fails like [`Self::find_by_term`].
    pub(crate) async fn find_by_rows(
        &self,
        partition: u16,
        query: &RowQuery,
        next: u64,
    ) -> Result<Range<u64>, IndexError> {
        let (Range { start, end }, first_chunk) = self.covered_range(partition, next)?;
        let Some(test) = self.directory.codes.compile(query) else { return Ok(end..end) };
        let (nth, first) = locate_chunk(start, next);
        let (chunk, per_page) =
            (nth.saturating_add(first_chunk as usize), Section::Rows.capacity());
        let page = u32::try_from(chunk / per_page).unwrap_or(u32::MAX);
        let page = self.footer.rows.first_page.saturating_add(page);
        let bytes = self.pages.entries(Section::Rows, page).await?;
        match bytes.as_chunks().0.get(chunk % per_page..) {
            Some(chunks @ [_, ..]) => Ok(test.candidates(chunks, first, next..end)),
            Some([]) | None => Err(IndexError::invalid(Section::Rows, page, "rows are missing")),
        }
    }

    fn covered_range(
        &self,
        partition: u16,
        sequence: u64,
    ) -> Result<(Range<u64>, u32), IndexError> {
        let covered = self.directory.partitions.get(&partition);
        let covered = covered.filter(|it| it.sequences.contains(&sequence));
        let page = self.footer.directory.first_page;
        let missing = IndexError::invalid(Section::Directory, page, "a sequence is not covered");
        covered.map(|it| (it.sequences.clone(), it.first_chunk)).ok_or(missing)
    }

    /// Whether the file indexes events without their [ranges of stream ids](super::id_ranges), as version 1 does.
    pub(crate) fn lacks_id_ranges(&self) -> bool {
        self.footer.rows.pages > 0 && self.directory.codes.id_ranges.is_empty()
    }

    pub(crate) fn postings_bytes(&self) -> u64 {
        u64::from(self.footer.postings.pages) * PAGE_LEN as u64
    }

    pub(crate) fn page_count(&self) -> u32 {
        self.pages.page_count()
    }

    /// Reads a page, bypassing the cache, and verifies it.
    ///
    /// # Errors
    /// Fails with [`IndexError`] if the page is corrupt or unreadable.
    pub(crate) async fn check_page(&self, page: u32) -> Result<(), IndexError> {
        let section = match page {
            _ if page < self.footer.rows.first_page => Section::Postings,
            _ if page < self.footer.directory.first_page => Section::Rows,
            _ if page + 1 < self.page_count() => Section::Directory,
            _ => Section::Footer,
        };
        self.pages.entries_uncached(section, page).await.map(drop)
    }
}
