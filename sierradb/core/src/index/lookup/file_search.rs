//! Searches the index files of a bucket for a stream or an event id, newest first.
//!
//! An index file is skipped if in-memory data rules the key out. Filters are not loaded on demand, because reading the
//! page of entries costs the same single read and answers the lookup. If a run (merged index file) is unreadable, the
//! per-segment indexes are searched instead, so callers never see its error.

use std::slice;
use std::sync::Arc;

use smallvec::SmallVec;
use tokio::task::yield_now;
use uuid::Uuid;

use super::sources::{IndexFile, IndexSource, SealedSegments};
use super::{SealedSegment, SegmentSet};
use crate::base::error::ReadError;
use crate::base::knobs::{INLINE_FILTERS, SEARCH_TURN_SOURCES};
use crate::index::file::entries::{StreamEntry, decode_stream, event_key_range, segment_in_run};
use crate::index::file::footer::Format;
use crate::index::file::page::KeyKind;
use crate::index::file::page_reader::IndexError;
use crate::index::file::run::Run;
use crate::index::file::sorted_pages::entry_key;

/// A segment's index entry for a stream hash. It may belong to another stream with the same hash.
#[derive(Debug, Clone, Copy)]
pub(crate) struct StreamPart<'a> {
    pub(crate) segment: &'a SealedSegment,
    pub(crate) entry: StreamEntry,
}

/// The entries that one index file has for a stream hash, oldest segment first.
pub(crate) type StreamParts<'a> = SmallVec<StreamPart<'a>, 4>;

/// The frames that one index file lists for an event id hash, as (segment, offset).
pub(crate) type Candidates<'a> = SmallVec<(&'a SealedSegment, u64), 1>;

/// A lookup in progress, which visits the per-segment and merged index files from newest to oldest.
pub(crate) struct FileSearch<'a> {
    segment_set: &'a SegmentSet,
    sealed: &'a SealedSegments,
    sources: slice::Iter<'a, IndexSource>,
    /// The segments that remain to be searched individually because their merged index is unusable.
    segments: slice::Iter<'a, Arc<SealedSegment>>,
    searched: u32,
}

enum NextIndex<'a> {
    Segment(&'a SealedSegment),
    Run(&'a Run, &'a [Arc<SealedSegment>]),
}

impl<'a> FileSearch<'a> {
    pub(crate) fn new(segment_set: &'a SegmentSet, sealed: &'a SealedSegments) -> Self {
        let sources = sealed.sources().iter();
        Self { segment_set, sealed, sources, segments: [].iter(), searched: 0 }
    }

    /// Returns the entries for a stream hash in the next index, or `None` after the oldest one.
    ///
    /// # Errors
    /// Fails if a segment's index file cannot be read. The search can still continue with older ones.
    pub(crate) async fn next_parts(
        &mut self,
        hash: u64,
    ) -> Result<Option<StreamParts<'a>>, ReadError> {
        self.maybe_yield().await;
        let mut parts = StreamParts::new();
        match self.next_index(|source| source.lacks_stream(hash)) {
            None => return Ok(None),
            Some(NextIndex::Segment(segment)) => {
                let entries = match segment.index.stream_entries(hash).await {
                    Ok(entries) => entries,
                    Err(error) => {
                        Box::pin(self.handle_page_error(&error, segment, KeyKind::Streams, hash))
                            .await?
                    }
                };
                parts.extend(entries.into_iter().map(|entry| StreamPart { segment, entry }));
            }
            Some(NextIndex::Run(run, segments)) => {
                let found = run.sorted_pages(KeyKind::Streams).find(hash..=hash, |bytes| {
                    let (_, entry) = decode_stream(bytes, Format::V2);
                    parts.push(StreamPart { segment: entry_segment(segments, bytes)?, entry });
                    Ok(())
                });
                if let Err(error) = found.await {
                    self.segment_set.record_run_error(run, &error);
                    self.fall_back(segments);
                    parts.clear();
                }
            }
        }
        Ok(Some(parts))
    }

    /// Starts to read the pages that the next `count` calls of [`Self::next_parts`] need, so that the disk fetches them in
    /// parallel.
    pub(crate) fn prefetch_parts(&self, hash: u64, count: usize) {
        let sources = self.sources.clone().rev().take(INLINE_FILTERS.get());
        for source in sources.filter(|source| !source.lacks_stream(hash)).take(count) {
            source.index.sorted_pages(KeyKind::Streams).prefetch(hash);
        }
    }

    /// Returns the candidate frames for `event_id` (whose hash is `hash`) in the next index file, or `None` after the
    /// oldest file.
    ///
    /// # Errors
    /// Fails like [`Self::next_parts`].
    pub(crate) async fn next_frames(
        &mut self,
        event_id: &Uuid,
        hash: u64,
    ) -> Result<Option<Candidates<'a>>, ReadError> {
        self.maybe_yield().await;
        let mut frames = Candidates::new();
        match self.next_index(|source| source.lacks_event(event_id, hash)) {
            None => return Ok(None),
            Some(NextIndex::Segment(segment)) => {
                let offsets = match segment.index.event_offsets(hash).await {
                    Ok(offsets) => offsets,
                    Err(error) => {
                        Box::pin(self.handle_page_error(&error, segment, KeyKind::Events, hash))
                            .await?
                    }
                };
                frames.extend(offsets.into_iter().map(|offset| (segment, offset)));
            }
            Some(NextIndex::Run(run, segments)) => {
                let keys = event_key_range(hash, run.offset_bits());
                let found = run.sorted_pages(KeyKind::Events).find(keys.clone(), |bytes| {
                    let segment = entry_segment(segments, bytes)?;
                    let offset = segment.index.to_byte_offset(entry_key(bytes) ^ keys.start())?;
                    frames.push((segment, offset));
                    Ok(())
                });
                if let Err(error) = found.await {
                    self.segment_set.record_run_error(run, &error);
                    self.fall_back(segments);
                    frames.clear();
                }
            }
        }
        Ok(Some(frames))
    }

    /// Handles an unreadable index page by requesting a rebuild. Returns an empty result if the segment's filter proves
    /// that `hash` is absent, so that such lookups work even if the rebuild fails. Otherwise returns the read error.
    async fn handle_page_error<T: Default>(
        &self,
        error: &IndexError,
        segment: &SealedSegment,
        keys: KeyKind,
        hash: u64,
    ) -> Result<T, ReadError> {
        let is_absent =
            segment.index.read_filter(keys).await.is_ok_and(|filter| filter.excludes(hash));
        let error = self.segment_set.index_error(&segment.file, error);
        is_absent.then(T::default).ok_or(error)
    }

    /// Yields to other tasks periodically. If no merged indexes or filters are available, a search may read thousands
    /// of cached pages, none of which would yield.
    async fn maybe_yield(&mut self) {
        self.searched += 1;
        if self.searched.is_multiple_of(SEARCH_TURN_SOURCES.get()) {
            yield_now().await;
        }
    }

    fn next_index(&mut self, is_ruled_out: impl Fn(&IndexSource) -> bool) -> Option<NextIndex<'a>> {
        loop {
            if let Some(segment) = self.segments.next_back() {
                return Some(NextIndex::Segment(segment));
            }
            let run = match &self.sources.rfind(|source| !is_ruled_out(source))?.index {
                IndexFile::Segment(segment) => return Some(NextIndex::Segment(segment)),
                IndexFile::Run(run) => run,
            };
            let segments = self.sealed.segments_in(run.span).expect("a run's segments are sealed");
            if !run.has_failed() {
                return Some(NextIndex::Run(run, segments));
            }
            self.fall_back(segments);
        }
    }

    fn fall_back(&mut self, segments: &'a [Arc<SealedSegment>]) {
        self.segments = segments.iter();
    }
}

/// Returns the segment that an entry of a merged index file refers to.
fn entry_segment<'a>(
    segments: &'a [Arc<SealedSegment>],
    entry: &[u8],
) -> Result<&'a SealedSegment, &'static str> {
    let segment = segments.get(usize::from(segment_in_run(entry)));
    segment.map(Arc::as_ref).ok_or("a segment outside the range of the merged index")
}
