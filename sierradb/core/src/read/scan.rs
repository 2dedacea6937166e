//! Reads a stream or a partition, forwards or backwards, in bounded batches.
//!
//! A scan fixes the end of its range when it begins, so it never returns events that are committed while it runs. The
//! range has no gaps and excludes trimmed events at both ends, so `has_more` is known without reading further.

use sierradb_protocol::{PartitionId, StreamId};

use super::select_events::{ScanSource, SelectError, SelectedEvents};
use super::sink::{ScanSink, ScanWindow};
use super::skip_trimmed::{narrow_partition, narrow_stream};
use super::visibility::{ReadMode, Visibility};
use crate::base::error::ReadError;
use crate::base::event::{Direction, EventVisitor, ReadRange, Visited};
use crate::base::knobs::SCAN_CHUNK_EVENTS;
use crate::cache::cached_file::CacheFill;
use crate::cache::parsed_frames::VerifiedFrame;
use crate::cache::streams::{FillBuffer, StreamName};
use crate::index::lookup::identify_stream::StreamQuery;
use crate::index::lookup::{
    CorruptLocation, DataFile, EventLocation, Locations, SegmentSet, StreamEnd,
};
use crate::read::locate;
use crate::read::read_ahead::{ReadAheadBudget, fetch_ahead, read_neighbours, share_block};

/// Visits the events of a stream by version. If it fails, no event was visited.
pub(crate) async fn visit_stream(
    segment_set: &SegmentSet,
    partition: PartitionId,
    stream_id: &StreamId,
    range: ReadRange,
    visibility: &Visibility,
    visitor: &mut dyn EventVisitor,
) -> Result<Visited, ReadError> {
    let needs_all = range.start == 0 && range.direction == Direction::Forward;
    let StreamEnd { stream, next_version, corruption } =
        segment_set.end_of_stream(partition.get(), stream_id, needs_all).await?;
    let source = ScanSource::Stream(&stream);
    scan(segment_set, source, (next_version, corruption), range, visibility, visitor).await
}

/// Visits the events of a partition by sequence. If it fails, no event was visited.
pub(crate) async fn visit_partition(
    segment_set: &SegmentSet,
    partition: PartitionId,
    range: ReadRange,
    visibility: &Visibility,
    visitor: &mut dyn EventVisitor,
) -> Result<Visited, ReadError> {
    let end = segment_set.partition_end(partition);
    let source = ScanSource::partition(partition.get());
    scan(segment_set, source, end, range, visibility, visitor).await
}

/// Visits the events of `source`, which ends before `next`. If it fails, no event was visited.
pub(super) async fn scan(
    segment_set: &SegmentSet,
    source: ScanSource<'_>,
    (next, corruption): (u64, Option<CorruptLocation>),
    range: ReadRange,
    visibility: &Visibility,
    visitor: &mut dyn EventVisitor,
) -> Result<Visited, ReadError> {
    let cache = &segment_set.streams;
    let name = match source {
        ScanSource::Stream(&StreamQuery { partition, id, hash, .. })
            if corruption.is_none()
                && cache.is_enabled()
                && visibility.showing != ReadMode::Stored =>
        {
            Some(StreamName { partition, stream_id: id.as_bytes(), hash })
        }
        ScanSource::Stream(_) | ScanSource::Partition { .. } => None,
    };
    // If corruption cut the log short, the requested range may have more events after it. A scan that reaches that
    // point must not be reported as complete.
    let hides_more = corruption.filter(|_| range.end >= next && range.start <= range.end);
    let window = match (ScanWindow::from_range(range, next), visibility.trims(), source) {
        (Some(window), Some(removed), ScanSource::Partition { .. }) => {
            narrow_partition(removed, window)
        }
        (Some(window), Some(removed), ScanSource::Stream(stream)) => {
            Box::pin(narrow_stream(segment_set, stream, removed, window, range)).await
        }
        (window, ..) => window,
    };
    let window = match (window, &hides_more) {
        // A backward scan must start at the newest event, which may be hidden by the corruption, so fail instead of
        // returning older events.
        (Some(_), Some(corruption)) if range.direction == Direction::Backward => {
            return Err(segment_set.corruption_error(corruption));
        }
        (Some(window), _) => window,
        (None, Some(corruption)) => return Err(segment_set.corruption_error(corruption)),
        (None, None) => return Ok(Visited { events: 0, has_more: false }),
    };
    let mut out = ScanSink::new(range, window, visibility, visitor);
    match read_window(segment_set, source, name, window, &mut out).await {
        Err(error) if out.events == 0 => return Err(error),
        Err(_) => return Ok(Visited { events: out.events, has_more: true }),
        Ok(()) => {}
    }
    let visited = out.finish(window, matches!(source, ScanSource::Stream(_)));
    match hides_more {
        Some(corruption) if visited.events == 0 && !visited.has_more => {
            Err(segment_set.corruption_error(&corruption))
        }
        Some(_) => Ok(Visited { has_more: true, ..visited }),
        None => Ok(visited),
    }
}

/// Reads the events of `window` into `out` until a scan limit is reached. Uses and fills the stream cache if `name`,
/// the stream's cache key, is given.
async fn read_window(
    segment_set: &SegmentSet,
    source: ScanSource<'_>,
    name: Option<StreamName<'_>>,
    window: ScanWindow,
    out: &mut ScanSink<'_>,
) -> Result<(), ReadError> {
    let (cache, range) = (&segment_set.streams, out.range);
    let mut fill = name.map(|name| FillBuffer::new(cache, name));
    let mut left = Some(window);
    while let Some(window) = left.filter(|_| !out.is_full) {
        if let Some(entry) =
            name.and_then(|name| cache.get(name, window.first_position(range.direction)))
        {
            let part = window.clamp_to(&entry).take(out.remaining_events(), range.direction);
            out.maybe_yield().await;
            out.push_cached(&entry, part);
            left = window.skip(part.len(), range.direction);
            continue;
        }
        let chunk =
            window.take(out.remaining_events().min(SCAN_CHUNK_EVENTS.get()), range.direction);
        let read = read_chunk(segment_set, source, chunk, out, fill.as_mut()).await?;
        left = window.skip(read, range.direction);
        if let (ScanSource::Partition { .. }, Some(removed)) = (source, out.visibility.trims()) {
            left = left.and_then(|left| narrow_partition(removed, left));
        }
    }
    Ok(())
}

/// Reads the events of `chunk` from the log into `out`, possibly stopping early. Returns how many versions or sequences
/// the caller should advance by.
async fn read_chunk(
    segment_set: &SegmentSet,
    source: ScanSource<'_>,
    chunk: ScanWindow,
    out: &mut ScanSink<'_>,
    mut fill: Option<&mut FillBuffer<'_>>,
) -> Result<u64, ReadError> {
    let keep = if fill.is_some() { CacheFill::No } else { CacheFill::Yes };
    if fill.is_some() {
        segment_set.streams.count_miss();
    }
    let mut located = locate_chunk(segment_set, source, chunk, out.range.direction).await?;
    let mut left_out = 0;
    if let (ScanSource::Partition { .. }, Some(removed)) = (source, out.visibility.trims()) {
        for Locations { frames, .. } in &mut located {
            let count = frames.len();
            frames.retain(|place| !removed.trimmed.contains(place.position));
            left_out += (count - frames.len()) as u64;
        }
    }
    if let ScanSource::Partition { first_events: Some(first), .. } = source {
        left_out += located.iter_mut().map(|it| first.drop_others(segment_set, it)).sum::<u64>();
    }
    let allowance = ReadAheadBudget::new(segment_set.prefetched_frames, keep);
    fetch_ahead(source, &mut located, allowance);
    for Locations { file, frames } in &mut located {
        let mut left = frames.as_mut_slice();
        while !out.is_full {
            out.maybe_yield().await;
            if let Some(&EventLocation { offset, bytes: None, .. }) = left.first() {
                if source.is_scattered() {
                    read_neighbours(file, left, keep).await;
                } else if let Some(block) = file.data.oversized_block(offset) {
                    Box::pin(share_block(file, left, block)).await;
                }
            }
            let Some(first) = left.first_mut() else { break };
            let EventLocation { offset, position, .. } = *first;
            let place = EventLocation { offset, position, bytes: first.bytes.take() };
            let named = |error| add_context(error, source, position);
            let frame = segment_set.frame(file, place).await.map_err(named)?;
            let picked = select_from_frame(segment_set, source, file, &frame).map_err(named)?;
            // Take consecutive events of the same frame without reading the frame again.
            while let [next, ..] = left
                && next.offset == offset
                && !out.is_full
            {
                let Some(event) = picked.get(next.position) else {
                    let position = next.position;
                    return Err(wrong_frame_error(segment_set, source, file, offset, position));
                };
                out.push(&event);
                if let Some(fill) = &mut fill {
                    fill.add(&event);
                }
                left = left.split_at_mut(1).1;
            }
        }
    }

    Ok(located.iter().map(|places| places.frames.len() as u64).sum::<u64>() + left_out)
}

fn select_from_frame<'a>(
    segment_set: &SegmentSet,
    source: ScanSource<'a>,
    file: &DataFile,
    frame: &'a VerifiedFrame,
) -> Result<SelectedEvents<'a>, ReadError> {
    SelectedEvents::new(source, frame).map_err(|refused| match refused {
        SelectError::Malformed(error) => segment_set.frame_error(file, frame.offset, &error),
        SelectError::Unreadable(error) => segment_set.unreadable_error(file, frame.offset, &error),
    })
}

/// Locates the first events of the chunk, in reading order. The result is never empty.
async fn locate_chunk(
    segment_set: &SegmentSet,
    source: ScanSource<'_>,
    chunk: ScanWindow,
    direction: Direction,
) -> Result<Vec<Locations>, ReadError> {
    let wanted = chunk.first..=chunk.last;
    let anchor = locate::first_position(&wanted, direction);
    let located = match source {
        ScanSource::Stream(stream) => {
            Box::pin(locate::stream_frames(segment_set, stream, wanted, direction)).await?
        }
        ScanSource::Partition { partition, .. } => {
            locate::partition_frames(segment_set, partition, wanted, direction).await?
        }
    };
    if !located.is_empty() {
        return Ok(located);
    }
    Err(ReadError::Damaged {
        bucket_id: segment_set.bucket_id(),
        segment: segment_set.read().last_sealed(),
        offset: 0,
        cause: format!(
            "no index has an entry for position {anchor} of {}",
            describe_source(source)
        ),
    })
}

fn describe_source(source: ScanSource<'_>) -> String {
    match source {
        ScanSource::Stream(StreamQuery { partition, id, .. }) => {
            format!("stream '{}' of partition {partition}", id.as_str())
        }
        ScanSource::Partition { partition, .. } => format!("partition {partition}"),
    }
}

/// Adds the scanned stream or partition, and the version or sequence being read, to a corruption error.
fn add_context(error: ReadError, source: ScanSource<'_>, position: u64) -> ReadError {
    match error {
        ReadError::Damaged { bucket_id, segment, offset, cause } => {
            let cause = format!("position {position} of {}: {cause}", describe_source(source));
            ReadError::Damaged { bucket_id, segment, offset, cause }
        }
        ReadError::Disk { .. }
        | ReadError::NoSuchPartition { .. }
        | ReadError::NoLeader { .. }
        | ReadError::Unsettled { .. }
        | ReadError::Trimmed { .. }
        | ReadError::PassedTrimmed { .. }
        | ReadError::AmbiguousId { .. }
        | ReadError::Closed => error,
    }
}

fn wrong_frame_error(
    segment_set: &SegmentSet,
    source: ScanSource<'_>,
    file: &DataFile,
    offset: u64,
    position: u64,
) -> ReadError {
    let cause =
        format!("the frame does not hold position {position} of {}", describe_source(source));
    segment_set.record_corruption(file.number, offset, &cause);
    ReadError::Damaged { bucket_id: segment_set.bucket_id(), segment: file.number, offset, cause }
}
