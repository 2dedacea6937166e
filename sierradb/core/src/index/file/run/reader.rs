//! Lookups in a run, which is a merged index file.
//!
//! Entries have the same layout as in a segment's index file, plus two bytes for the segment number relative to the
//! run's first segment. Entries with equal keys are sorted by segment, so a stream's entries are adjacent and the
//! newest is last.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

use sierradb_io::{Disk, OpenOptions};

use super::footer::{KeySections, RunFooter, inputs_hash};
use super::span::Span;
use crate::base::limits::RUN_READ_ATTEMPTS;
use crate::cache::block_cache::BlockCache;
use crate::index::file::filter::{Filter, FilterShape, SHAPE_LEN};
use crate::index::file::id_times::IdTimeRanges;
use crate::index::file::page::{KeyKind, PAGE_LEN, PageId, Section};
use crate::index::file::page_reader::{IndexError, PageReader};
use crate::index::file::sorted_pages::SortedPages;
use crate::index::file::tail::TailPages;
use crate::index::lookup::segments::SealedSegment;

/// An open index file that merges the stream and event entries of several segments.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) span: Span,
    /// The timestamp ranges of the UUIDv7 event ids in all segments that this merged index covers.
    pub(crate) id_times: IdTimeRanges,
    pages: PageReader,
    footer: RunFooter,
    event_fences: Box<[u32]>,
    stream_fences: Box<[u32]>,
    has_failed: AtomicBool,
    disk_errors: AtomicU32,
}

impl Run {
    /// Opens the merged index file for `span` in `dir`, and checks that it was built from the indexes of `segments`.
    ///
    /// # Errors
    /// Fails on a disk error, if the footer or the fences are corrupt, or if the file was built from other index files.
    pub(crate) async fn open(
        disk: &dyn Disk,
        dir: &Path,
        span: Span,
        segments: &[Arc<SealedSegment>],
        cache: Arc<BlockCache>,
    ) -> Result<Self, IndexError> {
        let file = disk.open_closable(&dir.join(span.file_name()), OpenOptions::READ).await?;
        let tail = TailPages::read(file.as_ref()).await?;
        let place = PageId { segment_number: span.checksum_id(), page: tail.pages - 1 };
        let footer = RunFooter::decode(tail.last_page(), place).map_err(IndexError::Footer)?;
        let (expected, found) = (inputs_hash(segments), footer.origin);
        if expected != found {
            return Err(IndexError::Mismatch { field: "origin", expected, found });
        }
        let pages = PageReader::new(file, cache, span.checksum_id(), tail.pages);
        let event_fences = read_fences(&pages, footer.events).await?;
        let stream_fences = read_fences(&pages, footer.streams).await?;
        let mut id_times = IdTimeRanges::default();
        segments.iter().for_each(|segment| id_times.merge(&segment.index.footer().id_times));
        let (has_failed, disk_errors) = (AtomicBool::new(false), AtomicU32::new(0));
        Ok(Self {
            span,
            id_times,
            pages,
            footer,
            event_fences,
            stream_fences,
            has_failed,
            disk_errors,
        })
    }

    pub(crate) fn is_built_from(&self, segments: &[Arc<SealedSegment>]) -> bool {
        self.footer.origin == inputs_hash(segments)
    }

    /// Marks this merged index as unusable. Returns `false` if it was already marked.
    pub(crate) fn mark_failed(&self) -> bool {
        !self.has_failed.swap(true, Ordering::Relaxed)
    }

    /// Handles a read `error` by marking this merged index as unusable with [`mark_failed`](Self::mark_failed). Disk
    /// errors may be transient, so they do this only after `RUN_READ_ATTEMPTS` occurrences. Returns whether this call
    /// marked the index.
    pub(crate) fn record_error(&self, error: &IndexError) -> bool {
        let may_pass = matches!(error, IndexError::Disk(_))
            && self.disk_errors.fetch_add(1, Ordering::Relaxed) < RUN_READ_ATTEMPTS - 1;
        !may_pass && self.mark_failed()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        u64::from(self.pages.page_count()) * PAGE_LEN as u64
    }

    /// Returns the memory that this merged index uses outside the block cache.
    pub(crate) fn pinned_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.event_fences) + size_of_val(&*self.stream_fences)
    }

    /// Returns the number of low bits of an event entry's key that store the frame offset, in 8-byte units.
    pub(crate) fn offset_bits(&self) -> u8 {
        self.footer.offset_bits
    }

    pub(crate) fn sorted_pages(&self, keys: KeyKind) -> SortedPages<'_> {
        let fences = match keys {
            KeyKind::Events => &self.event_fences,
            KeyKind::Streams => &self.stream_fences,
        };
        let extent = self.sections(keys).entries;
        SortedPages { pages: &self.pages, section: keys.run_section(), extent, fences }
    }

    pub(crate) fn filter_bytes(&self, keys: KeyKind) -> u64 {
        self.sections(keys).fingerprints.entries
    }

    pub(crate) async fn read_filter(&self, keys: KeyKind) -> Result<Filter, IndexError> {
        let KeySections { fingerprints, shapes, .. } = self.sections(keys);
        let stored = self.pages.read_section(Section::FilterShapes, shapes).await?;
        let stored = stored.chunks(SHAPE_LEN).map(|mut it| FilterShape::decode(&mut it).flatten());
        let fingerprints = self.pages.read_section(keys.filter_section(), fingerprints).await?;
        Filter::new(stored, fingerprints, keys.offset_bits(self.footer.offset_bits))
            .ok_or(IndexError::invalid(Section::FilterShapes, shapes.first_page, "invalid filter"))
    }

    fn sections(&self, keys: KeyKind) -> KeySections {
        match keys {
            KeyKind::Events => self.footer.events,
            KeyKind::Streams => self.footer.streams,
        }
    }
}

async fn read_fences(pages: &PageReader, sections: KeySections) -> Result<Box<[u32]>, IndexError> {
    let bytes = pages.read_section(Section::Fences, sections.fences).await?;
    let fences: Box<[u32]> = bytes.as_chunks().0.iter().map(|it| u32::from_le_bytes(*it)).collect();
    if u32::try_from(fences.len()) != Ok(sections.entries.pages) {
        let page = sections.fences.first_page;
        return Err(IndexError::invalid(Section::Fences, page, "wrong number of fences"));
    }
    Ok(fences)
}
