//! Reads a stream without a future, if memory knows its length and the stream cache has the events.

use sierradb_protocol::{PartitionId, StreamId};
use smallvec::SmallVec;

use super::outlet::{Outlet, Window};
use crate::base::event::{EventVisitor, ReadRange, Visited};
use crate::base::hash::stream_hash;
use crate::base::limits::IMMEDIATE_READ_ENTRIES;
use crate::cache::streams::StreamName;
use crate::index::lookup::SegmentSet;

/// The result of [`Database::try_visit_stream`](crate::Database::try_visit_stream).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Immediate {
    /// The read is complete.
    Done(Visited),
    /// Nothing was visited. The read would return at most this many events now.
    Uncached(u64),
    /// Nothing was visited, and memory does not know the length of the stream.
    Unknown,
}

/// Visits all events of a read, or none.
pub(crate) fn try_visit_stream(
    segment_set: &SegmentSet,
    partition: PartitionId,
    stream_id: &StreamId,
    range: ReadRange,
    visitor: &mut dyn EventVisitor,
) -> Immediate {
    let (cache, partition) = (&segment_set.streams, partition.get());
    let hash = stream_hash(segment_set.hash_seed(), partition, stream_id.as_bytes());
    let name = StreamName { partition, stream_id: stream_id.as_bytes(), hash };
    let Some(mut next) = segment_set.known_end_of_stream(partition, stream_id, hash) else {
        return Immediate::Unknown;
    };
    if cache.bugs.knows_head.is_on() {
        next = cache.get(name, range.start).map_or(next, |entry| entry.versions().end);
    }
    let Some(whole) = Window::of(range, next) else {
        return Immediate::Done(Visited { events: 0, has_more: false });
    };
    let wanted = whole.take(range.max_events, range.direction);
    let (mut left, mut found) = (Some(wanted), SmallVec::<[_; IMMEDIATE_READ_ENTRIES]>::new());
    while let Some(window) = left {
        let has_room = found.len() < IMMEDIATE_READ_ENTRIES;
        let entry = has_room.then(|| cache.get(name, window.anchor(range.direction))).flatten();
        let Some(entry) = entry else { return Immediate::Uncached(wanted.len()) };
        let part = window.within(&entry);
        left = window.skip(part.len(), range.direction);
        found.push((entry, part));
    }
    let mut out = Outlet::new(range, whole, visitor);
    found.iter().for_each(|(entry, part)| out.push_cached(entry, *part));
    Immediate::Done(out.finish(whole))
}
