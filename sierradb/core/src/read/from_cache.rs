//! Reads a stream synchronously, if its length is in memory and its events are in the stream cache.

use sierradb_protocol::{PartitionId, StreamId};
use smallvec::SmallVec;

use super::sink::{ScanSink, ScanWindow};
use super::visibility::Visibility;
use crate::base::event::{Direction, EventVisitor, ReadRange, Visited};
use crate::base::hash::stream_hash;
use crate::base::limits::IMMEDIATE_READ_ENTRIES;
use crate::cache::streams::StreamName;
use crate::index::lookup::SegmentSet;

/// The result of [`Engine::try_visit_stream`](crate::internal::Engine::try_visit_stream).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Immediate {
    /// The read is complete.
    Done(Visited),
    /// The stream cache cannot serve the read, so no event was visited. The value is an upper bound on the number of
    /// events that the read would return now.
    Uncached(u64),
    /// The stream's length is not in memory, so no event was visited and the size of the read is unknown.
    Unknown,
}

/// Serves a stream read from the stream cache without blocking. Visits no events unless the cache can serve the whole
/// read.
pub(crate) fn try_visit_stream(
    segment_set: &SegmentSet,
    partition: PartitionId,
    stream_id: &StreamId,
    range: ReadRange,
    visibility: &Visibility,
    visitor: &mut dyn EventVisitor,
) -> Immediate {
    let (cache, partition) = (&segment_set.streams, partition.get());
    let hash = stream_hash(segment_set.hash_seed(), partition, stream_id.as_bytes());
    let name = StreamName { partition, stream_id: stream_id.as_bytes(), hash };
    let Some(next) = segment_set.known_end_of_stream(partition, stream_id, hash) else {
        return Immediate::Unknown;
    };
    let Some(whole) = ScanWindow::from_range(range, next) else {
        return Immediate::Done(Visited { events: 0, has_more: false });
    };
    let wanted = whole.take(range.max_events, range.direction);
    let (mut left, mut found) = (Some(wanted), SmallVec::<_, IMMEDIATE_READ_ENTRIES>::new());
    while let Some(window) = left {
        let has_room = found.len() < IMMEDIATE_READ_ENTRIES;
        let entry =
            has_room.then(|| cache.get(name, window.first_position(range.direction))).flatten();
        let Some(entry) = entry else { return Immediate::Uncached(wanted.len()) };
        let part = window.clamp_to(&entry);
        left = window.skip(part.len(), range.direction);
        found.push((entry, part));
    }
    if visibility.trims().is_some()
        && range.direction == Direction::Backward
        && wanted.len() < whole.len()
    {
        return Immediate::Uncached(wanted.len()); // the rest may be trimmed
    }
    // Trimming removes a stream's oldest events, so it is enough to check whether the oldest requested event is
    // trimmed.
    let oldest = found.iter().find(|(_, part)| part.first == wanted.first);
    let oldest = oldest.and_then(|(entry, _)| entry.events(wanted.first..wanted.first + 1).next());
    if oldest.is_some_and(|event| visibility.apply(&event).is_none()) {
        return Immediate::Uncached(wanted.len());
    }

    let mut out = ScanSink::new(range, whole, visibility, visitor);
    found.iter().for_each(|(entry, part)| out.push_cached(entry, *part));
    out.is_full |= wanted.len() < whole.len();
    Immediate::Done(out.finish(whole, true))
}
