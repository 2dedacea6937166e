//! Reads a stream or a partition, forwards or backwards, in bounded batches.
//!
//! A scan fixes the end of its range when it begins, so it never returns events that are committed while it runs. The
//! range has no gaps and excludes trimmed events at both ends, so `has_more` is known without reading further.

use sierradb_protocol::{PartitionId, StreamId};

use super::outlet::{Outlet, Window};
use super::pick::{Picked, Refused, Source};
use super::trimmed::{narrow_partition, narrow_stream};
use super::visibility::{Showing, Visibility};
use crate::base::error::ReadError;
use crate::base::event::{Direction, EventVisitor, ReadRange, Visited};
use crate::base::extension::{SALT_HEADER, SALT_LEN};
use crate::base::knobs::SCAN_CHUNK_EVENTS;
use crate::cache::fetch::Keep;
use crate::cache::opened::ReadFrame;
use crate::cache::streams::{Fill, StreamName};
use crate::index::lookup::identify::Wanted;
use crate::index::lookup::{Damage, DataFile, EventLocation, Places, SegmentSet, StreamEnd};
use crate::read::ahead::{Allowance, fetch_ahead, read_neighbours};
use crate::read::locate;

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
    let StreamEnd { stream, next_version, damage } =
        segment_set.end_of_stream(partition.get(), stream_id, needs_all).await?;
    scan(segment_set, Source::Stream(&stream), (next_version, damage), range, visibility, visitor)
        .await
}

/// Visits the events of a partition by sequence. If it fails, no event was visited.
pub(crate) async fn visit_partition(
    segment_set: &SegmentSet,
    partition: PartitionId,
    range: ReadRange,
    visibility: &Visibility,
    visitor: &mut dyn EventVisitor,
) -> Result<Visited, ReadError> {
    let end = segment_set.end_of_partition(partition);
    let source = Source::Partition { partition: partition.get(), is_scattered: false };
    scan(segment_set, source, end, range, visibility, visitor).await
}

/// Visits the events of `source`, which ends before `next`. If it fails, no event was visited.
pub(super) async fn scan(
    segment_set: &SegmentSet,
    source: Source<'_>,
    (next, damage): (u64, Option<Damage>),
    range: ReadRange,
    visibility: &Visibility,
    visitor: &mut dyn EventVisitor,
) -> Result<Visited, ReadError> {
    let cache = &segment_set.streams;
    let name = match source {
        Source::Stream(&Wanted { partition, id, hash, .. })
            if damage.is_none() && cache.is_enabled() && visibility.showing != Showing::Stored =>
        {
            Some(StreamName { partition, stream_id: id.as_bytes(), hash })
        }
        Source::Stream(_) | Source::Partition { .. } => None,
    };
    // If corruption cut the log short, the requested range may have more events after it. A scan that reaches that
    // point must not be reported as complete.
    let hides_more = damage.filter(|_| range.end >= next && range.start <= range.end);
    let window = match (Window::of(range, next), visibility.trims(), source) {
        (window, ..) if segment_set.bugs.counts_trimmed.is_on() => window,
        (Some(window), Some(removed), Source::Partition { .. }) => {
            narrow_partition(removed, window)
        }
        (Some(window), Some(removed), Source::Stream(stream)) => {
            Box::pin(narrow_stream(segment_set, stream, removed, window, range)).await
        }
        (window, ..) => window,
    };
    let window = match (window, &hides_more) {
        // A backward scan must start at the newest event, which may be hidden by the corruption, so fail instead of
        // returning older events.
        (Some(_), Some(damage)) if range.direction == Direction::Backward => {
            return Err(segment_set.damaged(damage));
        }
        (Some(window), _) => window,
        (None, Some(damage)) => return Err(segment_set.damaged(damage)),
        (None, None) => return Ok(Visited { events: 0, has_more: false }),
    };
    let mut out = Outlet::new(range, window, visibility, visitor);
    match read_window(segment_set, source, name, window, &mut out).await {
        Err(error) if out.events == 0 => return Err(error),
        Err(_) => return Ok(Visited { events: out.events, has_more: true }),
        Ok(()) => {}
    }
    let visited = out.finish(window, matches!(source, Source::Stream(_)));
    match hides_more {
        Some(damage) if visited.events == 0 && !visited.has_more => {
            Err(segment_set.damaged(&damage))
        }
        Some(_) => Ok(Visited { has_more: true, ..visited }),
        None => Ok(visited),
    }
}

/// Reads the events of `window` into `out` until a scan limit is reached. Uses and fills the stream cache if `name`,
/// the stream's cache key, is given.
async fn read_window(
    segment_set: &SegmentSet,
    source: Source<'_>,
    name: Option<StreamName<'_>>,
    window: Window,
    out: &mut Outlet<'_>,
) -> Result<(), ReadError> {
    let (cache, range) = (&segment_set.streams, out.range);
    let mut fill = name.map(|name| Fill::new(cache, name));
    let mut left = Some(window);
    while let Some(window) = left.filter(|_| !out.is_full) {
        if let Some(entry) = name.and_then(|name| cache.get(name, window.anchor(range.direction))) {
            let part = window.within(&entry).take(out.room(), range.direction);
            out.take_turn().await;
            out.push_cached(&entry, part);
            left = window.skip(part.len(), range.direction);
            continue;
        }
        let chunk = window.take(out.room().min(SCAN_CHUNK_EVENTS.get()), range.direction);
        let read = read_chunk(segment_set, source, chunk, out, fill.as_mut()).await?;
        left = window.skip(read, range.direction);
        if let (Source::Partition { .. }, Some(removed)) = (source, out.visibility.trims()) {
            left = left.and_then(|left| narrow_partition(removed, left));
        }
    }
    Ok(())
}

/// Reads the events of `chunk` from the log into `out`, possibly stopping early. Returns how many versions or sequences
/// the caller should advance by.
async fn read_chunk(
    segment_set: &SegmentSet,
    source: Source<'_>,
    chunk: Window,
    out: &mut Outlet<'_>,
    mut fill: Option<&mut Fill<'_>>,
) -> Result<u64, ReadError> {
    let keep = if fill.is_some() { Keep::No } else { Keep::Yes };
    if fill.is_some() {
        segment_set.streams.count_miss();
    }
    let mut located = places_of(segment_set, source, chunk, out.range.direction).await?;
    let mut trimmed = 0;
    if let (Source::Partition { .. }, Some(removed)) = (source, out.visibility.trims()) {
        for Places { frames, .. } in &mut located {
            let count = frames.len();
            frames.retain(|place| !removed.trimmed.contains(place.position));
            trimmed += (count - frames.len()) as u64;
        }
    }
    let allowance = Allowance::new(segment_set.prefetched_frames, keep);
    let is_cut = fetch_ahead(source, &mut located, allowance);
    for Places { file, frames } in &mut located {
        let mut left = frames.as_mut_slice();
        while !out.is_full {
            out.take_turn().await;
            if source.is_scattered() && matches!(left, [EventLocation { bytes: None, .. }, ..]) {
                read_neighbours(file, left, keep).await;
            }
            let Some(first) = left.first_mut() else { break };
            let EventLocation { offset, position, .. } = *first;
            let place = EventLocation { offset, position, bytes: first.bytes.take() };
            let is_trusted = segment_set.bugs.keeps_recent.is_on()
                && place.bytes.is_some()
                && !file.data.is_cacheable(offset);
            let named = |error| at(error, source, position);
            let frame = segment_set.frame(file, place).await.map_err(named)?;
            let picked = pick(segment_set, source, file, &frame).map_err(named)?;
            // Take consecutive events of the same frame without reading the frame again.
            while let [next, ..] = left
                && next.offset == offset
                && !out.is_full
            {
                let Some(mut event) = picked.at(next.position) else {
                    return Err(misplaced(segment_set, source, file, offset, next.position));
                };
                if segment_set.bugs.shows_salt.is_on() {
                    let salt = event.body.windows(SALT_LEN).find(|it| it.starts_with(&SALT_HEADER));
                    event.extensions = salt.unwrap_or(event.extensions);
                }
                match is_trusted && out.visibility.show(&event).is_some() {
                    true => out.pass_on(&event),
                    false => out.push(&event),
                }
                if let Some(fill) = &mut fill {
                    fill.add(&event);
                }
                left = left.split_at_mut(1).1;
            }
        }
    }
    let skipped = u64::from(is_cut && segment_set.bugs.skips_frame.is_on());
    Ok(located.iter().map(|places| places.frames.len() as u64).sum::<u64>() + trimmed + skipped)
}

fn pick<'a>(
    segment_set: &SegmentSet,
    source: Source<'a>,
    file: &DataFile,
    frame: &'a ReadFrame,
) -> Result<Picked<'a>, ReadError> {
    Picked::new(source, frame).map_err(|refused| match refused {
        Refused::Malformed(error) => segment_set.frame_error(file, frame.offset, &error),
        Refused::Unreadable(error) => segment_set.unreadable(file, frame.offset, &error),
    })
}

/// Locates the first events of the chunk, in reading order. The result is never empty.
async fn places_of(
    segment_set: &SegmentSet,
    source: Source<'_>,
    chunk: Window,
    direction: Direction,
) -> Result<Vec<Places>, ReadError> {
    let wanted = chunk.first..=chunk.last;
    let anchor = locate::anchor(&wanted, direction);
    let located = match source {
        Source::Stream(stream) => {
            Box::pin(locate::of_stream(segment_set, stream, wanted, direction)).await?
        }
        Source::Partition { partition, .. } => {
            locate::of_partition(segment_set, partition, wanted, direction).await?
        }
    };
    if !located.is_empty() {
        return Ok(located);
    }
    Err(ReadError::Damaged {
        bucket_id: segment_set.bucket_id(),
        segment: segment_set.read().last_sealed(),
        offset: 0,
        cause: format!("no index has an entry for position {anchor} of {}", describe(source)),
    })
}

fn describe(source: Source<'_>) -> String {
    match source {
        Source::Stream(Wanted { partition, id, .. }) => {
            format!("stream '{}' of partition {partition}", id.as_str())
        }
        Source::Partition { partition, .. } => format!("partition {partition}"),
    }
}

/// Adds the scanned stream or partition, and the version or sequence being read, to a corruption error.
fn at(error: ReadError, source: Source<'_>, position: u64) -> ReadError {
    match error {
        ReadError::Damaged { bucket_id, segment, offset, cause } => {
            let cause = format!("position {position} of {}: {cause}", describe(source));
            ReadError::Damaged { bucket_id, segment, offset, cause }
        }
        ReadError::Disk { .. }
        | ReadError::NoSuchPartition { .. }
        | ReadError::NoLeader { .. }
        | ReadError::Unsettled { .. }
        | ReadError::Closed => error,
    }
}

fn misplaced(
    segment_set: &SegmentSet,
    source: Source<'_>,
    file: &DataFile,
    offset: u64,
    position: u64,
) -> ReadError {
    let cause = format!("the frame does not hold position {position} of {}", describe(source));
    segment_set.note_damage(file.number, offset, &cause);
    ReadError::Damaged { bucket_id: segment_set.bucket_id(), segment: file.number, offset, cause }
}
