//! The in-memory index of one unsealed segment: event id, stream version or partition sequence → frame.
//!
//! Events are numbered by *ordinal*, 0, 1, 2 … in segment order. For each ordinal the index stores the frame offset and
//! the ordinal of the stream's previous event. With one hash table entry per id and a list of ordinals per partition,
//! that is about 24 B per event at 10 events per stream. Everything grows in blocks, so a push never pauses to move
//! existing data.
//!
//! Only committed frames are added, in log order. The index asserts the planner's guarantees:
//! * the sequences of a partition and the versions of a stream have no gaps within the segment;
//! * frame offsets ascend.
//!
//! Lookups return *frames*. The caller reads and verifies the frame, and finds the event in it by sequence, by stream
//! and version, or by id. The index does no I/O and is independent of other segments.

use std::collections::BTreeMap;

use sierradb_protocol::id::default_partition_key;
use uuid::Uuid;

use super::block_vec::BlockVec;
use super::ordinal_table::OrdinalTable;
use super::streams::{NewStream, StreamRef, StreamSpan, StreamTable};
use crate::index::first_frames;

const FRAME_ALIGN: u64 = 8;

/// The fields of a committed frame that the index needs, apart from its events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LiveFrame {
    pub(crate) offset: u64,
    pub(crate) partition: u16,
    pub(crate) first_sequence: u64,
    /// The transaction's partition key. The index stores it for each stream that first appears in this frame.
    pub(crate) partition_key: Uuid,
}

/// The fields of an event that the index needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LiveEvent<'a> {
    /// The upper 32 bits of the hash of the event id.
    pub(crate) id_hash: u32,
    pub(crate) stream: LiveStream<'a>,
    pub(crate) version: u64,
    /// The upper 32 bits of the hash of the event's idempotency key, if it has one.
    pub(crate) key_hash: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LiveStream<'a> {
    /// A stream that was already looked up in this index.
    Known(StreamRef),
    /// A stream id, which may or may not be in the index yet.
    Named(&'a [u8]),
}

/// An event that was decoded from a checkpoint delta. Its version is not stored, because it is always its stream's next
/// version.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DeltaEvent<'a> {
    pub(crate) id_hash: u32,
    pub(crate) stream: DeltaStream<'a>,
    pub(crate) key_hash: Option<u32>,
}

/// The stream of an event from a checkpoint delta.
#[derive(Debug, Clone, Copy)]
pub(crate) enum DeltaStream<'a> {
    /// A stream that is already in the index.
    Known(StreamRef),
    /// A stream that must be added to the index.
    New(NewStream<'a>),
}

/// The most recently pushed frame, in the form that a checkpoint delta needs.
#[derive(Debug)]
pub(crate) struct LastFrame {
    pub(crate) events: Vec<LastEvent>,
    /// Whether this is the first frame of its partition in the segment.
    pub(crate) is_first_of_partition: bool,
}

/// An event of the most recently pushed frame, with its stream id resolved to a `StreamRef`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LastEvent {
    pub(crate) stream: StreamRef,
    pub(crate) id_hash: u32,
    pub(crate) key_hash: Option<u32>,
}

/// An event's place: its sequence or version, and the frame that holds it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct EventOffset {
    /// The event's partition sequence or stream version, depending on the kind of lookup.
    pub(crate) position: u64,
    /// The file offset of the frame that contains the event.
    pub(crate) offset: u64,
}

/// The sequences that a segment holds of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PartitionSpan {
    pub(crate) first_sequence: u64,
    pub(crate) next_sequence: u64,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct EventRow {
    /// Offset of the frame, divided by 8.
    frame: u32,
    /// The ordinal of the previous event in the same stream. Meaningless for the stream's first event in the segment.
    pub(crate) previous: u32,
}

#[derive(Debug)]
pub(crate) struct PartitionEvents {
    pub(crate) first_sequence: u64,
    pub(crate) ordinals: BlockVec<u32, 512>,
}

impl PartitionEvents {
    fn next_sequence(&self) -> u64 {
        self.first_sequence + u64::from(self.ordinals.len())
    }
}

/// The in-memory index of one unsealed segment. It maps event ids, stream versions and sequences to frame offsets.
#[derive(Debug)]
pub(crate) struct LiveIndex {
    rows: BlockVec<EventRow, 4_096>,
    pub(crate) ids: OrdinalTable,
    pub(crate) partitions: BTreeMap<u16, PartitionEvents>,
    pub(crate) streams: StreamTable,
    /// The [bitmap](first_frames) of the frames in which a stream begins.
    pub(crate) first_frames: Vec<u8>,
    last: LastFrame,
    /// Offset of the last frame, divided by 8; `None` before the first one.
    last_offset: Option<u32>,
}

impl LiveIndex {
    /// Creates an empty index. `hash_seed` comes from the manifest.
    pub(crate) const fn new(hash_seed: u64) -> Self {
        Self {
            rows: BlockVec::new(),
            ids: OrdinalTable::new(),
            partitions: BTreeMap::new(),
            streams: StreamTable::new(hash_seed),
            first_frames: Vec::new(),
            last: LastFrame { events: Vec::new(), is_first_of_partition: false },
            last_offset: None,
        }
    }

    /// Adds a committed frame, which becomes the [`last_frame`](Self::last_frame).
    ///
    /// # Panics
    /// Panics if a sequence or version is not the next one, the offset does not ascend, or there are no events.
    pub(crate) fn push_frame<'a>(
        &mut self,
        frame: LiveFrame,
        events: impl IntoIterator<Item = LiveEvent<'a>>,
    ) {
        self.push_events(frame, events, |streams, event| {
            let stream = match event.stream {
                LiveStream::Known(stream) => stream,
                LiveStream::Named(id) => streams.find(frame.partition, id).unwrap_or_else(|| {
                    streams.add(NewStream {
                        partition: frame.partition,
                        id,
                        first_version: event.version,
                        chosen_key: Some(frame.partition_key)
                            .filter(|key| *key != default_partition_key(id)),
                    })
                }),
            };
            let LiveEvent { version, id_hash, key_hash, .. } = event;
            (LastEvent { stream, id_hash, key_hash }, version)
        });
    }

    /// Adds a frame from a checkpoint delta, which refers to known streams by number. Streams cannot be looked up by id
    /// until [`Self::finish_loading`].
    ///
    /// # Panics
    /// Panics like `push_frame`, or if a stream number is unknown. The delta decoder rules both out.
    pub(crate) fn push_delta_frame(&mut self, frame: LiveFrame, events: &[DeltaEvent<'_>]) {
        self.push_events(frame, events, |streams, event| {
            let stream = match event.stream {
                DeltaStream::Known(stream) => stream,
                DeltaStream::New(new) => streams.add_unlinked(new),
            };
            let version = streams.versions(stream).expect("checked by the decoder").end;
            let DeltaEvent { id_hash, key_hash, .. } = *event;
            (LastEvent { stream, id_hash, key_hash }, version)
        });
    }

    /// Finishes loading a checkpoint by building the stream hash table. Returns `false` if a stream appears twice.
    pub(crate) fn finish_loading(&mut self) -> bool {
        self.streams.link_all()
    }

    /// Prefetches the memory that a batch of events will modify, given each event's id hash and, if known, its stream.
    /// The CPU cache misses then overlap instead of stalling one at a time.
    pub(crate) fn prefetch(&self, events: impl Iterator<Item = (u32, Option<StreamRef>)>) {
        let seen = events.fold(0, |seen, (id_hash, stream)| {
            seen ^ self.ids.prefetch(id_hash)
                ^ stream.map_or(0, |stream| self.streams.prefetch(stream))
        });
        std::hint::black_box(seen); // keep the prefetches from being optimized away
    }

    /// Replaces the stream id of each event in `events` with a `StreamRef` if this index already has the stream.
    /// `streams` gives each event's partition and stream hash. Resolving a whole batch lets the CPU cache misses
    /// overlap.
    pub(crate) fn resolve_streams(&self, events: &mut [LiveEvent<'_>], streams: &[(u16, u64)]) {
        std::hint::black_box(self.streams.prefetch_hashes(streams.iter().map(|(_, hash)| *hash)));
        for (event, (partition, hash)) in events.iter_mut().zip(streams) {
            if let LiveStream::Named(id) = event.stream
                && let Some(found) = self.streams.find_hashed(*partition, id, *hash)
            {
                event.stream = LiveStream::Known(found.stream);
            }
        }
    }

    fn push_events<E>(
        &mut self,
        frame: LiveFrame,
        events: impl IntoIterator<Item = E>,
        mut resolve: impl FnMut(&mut StreamTable, E) -> (LastEvent, u64),
    ) {
        let row_frame = self.check_offset(frame.offset);
        self.last.events.clear();
        let partition = self.partitions.entry(frame.partition).or_insert_with(|| PartitionEvents {
            first_sequence: frame.first_sequence,
            ordinals: BlockVec::new(),
        });
        self.last.is_first_of_partition = partition.ordinals.len() == 0;
        let (expected, given) = (partition.next_sequence(), frame.first_sequence);
        assert_eq!(given, expected, "sequences are gapless; partition {}", frame.partition);
        for event in events {
            let ordinal = self.rows.len();
            let (event, version) = resolve(&mut self.streams, event);
            let previous = self.streams.add_event(event.stream, version, ordinal);
            self.rows.push(EventRow { frame: row_frame, previous });
            if version == 0 {
                first_frames::mark(&mut self.first_frames, frame.offset);
            }
            self.ids.insert(event.id_hash, ordinal);
            if let Some(key_hash) = event.key_hash {
                self.ids.insert(key_hash, ordinal);
            }
            partition.ordinals.push(ordinal);
            self.last.events.push(event);
        }
        assert!(!self.last.events.is_empty(), "a transaction has at least one event");
        self.last_offset = Some(row_frame);
    }

    pub(crate) const fn last_frame(&self) -> &LastFrame {
        &self.last
    }

    /// Returns the offsets of the frames that may hold this id hash or idempotency key hash (upper 32 bits), newest
    /// first. False positives are rare.
    pub(crate) fn event_offsets(&self, hash: u32) -> Vec<u64> {
        let mut ordinals = Vec::new();
        self.ids.candidates(hash, &mut ordinals);
        let mut offsets: Vec<u64> =
            ordinals.into_iter().filter_map(|ordinal| self.frame_offset(ordinal)).collect();
        offsets.dedup();
        offsets
    }

    pub(crate) fn partition_span(&self, partition: u16) -> Option<PartitionSpan> {
        self.partitions.get(&partition).map(|events| PartitionSpan {
            first_sequence: events.first_sequence,
            next_sequence: events.next_sequence(),
        })
    }

    /// Every partition with events in this segment, ascending.
    #[cfg(test)]
    pub(crate) fn partitions(&self) -> impl Iterator<Item = u16> + '_ {
        self.partitions.keys().copied()
    }

    /// Appends to `out` the frame offsets of up to `count` events of `partition` in this segment, ascending from
    /// `from_sequence`. To read backwards, request the preceding range and iterate over it in reverse.
    pub(crate) fn partition_offsets(
        &self,
        partition: u16,
        from_sequence: u64,
        count: usize,
        out: &mut Vec<EventOffset>,
    ) {
        let Some(events) = self.partitions.get(&partition) else { return };
        let Some(nth) = from_sequence.checked_sub(events.first_sequence) else { return };
        let Ok(nth) = u32::try_from(nth) else { return };
        let places = (nth..events.ordinals.len()).take(count).map_while(|nth| {
            let offset = self.frame_offset(events.ordinals.get(nth)?)?;
            Some(EventOffset { position: events.first_sequence + u64::from(nth), offset })
        });
        out.extend(places);
    }

    /// Returns `None` if the stream has no event in this segment.
    #[cfg(any(test, feature = "fuzzing", feature = "recompute"))]
    pub(crate) fn stream(&self, partition: u16, stream_id: &[u8]) -> Option<StreamSpan> {
        self.streams.find(partition, stream_id).and_then(|stream| self.streams.span(stream))
    }

    /// Every stream with its partition, its id and its versions in this segment.
    pub(crate) fn streams(&self) -> impl Iterator<Item = (u16, &[u8], StreamSpan)> {
        (0..self.streams.len()).filter_map(|nth| {
            let (partition, id) = self.streams.name(StreamRef(nth))?;
            Some((partition, id, self.streams.span(StreamRef(nth))?))
        })
    }

    /// Like [`Self::stream`], but takes the precomputed stream hash.
    pub(crate) fn stream_by_hash(
        &self,
        partition: u16,
        stream_id: &[u8],
        hash: u64,
    ) -> Option<StreamSpan> {
        self.streams.find_hashed(partition, stream_id, hash)
    }

    pub(crate) const fn hash_seed(&self) -> u64 {
        self.streams.hash_seed()
    }

    #[cfg(test)]
    pub(crate) fn stream_span(&self, stream: StreamRef) -> Option<StreamSpan> {
        self.streams.span(stream)
    }

    /// Returns the partition and id of a stream. Valid `StreamRef` values are `0..stream_count()`.
    pub(crate) fn stream_name(&self, stream: StreamRef) -> Option<(u16, &[u8])> {
        self.streams.name(stream)
    }

    pub(crate) fn first_version(&self, stream: StreamRef) -> Option<u64> {
        self.streams.versions(stream).map(|versions| versions.start)
    }

    pub(crate) fn explicit_key(&self, stream: StreamRef) -> Option<Uuid> {
        self.streams.explicit_key(stream)
    }

    /// Appends to `out` the frame offsets of up to `count` events of `stream` in this segment, ascending from
    /// `from_version`. This visits at most `count` + 64 of the stream's events. To read backwards, request the
    /// preceding range and iterate over it in reverse.
    pub(crate) fn stream_offsets(
        &self,
        stream: StreamRef,
        from_version: u64,
        count: usize,
        out: &mut Vec<EventOffset>,
    ) {
        let Some(span) = self.streams.versions(stream) else { return };
        if from_version < span.start || from_version >= span.end || count == 0 {
            return;
        }
        let count = u64::try_from(count).unwrap_or(u64::MAX);
        let last_version = from_version.saturating_add(count - 1).min(span.end - 1);
        let nth = u32::try_from(last_version - span.start).expect("a segment's events fit 32 bits");
        let Some((mut ordinal, back)) = self.streams.seek_start(stream, nth) else { return };
        for _ in 0..back {
            ordinal = self.row(ordinal).previous;
        }
        let before = out.len();
        for position in (from_version..=last_version).rev() {
            let row = self.row(ordinal);
            out.push(EventOffset { position, offset: u64::from(row.frame) * FRAME_ALIGN });
            ordinal = row.previous;
        }
        out.get_mut(before..).unwrap_or_default().reverse();
    }

    /// Returns the frame offset of the event at zero-based position `ordinal` in the segment.
    pub(crate) fn frame_offset(&self, ordinal: u32) -> Option<u64> {
        self.rows.get(ordinal).map(|row| u64::from(row.frame) * FRAME_ALIGN)
    }

    /// Returns the number of events in the segment.
    pub(crate) const fn len(&self) -> u32 {
        self.rows.len()
    }

    pub(crate) const fn stream_count(&self) -> u32 {
        self.streams.len()
    }

    /// Returns the number of streams whose first event (version 0) is in the segment.
    pub(crate) const fn new_stream_count(&self) -> u32 {
        self.streams.new_count
    }

    /// Returns the allocated bytes, excluding allocator overhead.
    pub(crate) fn memory_bytes(&self) -> usize {
        let per_partition = size_of::<PartitionEvents>() + size_of::<u16>();
        let sizes = self.partitions.values().map(|events| events.ordinals.memory_bytes());
        let partitions: usize = sizes.map(|bytes| bytes + per_partition).sum();
        let rows =
            self.rows.memory_bytes() + self.ids.memory_bytes() + self.first_frames.capacity();
        rows + partitions + self.streams.memory_bytes() + size_of::<Self>()
    }

    pub(crate) fn row(&self, ordinal: u32) -> EventRow {
        self.rows.get(ordinal).expect("back-links point to earlier events")
    }

    fn check_offset(&self, offset: u64) -> u32 {
        assert!(offset.is_multiple_of(FRAME_ALIGN), "frames are aligned, {offset} is not");
        let last = self.last_offset.map(|last| u64::from(last) * FRAME_ALIGN);
        assert!(last < Some(offset), "offsets ascend: {offset} after {last:?}");
        u32::try_from(offset / FRAME_ALIGN).expect("a segment has at most 10 GiB")
    }
}

#[cfg(test)]
mod tests;
