//! Locates the frames that a scan reads next.
//!
//! A stream has one index entry (a *part*) for each segment that contains its events. One pass over the indexes, newest
//! first, finds the parts that cover a range of versions. Parts are found by the hash of the stream id, so a part may
//! belong to another stream. But every requested version is known to exist, so if only one part covers a version, its
//! stream id need not be verified.
//!
//! Locations are returned in reading order and without gaps. The list may end early, because unreadable data is an
//! error only once the scan reaches it.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use crate::base::error::ReadError;
use crate::base::event::Direction;
use crate::base::knobs::PREFETCHED_INDEX_PAGES;
use crate::index::lookup::file_search::{FileSearch, StreamPart};
use crate::index::lookup::identify_stream::StreamQuery;
use crate::index::lookup::sources::SealedSegments;
use crate::index::lookup::{
    DataFile, EventLocation, Locations, SealedSegment, SegmentSet, overlap,
};

/// The initial capacity of the list of a stream's per-segment index entries, which usually avoids reallocation.
const USUAL_PARTS: usize = 16;

/// Locates the `wanted` versions of a stream. The result is empty if no index contains the first version to be read.
pub(super) async fn stream_frames(
    segment_set: &SegmentSet,
    stream: &StreamQuery<'_>,
    wanted: RangeInclusive<u64>,
    direction: Direction,
) -> Result<Vec<Locations>, ReadError> {
    let (mut live, sealed) = {
        let segments = segment_set.read();
        (segments.locate_live_stream(stream, &wanted).collect::<Vec<_>>(), segments.sealed.clone())
    };
    let first_live = live.first().and_then(|places| places.frames.first());
    let mut left = *wanted.start()..first_live.map_or(wanted.end() + 1, |place| place.position);
    if direction == Direction::Backward && !live.is_empty() {
        return Ok(live.into_iter().rev().map(|places| in_scan_order(places, direction)).collect());
    }
    if left.is_empty() {
        return Ok(live);
    }
    let mut parts = Vec::with_capacity(USUAL_PARTS);
    let mut outcome = collect_parts(segment_set, &sealed, stream, &left, &mut parts).await;
    if parts.len() > 1 {
        for StreamPart { segment, entry } in parts.iter().take(PREFETCHED_INDEX_PAGES.get()) {
            segment.index.prefetch_stream_offsets(entry);
        }
    }
    let mut located = Vec::with_capacity(parts.len() + live.len());
    while !left.is_empty() {
        let rest = left.start..=left.end - 1;
        let places = match locate_in_part(segment_set, &parts, stream, rest, direction).await {
            Ok(Some(places)) => places,
            other => {
                outcome = other.and(outcome);
                break;
            }
        };
        match direction {
            Direction::Forward => left.start += places.frames.len() as u64,
            Direction::Backward => left.end -= places.frames.len() as u64,
        }
        located.push(in_scan_order(places, direction));
    }
    if left.is_empty() {
        located.append(&mut live);
    } else if located.is_empty() {
        outcome?;
    }
    Ok(located)
}

/// Locates the `wanted` sequences of a partition, within one segment. The result is empty if no index contains the
/// first sequence to be read.
pub(super) async fn partition_frames(
    segment_set: &SegmentSet,
    partition: u16,
    wanted: RangeInclusive<u64>,
    direction: Direction,
) -> Result<Vec<Locations>, ReadError> {
    let anchor = first_position(&wanted, direction);
    let sealed = {
        let segments = segment_set.read();
        if let Some(places) = segments.locate_live_partition(partition, anchor, wanted.clone()) {
            return Ok(vec![in_scan_order(places, direction)]);
        }
        segments.sealed.clone()
    };
    let Some((segment, entry)) = sealed.find_sequence(partition, anchor) else { return Ok(vec![]) };
    let Some((start, nth, count)) = overlap_with_index(entry.sequences(), anchor, &wanted) else {
        return Ok(vec![]);
    };
    let offsets = segment.index.partition_offsets(&entry, nth, count).await;
    let offsets = offsets.map_err(|error| segment_set.index_error(&segment.file, &error))?;
    Ok(vec![in_scan_order(sealed_locations(segment, start, &offsets), direction)])
}

/// Returns the segment and the offset of the frame that holds a sequence.
///
/// # Errors
/// Fails if the index cannot be read.
pub(crate) async fn sequence_frame(
    segment_set: &SegmentSet,
    partition: u16,
    sequence: u64,
) -> Result<Option<(Arc<DataFile>, u64)>, ReadError> {
    let places = partition_frames(segment_set, partition, sequence..=sequence, Direction::Forward)
        .await?
        .pop();
    Ok(places.and_then(|Locations { file, frames }| Some((file, frames.first()?.offset))))
}

pub(super) fn first_position(wanted: &RangeInclusive<u64>, direction: Direction) -> u64 {
    match direction {
        Direction::Forward => *wanted.start(),
        Direction::Backward => *wanted.end(),
    }
}

/// Collects into `parts` the per-segment index entries that may contain any of the stream's `versions`, newest first.
/// Stops with an error at the first unreadable index file.
async fn collect_parts<'a>(
    segment_set: &'a SegmentSet,
    sealed: &'a SealedSegments,
    stream: &StreamQuery<'_>,
    versions: &Range<u64>,
    parts: &mut Vec<StreamPart<'a>>,
) -> Result<(), ReadError> {
    let mut search = FileSearch::new(segment_set, sealed);
    // A read that starts above version 0 rarely needs old index files, so prefetch them in growing groups of 1, 2, 4
    // and so on.
    let mut together = if versions.start == 0 { PREFETCHED_INDEX_PAGES.get() } else { 1 };
    let mut requested = 0;
    loop {
        if requested == 0 {
            if together > 1 {
                search.prefetch_parts(stream.hash, together);
            }
            (requested, together) = (together, (2 * together).min(PREFETCHED_INDEX_PAGES.get()));
        }
        requested -= 1;
        let Some(found) = search.next_parts(stream.hash).await? else { return Ok(()) };
        for part in found.iter().rev() {
            let held = part.entry.versions();
            if held.start >= versions.end || held.end <= versions.start {
                continue;
            }
            parts.push(*part);
            // If the stream id cannot be verified, keep searching. The read that reaches the corrupt frame reports it.
            if held.start <= versions.start
                && let Ok(Some(_)) =
                    segment_set.identify_stream(part, stream, Some(versions.start)).await
            {
                return Ok(());
            }
        }
    }
}

/// Finds the segment with the first `wanted` version in reading order, and locates all `wanted` versions in that
/// segment. The returned locations are ascending and never empty.
async fn locate_in_part(
    segment_set: &SegmentSet,
    parts: &[StreamPart<'_>],
    stream: &StreamQuery<'_>,
    wanted: RangeInclusive<u64>,
    direction: Direction,
) -> Result<Option<Locations>, ReadError> {
    let anchor = first_position(&wanted, direction);
    let mut holder = None;
    for part in parts {
        if !part.entry.versions().contains(&anchor) {
            continue;
        }
        if holder.is_none()
            || segment_set.identify_stream(part, stream, Some(anchor)).await?.is_some()
        {
            holder = Some(part);
        }
    }
    let Some(StreamPart { segment, entry }) = holder else { return Ok(None) };
    let Some((start, nth, count)) = overlap_with_index(entry.versions(), anchor, &wanted) else {
        return Ok(None);
    };
    if (nth, count) == (0, 1) {
        return Ok(Some(sealed_locations(segment, start, &[entry.first_offset])));
    }
    let offsets = segment.index.stream_offsets(entry, nth, count).await;
    let offsets = offsets.map_err(|error| segment_set.index_error(&segment.file, &error))?;
    Ok(Some(sealed_locations(segment, start, &offsets)))
}

fn sealed_locations(segment: &SealedSegment, start: u64, offsets: &[u64]) -> Locations {
    let place = |(offset, position)| EventLocation { offset, position, bytes: None };
    let frames = offsets.iter().copied().zip(start..).map(place).collect();
    Locations { file: Arc::clone(&segment.file), frames }
}

fn in_scan_order(mut places: Locations, direction: Direction) -> Locations {
    if direction == Direction::Backward {
        places.frames.reverse();
    }
    places
}

/// Like [`overlap`], but also returns the index of the overlap's start within `held`.
fn overlap_with_index(
    held: Range<u64>,
    anchor: u64,
    wanted: &RangeInclusive<u64>,
) -> Option<(u64, u32, u32)> {
    let (start, count) = overlap(held.clone(), anchor, wanted)?;
    Some((start, u32::try_from(start - held.start).ok()?, u32::try_from(count).ok()?))
}
