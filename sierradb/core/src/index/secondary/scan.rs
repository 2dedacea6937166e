//! Builds the secondary index of a segment from its frames.

use std::sync::Arc;

use sierradb_io::File;
use tokio::task::yield_now;

use super::memory::MemoryIndex;
use super::terms::{IndexTerms, IndexedFields};
use crate::segment::event_codec::{EventError, decode_timed_events};
use crate::segment::file::{ActiveSegment, LogEnd};
use crate::segment::frame::FrameHeader;
use crate::segment::reader::{FrameReader, ReadHeaderError, ScanError, read_segment_header};

#[derive(Debug, thiserror::Error)]
pub(crate) enum ScanFailure {
    #[error(transparent)]
    Header(#[from] ReadHeaderError),
    #[error(transparent)]
    Frames(#[from] ScanError),
    #[error(transparent)]
    Events(#[from] EventError),
    #[error("the segment ends before its last committed frame")]
    Short,
}

/// Indexes the frames of `file` before `end_offset`, and verifies each of them.
///
/// # Errors
/// [`ScanFailure`] at the first frame that cannot be read.
pub(crate) async fn scan(
    file: &Arc<dyn File>,
    end_offset: u64,
    seed: u64,
) -> Result<MemoryIndex, ScanFailure> {
    scan_from(file, None, end_offset, seed).await
}

/// Like `scan`, but resumes from `known`: a partial index and the log position at which it ends.
///
/// # Errors
/// Fails like [`scan`].
pub(crate) async fn scan_from(
    file: &Arc<dyn File>,
    known: Option<(MemoryIndex, LogEnd)>,
    end_offset: u64,
    seed: u64,
) -> Result<MemoryIndex, ScanFailure> {
    let header = read_segment_header(file.as_ref()).await?;
    let (mut index, segment) = match known {
        Some((index, end)) => (index, ActiveSegment::resume(header, end)),
        None => (MemoryIndex::default(), ActiveSegment::new(header)),
    };
    let mut reader = FrameReader::open(Arc::clone(file), segment).await.map_err(ScanError::from)?;
    let goes_on = |reader: &FrameReader| reader.segment().end().end_offset < end_offset;
    while goes_on(&reader) {
        reader.load().await?.ok_or(ScanFailure::Short)?;
        while goes_on(&reader)
            && let Some(frame) = reader.next_loaded()?
        {
            index_frame(&mut index, seed, &frame.header, &frame.body)?;
        }
        yield_now().await;
    }
    Ok(index)
}

fn index_frame(
    index: &mut MemoryIndex,
    seed: u64,
    header: &FrameHeader,
    body: &[u8],
) -> Result<(), EventError> {
    if header.kind.has_events() {
        let (key, _, events) = decode_timed_events(header, body)?;
        let events = events.map(|event| event.map(|event| IndexedFields::from(&event)));
        let events = events.collect::<Result<smallvec::SmallVec<_, 1>, _>>()?;
        let terms = IndexTerms::from_stored(seed, header.partition, key, &events);
        index.push(header.partition, header.first_sequence, &terms);
    }
    Ok(())
}
