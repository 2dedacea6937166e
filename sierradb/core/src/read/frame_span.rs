//! Finds the stream versions and partition sequences that a frame contains. Reads only the indexes, so it works even if
//! the frame is corrupt.
//!
//! A frame contains consecutive sequences, and consecutive versions of each of its streams. Sequences and versions
//! increase with the position in the log, so a binary search finds their bounds.

use std::ops::Range;

use sierradb_protocol::PartitionId;

use super::locate;
use crate::base::error::ReadError;
use crate::base::event::Direction;
use crate::index::lookup::identify_stream::StreamQuery;
use crate::index::lookup::{SegmentSet, StreamEnd};

/// The segment and the offset of a frame.
type FrameLocation = (u64, u64);

/// Returns the versions of a stream that share a frame with `version`, or `None` if the indexes lack an entry.
///
/// # Errors
/// Fails if an index cannot be read.
pub(crate) async fn versions_in_frame(
    segment_set: &SegmentSet,
    end: &StreamEnd<'_>,
    version: u64,
) -> Result<Option<Range<u64>>, ReadError> {
    let place_of = |version| locate_version(segment_set, &end.stream, version);
    let Some(place) = place_of(version).await? else { return Ok(None) };
    positions_in_frame(place, end.next_version, place_of).await
}

/// Returns the sequences in the frame that holds `version` of a stream, or `None` if the indexes lack an entry.
///
/// # Errors
/// Fails if an index cannot be read.
pub(crate) async fn sequences_in_frame(
    segment_set: &SegmentSet,
    stream: &StreamQuery<'_>,
    version: u64,
) -> Result<Option<Range<u64>>, ReadError> {
    let Some(place) = locate_version(segment_set, stream, version).await? else {
        return Ok(None);
    };
    let (end, _) = segment_set.partition_end(PartitionId::new(stream.partition));
    positions_in_frame(place, end, |it| locate_sequence(segment_set, stream.partition, it)).await
}

async fn locate_version(
    segment_set: &SegmentSet,
    stream: &StreamQuery<'_>,
    version: u64,
) -> Result<Option<FrameLocation>, ReadError> {
    let located = locate::stream_frames(segment_set, stream, version..=version, Direction::Forward);
    let places = Box::pin(located).await?.pop();
    Ok(places.and_then(|it| Some((it.file.number, it.frames.first()?.offset))))
}

async fn locate_sequence(
    segment_set: &SegmentSet,
    partition: u16,
    sequence: u64,
) -> Result<Option<FrameLocation>, ReadError> {
    let frame = Box::pin(locate::sequence_frame(segment_set, partition, sequence)).await?;
    Ok(frame.map(|(file, offset)| (file.number, offset)))
}

/// Binary-searches the versions or sequences in `0..end` for those that `place_of` maps to the frame at `place`.
/// Returns `None` if there are none.
async fn positions_in_frame<F: Future<Output = Result<Option<FrameLocation>, ReadError>>>(
    place: FrameLocation,
    end: u64,
    place_of: impl Fn(u64) -> F,
) -> Result<Option<Range<u64>>, ReadError> {
    let mut found = 0..0;
    for bound in [place, (place.0, place.1 + 1)] {
        let (mut low, mut high) = (found.end, end);
        while low < high {
            let middle = low.midpoint(high);
            let Some(other) = place_of(middle).await? else { return Ok(None) };
            (low, high) = if other < bound { (middle + 1, high) } else { (low, middle) };
        }
        found = found.end..low;
    }
    Ok((!found.is_empty()).then_some(found))
}
