//! Asks the sources of a bucket about a stream or an event id, newest first, one at a time.
//!
//! A source that memory rules out is passed. A filter that is not in memory is not read: the page of entries costs the
//! same one read, and has the answer. Where a run fails its segments answer, so no error of a run reaches anybody.

use std::slice;
use std::sync::Arc;

use smallvec::SmallVec;
use uuid::Uuid;

use super::entries::{StreamEntry, event_keys, segment_in_run, stream_entry};
use super::footer::Format;
use super::lookup::{SealedSegment, SegmentSet};
use super::page::Keys;
use super::run::Run;
use super::sorted_pages::key_of;
use super::sources::{Index, Sealed, Source};
use crate::error::ReadError;

/// What a segment has under the hash of a stream. It may be of another stream.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Part<'a> {
    pub(crate) segment: &'a SealedSegment,
    pub(crate) entry: StreamEntry,
}

/// Parts in one source, oldest first.
pub(crate) type Parts<'a> = SmallVec<[Part<'a>; 4]>;

/// Frames in one source that may hold an event: segment and offset.
pub(crate) type Candidates<'a> = SmallVec<[(&'a SealedSegment, u64); 1]>;

/// One question on its way through the sources.
pub(crate) struct Search<'a> {
    segment_set: &'a SegmentSet,
    sealed: &'a Sealed,
    sources: slice::Iter<'a, Source>,
    /// Those that are left of a run that failed.
    segments: slice::Iter<'a, Arc<SealedSegment>>,
}

/// Who is asked next.
enum Next<'a> {
    Segment(&'a SealedSegment),
    Run(&'a Run, &'a [Arc<SealedSegment>]),
}

impl<'a> Search<'a> {
    pub(crate) fn new(segment_set: &'a SegmentSet, sealed: &'a Sealed) -> Self {
        Self { segment_set, sealed, sources: sealed.sources().iter(), segments: [].iter() }
    }

    /// What the next source has under the hash of a stream; `None` behind the oldest.
    ///
    /// # Errors
    /// The index file of a segment cannot be read. The search may go on behind it.
    pub(crate) async fn next_parts(&mut self, hash: u64) -> Result<Option<Parts<'a>>, ReadError> {
        let mut parts = Parts::new();
        match self.next(|source| source.lacks_stream(hash)) {
            None => return Ok(None),
            Some(Next::Segment(segment)) => {
                let entries = segment.index.stream(hash).await;
                let entries =
                    entries.map_err(|it| self.segment_set.index_error(&segment.file, &it))?;
                parts.extend(entries.into_iter().map(|entry| Part { segment, entry }));
            }
            Some(Next::Run(run, segments)) => {
                let found = run.sorted(Keys::Streams).find(hash..=hash, |bytes| {
                    let (_, entry) = stream_entry(bytes, Format::V2);
                    parts.push(Part { segment: segment_of(segments, bytes)?, entry });
                    Ok(())
                });
                if let Err(error) = found.await {
                    self.segment_set.run_failed(run, &error);
                    self.fall_back(segments);
                    parts.clear();
                }
            }
        }
        Ok(Some(parts))
    }

    /// The same for an event id with this hash.
    ///
    /// # Errors
    /// As [`Self::next_parts`].
    pub(crate) async fn next_frames(
        &mut self,
        event_id: &Uuid,
        hash: u64,
    ) -> Result<Option<Candidates<'a>>, ReadError> {
        let mut frames = Candidates::new();
        match self.next(|source| source.lacks_event(event_id, hash)) {
            None => return Ok(None),
            Some(Next::Segment(segment)) => {
                let offsets = segment.index.event_offsets(hash).await;
                let offsets =
                    offsets.map_err(|it| self.segment_set.index_error(&segment.file, &it))?;
                frames.extend(offsets.into_iter().map(|offset| (segment, offset)));
            }
            Some(Next::Run(run, segments)) => {
                let keys = event_keys(hash, run.offset_bits());
                let found = run.sorted(Keys::Events).find(keys.clone(), |bytes| {
                    let segment = segment_of(segments, bytes)?;
                    frames.push((segment, segment.index.in_bytes(key_of(bytes) ^ keys.start())?));
                    Ok(())
                });
                if let Err(error) = found.await {
                    self.segment_set.run_failed(run, &error);
                    self.fall_back(segments);
                    frames.clear();
                }
            }
        }
        Ok(Some(frames))
    }

    fn next(&mut self, is_ruled_out: impl Fn(&Source) -> bool) -> Option<Next<'a>> {
        loop {
            if let Some(segment) = self.segments.next_back() {
                return Some(Next::Segment(segment));
            }
            let run = match &self.sources.rfind(|source| !is_ruled_out(source))?.index {
                Index::Segment(segment) => return Some(Next::Segment(segment)),
                Index::Run(run) => run,
            };
            let segments = self.sealed.segments_of(run.span).expect("checked when it was added");
            if !run.has_failed() {
                return Some(Next::Run(run, segments));
            }
            self.fall_back(segments);
        }
    }

    fn fall_back(&mut self, segments: &'a [Arc<SealedSegment>]) {
        if !self.segment_set.index_bugs.passes_failed_run.is_on() {
            self.segments = segments.iter();
        }
    }
}

/// The segment that an entry of a run names.
fn segment_of<'a>(
    segments: &'a [Arc<SealedSegment>],
    entry: &[u8],
) -> Result<&'a SealedSegment, &'static str> {
    let segment = segments.get(usize::from(segment_in_run(entry)));
    segment.map(Arc::as_ref).ok_or("a segment beyond the run")
}
