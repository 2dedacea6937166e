//! The sealed segments of a bucket, and the index files (*sources*) that lookups search. A source is either a merged
//! index of several segments (a run), or the index of a single segment that no run covers.
//!
//! The list is copy-on-write. A change publishes a new list, and readers keep their snapshot with its files and
//! filters.
//!
//! Invariant: each segment belongs to exactly one source. Segments and sources are sorted by segment number.

use std::ops::{Deref, Range};
use std::sync::Arc;

use uuid::Uuid;

use super::segments::SealedSegment;
use crate::base::limits::{MAX_RUN_SEGMENTS, RUN_INPUTS};
use crate::index::file::entries::PartitionEntry;
use crate::index::file::filter::Filter;
use crate::index::file::footer::Format;
use crate::index::file::page::KeyKind;
use crate::index::file::page_reader::IndexError;
use crate::index::file::run::{Run, Span};
use crate::index::file::sorted_pages::SortedPages;

/// A snapshot of a bucket's sealed segments and their indexes. It derefs to the segments, oldest first.
#[derive(Debug, Clone, Default)]
pub(crate) struct SealedSegments {
    segments: Vec<Arc<SealedSegment>>,
    sources: Vec<IndexSource>,
}

/// An index file that lookups search, with its loaded filters.
#[derive(Debug, Clone)]
pub(crate) struct IndexSource {
    pub(crate) index: IndexFile,
    event_filter: Option<Arc<Filter>>,
    stream_filter: Option<Arc<Filter>>,
}

/// Either the index file of one segment, or a merged index file (a run) that covers several segments.
#[derive(Debug, Clone)]
pub(crate) enum IndexFile {
    Segment(Arc<SealedSegment>),
    Run(Arc<Run>),
}

impl SealedSegments {
    /// Creates a list that uses each segment's own index file, with no merged indexes and no loaded filters.
    pub(crate) fn new(segments: Vec<Arc<SealedSegment>>) -> Self {
        Self { sources: segments.iter().map(IndexSource::from_segment).collect(), segments }
    }

    /// Returns the per-segment and merged index files to search, oldest first.
    pub(crate) fn sources(&self) -> &[IndexSource] {
        &self.sources
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = &Arc<Run>> {
        self.sources.iter().filter_map(|source| match &source.index {
            IndexFile::Run(run) => Some(run),
            IndexFile::Segment(_) => None,
        })
    }

    /// Number of the newest segment; 0 if there is none.
    pub(crate) fn last_number(&self) -> u64 {
        self.segments.last().map_or(0, |segment| segment.file.number)
    }

    /// Returns the segments numbered `span`, or `None` if any of them is not in this list.
    pub(crate) fn segments_in(&self, span: Span) -> Option<&[Arc<SealedSegment>]> {
        let oldest = self.segments.first()?.file.number;
        let place = |number: u64| usize::try_from(number.checked_sub(oldest)?).ok();
        let segments = self.segments.get(place(span.first)?..=place(span.last)?)?;
        (segments.last()?.file.number == span.last).then_some(segments)
    }

    /// Returns the index files that together cover exactly the segments in `span`, or `None` if their boundaries do not
    /// align with it.
    pub(crate) fn sources_in(&self, span: Span) -> Option<&[IndexSource]> {
        self.sources.get(self.source_range(span)?)
    }

    /// Finds the segment that holds `sequence` of a partition, and its index entry for that partition.
    pub(crate) fn find_sequence(
        &self,
        partition: u16,
        sequence: u64,
    ) -> Option<(&SealedSegment, PartitionEntry)> {
        let mut left = self.segments.as_slice();
        while !left.is_empty() {
            let (older, newer) = left.split_at(left.len() / 2);
            let mut newer = newer.iter();
            left = match newer.find_map(|it| Some((it, it.index.partition(partition)?))) {
                Some((segment, entry)) if entry.sequences().contains(&sequence) => {
                    return Some((segment, entry));
                }
                Some((_, entry)) if entry.first_sequence < sequence => newer.as_slice(),
                Some(_) | None => older,
            };
        }
        None
    }

    /// Returns the segment ranges whose index files are ready to be merged, with a fan-in of `inputs`. Shorter ranges
    /// come first, and newer ones first among those of equal length.
    pub(crate) fn mergeable_spans(&self, inputs: u64) -> impl Iterator<Item = Span> {
        let widths = std::iter::successors(Some(inputs), move |width| width.checked_mul(inputs));
        let spans = widths.take_while(|width| *width <= MAX_RUN_SEGMENTS).flat_map(|width| {
            let whole = (0..self.last_number() / width).rev();
            whole.map(move |nth| Span { first: nth * width + 1, last: (nth + 1) * width })
        });
        let is_enough = |places: Range<usize>| (2..=RUN_INPUTS).contains(&(places.len() as u64));
        spans.filter(move |span| self.source_range(*span).is_some_and(is_enough))
    }

    /// Appends a newly sealed segment, or installs a merged index in place of the index files that it covers. Returns
    /// `false` and changes nothing if the merged index does not match the current index files.
    pub(crate) fn add(&mut self, source: IndexSource) -> bool {
        let places = match &source.index {
            IndexFile::Segment(segment) => {
                self.segments.push(Arc::clone(segment));
                Some(self.sources.len()..self.sources.len())
            }
            IndexFile::Run(run) => self.source_range(run.span).filter(|_| self.matches_run(run)),
        };
        places.map(|places| self.sources.splice(places, [source])).is_some()
    }

    /// Stops using the merged index for `span`, so that lookups use the per-segment index files again.
    pub(crate) fn drop_run(&mut self, span: Span) {
        if let Some((places, segments)) = self.source_range(span).zip(self.segments_in(span)) {
            let sources: Vec<IndexSource> =
                segments.iter().map(IndexSource::from_segment).collect();
            self.sources.splice(places, sources);
        }
    }

    /// Installs a segment's rebuilt index. If a merged index covers the segment and no longer matches the rebuilt file,
    /// the merged index is marked as failed.
    pub(crate) fn replace(&mut self, segment: &Arc<SealedSegment>) {
        let number = segment.file.number;
        if let Some(old) = self.segments.iter_mut().find(|old| old.file.number == number) {
            *old = Arc::clone(segment);
        }
        let at = self.sources.partition_point(|source| source.index.span().last < number);
        let Some(source) = self.sources.get_mut(at) else { return };
        match source.index.clone() {
            IndexFile::Segment(_) => *source = IndexSource::from_segment(segment),
            IndexFile::Run(run) if self.matches_run(&run) => {}
            IndexFile::Run(run) => drop(run.mark_failed()),
        }
    }

    /// Sets or unloads a filter of `index`. Does nothing if `index` is no longer in the list.
    pub(crate) fn set_filter(&mut self, index: &IndexFile, keys: KeyKind, filter: Option<Filter>) {
        let source = self.source_range(index.span()).and_then(|at| self.sources.get_mut(at.start));
        if let Some(source) = source.filter(|source| source.index.is_same(index)) {
            source.set_filter(keys, filter);
        }
    }

    fn matches_run(&self, run: &Run) -> bool {
        self.segments_in(run.span).is_some_and(|segments| run.is_built_from(segments))
    }

    fn source_range(&self, span: Span) -> Option<Range<usize>> {
        let first = self.sources.binary_search_by_key(&span.first, |it| it.index.span().first);
        let last = self.sources.binary_search_by_key(&span.last, |it| it.index.span().last);
        Some(first.ok()?..last.ok()? + 1)
    }
}

impl Deref for SealedSegments {
    type Target = [Arc<SealedSegment>];

    fn deref(&self) -> &Self::Target {
        &self.segments
    }
}

impl IndexSource {
    pub(crate) fn new(index: IndexFile) -> Self {
        Self { index, event_filter: None, stream_filter: None }
    }

    pub(crate) fn from_segment(segment: &Arc<SealedSegment>) -> Self {
        Self::new(IndexFile::Segment(Arc::clone(segment)))
    }

    pub(crate) fn has_filter(&self, keys: KeyKind) -> bool {
        match keys {
            KeyKind::Events => self.event_filter.is_some(),
            KeyKind::Streams => self.stream_filter.is_some(),
        }
    }

    pub(crate) fn set_filter(&mut self, keys: KeyKind, filter: Option<Filter>) {
        match keys {
            KeyKind::Events => self.event_filter = filter.map(Arc::new),
            KeyKind::Streams => self.stream_filter = filter.map(Arc::new),
        }
    }

    pub(crate) fn lacks_stream(&self, hash: u64) -> bool {
        self.stream_filter.as_ref().is_some_and(|filter| filter.excludes(hash))
    }

    /// Whether this index file certainly lacks `event_id`, according to its UUIDv7 timestamp ranges or its loaded
    /// filter.
    pub(crate) fn lacks_event(&self, event_id: &Uuid, hash: u64) -> bool {
        let times = match &self.index {
            IndexFile::Segment(segment) => &segment.index.footer().id_times,
            IndexFile::Run(run) => &run.id_times,
        };
        times.excludes(event_id) || self.event_filter.as_ref().is_some_and(|it| it.excludes(hash))
    }
}

impl IndexFile {
    pub(crate) fn span(&self) -> Span {
        match self {
            Self::Segment(it) => Span { first: it.file.number, last: it.file.number },
            Self::Run(run) => run.span,
        }
    }

    /// Returns the memory that a filter needs when loaded.
    pub(crate) fn filter_bytes(&self, keys: KeyKind) -> u64 {
        match self {
            Self::Segment(segment) => segment.index.footer().extent(keys.filter_section()).entries,
            Self::Run(run) => run.filter_bytes(keys),
        }
    }

    /// Reads the event or stream filter, bypassing the block cache.
    ///
    /// # Errors
    /// Fails on a corrupt page or a disk error.
    pub(crate) async fn read_filter(&self, keys: KeyKind) -> Result<Filter, IndexError> {
        match self {
            Self::Segment(segment) => segment.index.read_filter(keys).await,
            Self::Run(run) => run.read_filter(keys).await,
        }
    }

    pub(crate) fn sorted_pages(&self, keys: KeyKind) -> SortedPages<'_> {
        match self {
            Self::Segment(segment) => segment.index.sorted_pages(keys),
            Self::Run(run) => run.sorted_pages(keys),
        }
    }

    /// Returns the number of low bits of an event entry's key that store the frame offset, in 8-byte units.
    pub(crate) fn offset_bits(&self) -> u8 {
        match self {
            Self::Segment(segment) => segment.index.footer().offset_bits,
            Self::Run(run) => run.offset_bits(),
        }
    }

    pub(crate) fn format(&self) -> Format {
        match self {
            Self::Segment(segment) => segment.index.footer().format,
            Self::Run(_) => Format::V2,
        }
    }

    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Segment(own), Self::Segment(other)) => Arc::ptr_eq(own, other),
            (Self::Run(own), Self::Run(other)) => Arc::ptr_eq(own, other),
            (Self::Segment(_) | Self::Run(_), _) => false,
        }
    }
}
