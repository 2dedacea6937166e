//! Reading a stream or a partition, both ways, in bounded batches.
//!
//! The end of a range is fixed once, at the start: nothing above it is returned however long the scan takes, and
//! everything below it exists for ever. Versions and sequences are gapless, so whether more follows is known without
//! reading it.

use sierradb_protocol::{PartitionId, StreamId};
use tokio::task::yield_now;

use super::pick::{Picked, Refused, Source};
use crate::base::error::ReadError;
use crate::base::event::{Direction, EventRef, EventVisitor, ReadRange, Visited};
use crate::base::limits::{SCAN_CHUNK_EVENTS, SCAN_TURN_BYTES};
use crate::cache::opened::ReadFrame;
use crate::index::lookup::identify::Wanted;
use crate::index::lookup::{Damage, DataFile, Place, Places, SegmentSet, StreamEnd};
use crate::read::ahead::{fetch_ahead, read_neighbours};
use crate::read::locate;

/// A non-empty range, both ends included.
#[derive(Clone, Copy)]
struct Window {
    first: u64,
    last: u64,
}

/// Who gets what is read, how much that was so far, and when to stop.
struct Outlet<'a> {
    range: ReadRange,
    visitor: &'a mut dyn EventVisitor,
    events: usize,
    bytes: usize,
    /// Version or sequence of the last event shown.
    last: Option<u64>,
    /// Bytes of it since others had their turn.
    turn_bytes: usize,
    /// Set once a limit is reached.
    is_full: bool,
}

/// Shows events of a stream by version. Nothing was shown if it fails.
pub(crate) async fn visit_stream(
    segment_set: &SegmentSet,
    partition: PartitionId,
    stream_id: &StreamId,
    range: ReadRange,
    visitor: &mut dyn EventVisitor,
) -> Result<Visited, ReadError> {
    let StreamEnd { stream, next_version, damage } =
        segment_set.end_of_stream(partition.get(), stream_id).await?;
    let out = Outlet::new(range, visitor);
    scan(segment_set, Source::Stream(&stream), (next_version, damage), out).await
}

/// Shows events of a partition by sequence. Nothing was shown if it fails.
pub(crate) async fn visit_partition(
    segment_set: &SegmentSet,
    partition: PartitionId,
    range: ReadRange,
    visitor: &mut dyn EventVisitor,
) -> Result<Visited, ReadError> {
    let end = segment_set.end_of_partition(partition);
    let source = Source::Partition { partition: partition.get() };
    scan(segment_set, source, end, Outlet::new(range, visitor)).await
}

async fn scan(
    segment_set: &SegmentSet,
    source: Source<'_>,
    (next, damage): (u64, Option<Damage>),
    mut out: Outlet<'_>,
) -> Result<Visited, ReadError> {
    let range = out.range;
    // Behind damage there may be more of this range: a scan that would end there must not look complete.
    let hides_more = damage.filter(|_| range.end >= next && range.start <= range.end);
    let window = match (window_of(range, next), &hides_more) {
        // A backward scan begins behind the damage: what lies before it is not the newest.
        (Some(_), Some(damage)) if range.direction == Direction::Backward => {
            return Err(segment_set.damaged(damage));
        }
        (Some(window), _) => window,
        (None, Some(damage)) => return Err(segment_set.damaged(damage)),
        (None, None) => return Ok(Visited { events: 0, has_more: false }),
    };
    let expected = usize::try_from(window.last - window.first).unwrap_or(usize::MAX);
    let expected = expected.saturating_add(1).min(range.max_events).min(SCAN_CHUNK_EVENTS);
    out.visitor.expect(expected);
    let mut left = Some(window);
    while let Some(window) = left.filter(|_| !out.is_full) {
        let (chunk, rest) = split(window, out.room(), range.direction);
        match read_chunk(segment_set, source, chunk, &mut out).await {
            Ok(read) => left = after(chunk, rest, read, range.direction),
            Err(error) if out.events == 0 => return Err(error),
            Err(_) => return Ok(Visited { events: out.events, has_more: true }),
        }
    }
    let has_more = hides_more.is_some() || out.has_more(window);
    Ok(Visited { events: out.events, has_more })
}

fn window_of(range: ReadRange, next: u64) -> Option<Window> {
    let last = range.end.min(next.checked_sub(1)?);
    (range.start <= last).then_some(Window { first: range.start, last })
}

/// The next chunk on the reader's side of the window, and what remains behind it.
fn split(window: Window, room: usize, direction: Direction) -> (Window, Option<Window>) {
    let size = u64::try_from(room.min(SCAN_CHUNK_EVENTS)).unwrap_or(1).max(1);
    match direction {
        Direction::Forward => {
            let last = window.last.min(window.first.saturating_add(size - 1));
            let rest = (last < window.last).then(|| Window { first: last + 1, ..window });
            (Window { last, ..window }, rest)
        }
        Direction::Backward => {
            let first = window.first.max(window.last.saturating_sub(size - 1));
            let rest = (first > window.first).then(|| Window { last: first - 1, ..window });
            (Window { first, ..window }, rest)
        }
    }
}

/// What remains after `read` events of `chunk`: a segment may have ended inside it.
fn after(chunk: Window, rest: Option<Window>, read: u64, direction: Direction) -> Option<Window> {
    let len = chunk.last - chunk.first + 1;
    if read >= len {
        return rest;
    }
    Some(match direction {
        Direction::Forward => {
            Window { first: chunk.first + read, last: rest.map_or(chunk.last, |rest| rest.last) }
        }
        Direction::Backward => {
            Window { first: rest.map_or(chunk.first, |rest| rest.first), last: chunk.last - read }
        }
    })
}

/// Reads a chunk, or a part of it on the reader's side. Returns how many of its events.
async fn read_chunk(
    segment_set: &SegmentSet,
    source: Source<'_>,
    chunk: Window,
    out: &mut Outlet<'_>,
) -> Result<u64, ReadError> {
    let mut located = places_of(segment_set, source, chunk, out.range.direction).await?;
    fetch_ahead(source, &mut located);
    for Places { file, frames } in &mut located {
        let mut left = frames.as_mut_slice();
        while !out.is_full {
            out.take_turn().await;
            if let (Source::Stream(_), [Place { bytes: None, .. }, ..]) = (source, &*left) {
                read_neighbours(file, left).await;
            }
            let Some(first) = left.first_mut() else { break };
            let Place { offset, position, .. } = *first;
            let place = Place { offset, position, bytes: first.bytes.take() };
            let named = |error| at(error, source, position);
            let frame = segment_set.frame(file, place).await.map_err(named)?;
            let picked = pick(segment_set, source, file, &frame).map_err(named)?;
            // One after another in the same frame are looked up in it together.
            while let [next, ..] = left
                && next.offset == offset
                && !out.is_full
            {
                let Some(event) = picked.at(next.position) else {
                    return Err(misplaced(segment_set, source, file, (offset, next.position)));
                };
                out.push(next.position, &event);
                left = left.split_at_mut(1).1;
            }
        }
    }
    Ok(located.iter().map(|places| places.frames.len() as u64).sum())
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

/// Places of the chunk from the reader's side on, in the order of reading; at least one.
async fn places_of(
    segment_set: &SegmentSet,
    source: Source<'_>,
    chunk: Window,
    direction: Direction,
) -> Result<Vec<Places>, ReadError> {
    let wanted = chunk.first..=chunk.last;
    let anchor = locate::anchor(&wanted, direction);
    let located = match source {
        Source::Stream(stream) => locate::of_stream(segment_set, stream, wanted, direction).await?,
        Source::Partition { partition } => {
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
        Source::Partition { partition } => format!("partition {partition}"),
    }
}

/// Names what was wanted of a frame that cannot be read.
fn at(error: ReadError, source: Source<'_>, position: u64) -> ReadError {
    match error {
        ReadError::Damaged { bucket_id, segment, offset, cause } => {
            let cause = format!("position {position} of {}: {cause}", describe(source));
            ReadError::Damaged { bucket_id, segment, offset, cause }
        }
        ReadError::Disk { .. }
        | ReadError::NoSuchPartition { .. }
        | ReadError::NoLeader { .. }
        | ReadError::Closed => error,
    }
}

fn misplaced(
    segment_set: &SegmentSet,
    source: Source<'_>,
    file: &DataFile,
    (offset, position): (u64, u64),
) -> ReadError {
    let cause = format!("the frame does not hold position {position} of {}", describe(source));
    segment_set.note_damage(file.number, offset, &cause);
    ReadError::Damaged { bucket_id: segment_set.bucket_id(), segment: file.number, offset, cause }
}

impl<'a> Outlet<'a> {
    fn new(range: ReadRange, visitor: &'a mut dyn EventVisitor) -> Self {
        Self {
            range,
            visitor,
            events: 0,
            bytes: 0,
            last: None,
            turn_bytes: 0,
            is_full: range.max_events == 0,
        }
    }

    fn room(&self) -> usize {
        self.range.max_events.saturating_sub(self.events)
    }

    /// Lets others run on this thread once much was shown. A short read never gets here twice.
    async fn take_turn(&mut self) {
        if self.turn_bytes >= SCAN_TURN_BYTES {
            self.turn_bytes = 0;
            yield_now().await;
        }
    }

    fn push(&mut self, position: u64, event: &EventRef<'_>) {
        let bytes = event.data_len();
        if self.events > 0 && self.bytes.saturating_add(bytes) > self.range.max_bytes {
            self.is_full = true;
            return;
        }
        self.visitor.event(event);
        self.last = Some(position);
        self.bytes = self.bytes.saturating_add(bytes);
        self.turn_bytes = self.turn_bytes.saturating_add(bytes);
        self.events += 1;
        self.is_full = self.events >= self.range.max_events;
    }

    fn has_more(&self, window: Window) -> bool {
        self.last.is_none_or(|last| match self.range.direction {
            Direction::Forward => last < window.last,
            Direction::Backward => last > window.first,
        })
    }
}
