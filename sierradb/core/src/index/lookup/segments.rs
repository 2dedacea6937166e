//! The segments of a bucket: the unsealed ones with their indexes in memory, the sealed ones with their index files.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;
use sierradb_protocol::StreamId;
use smallvec::SmallVec;

use super::data_file::DataFile;
use super::head_cache::{StreamHead, StreamKey};
use super::identify_stream::StreamQuery;
use super::sources::SealedSegments;
use crate::base::hash::stream_hash;
use crate::checkpoint::delta::{DeltaBuilder, LogPosition};
use crate::index::file::sealed::SealedIndex;
use crate::index::memory::live::{EventOffset, LiveIndex};
use crate::index::memory::recent_frames::RecentFrames;
use crate::index::memory::streams::StreamRef;
use crate::index::secondary::live::LiveSecondary;
use crate::index::secondary::memory::MemoryIndex;

/// An unsealed segment, which is indexed in memory. It is either being written, or full and waiting to be sealed.
#[derive(Debug)]
pub(crate) struct LiveSegment {
    pub(crate) file: Arc<DataFile>,
    pub(crate) index: LiveIndex,
    pub(crate) secondary: LiveSecondary,
    /// The index entries that were added since the last checkpoint.
    pub(crate) delta: DeltaBuilder,
    /// End of the last committed frame.
    pub(crate) used_len: u64,
    /// The offset up to which the checkpoint covers the segment.
    pub(crate) checkpointed_len: u64,
    /// Whether an earlier process wrote the last delta. It may have been killed before the sync.
    pub(crate) is_checkpoint_inherited: bool,
    /// Where the next delta belongs in the checkpoint file.
    pub(crate) next_delta_offset: u64,
    /// The last committed frame; `None` if there is none.
    pub(crate) end: Option<LogPosition>,
    /// Whether this segment is full, so that the log has moved on to a later segment.
    pub(crate) is_rolled: bool,
}

/// A sealed segment: a full segment that has an index file and receives no more appends.
#[derive(Debug)]
pub(crate) struct SealedSegment {
    pub(crate) file: Arc<DataFile>,
    pub(crate) index: SealedIndex,
}

/// Sealed segments, oldest first.
pub(crate) type SealedList = Arc<SealedSegments>;

#[derive(Debug, Default)]
pub(crate) struct Segments {
    /// The unsealed segments, oldest first. The last one receives appends.
    pub(crate) live: Vec<LiveSegment>,
    pub(crate) sealed: SealedList,
    /// The most recently committed frames, which save caught-up subscribers a disk read.
    pub(crate) recent: RecentFrames,
    /// The corruption that ends the readable log. Anything after it is unknown.
    pub(crate) corruption: Option<CorruptLocation>,
}

/// A corrupt location that cuts the readable log short.
pub(crate) type CorruptLocation = crate::base::stats::DamagedPlace;

/// The location of a stream in the index of an unsealed segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StreamLocation {
    pub(crate) segment: u64,
    /// The stream's number in the segment's in-memory index.
    pub(crate) stream: StreamRef,
}

/// The head of a stream that was found in an unsealed segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FoundStream {
    pub(crate) next_version: u64,
    pub(crate) key: StreamKey,
    pub(crate) place: StreamLocation,
}

/// Frames of one segment to be read.
#[derive(Debug)]
pub(crate) struct Locations {
    pub(crate) file: Arc<DataFile>,
    pub(crate) frames: SmallVec<EventLocation, 1>,
}

#[derive(Debug)]
pub(crate) struct EventLocation {
    pub(crate) offset: u64,
    /// The version or sequence wanted.
    pub(crate) position: u64,
    /// The frame's bytes, if they are already in memory. They may be incomplete.
    pub(crate) bytes: Option<Bytes>,
}

impl Segments {
    /// Returns a stream's next version and partition key from the newest unsealed segment that contains the stream.
    pub(crate) fn live_head(&self, partition: u16, stream_id: &StreamId) -> Option<StreamHead> {
        let hash =
            stream_hash(self.live.last()?.index.hash_seed(), partition, stream_id.as_bytes());
        let found = self.live_stream(partition, stream_id.as_bytes(), hash)?;
        let partition_key = found.key.resolve(stream_id);
        Some(StreamHead { next_version: found.next_version, partition_key })
    }

    /// Looks up a stream in the unsealed segments, newest first, and returns its head and location.
    pub(crate) fn live_stream(
        &self,
        partition: u16,
        stream_id: &[u8],
        hash: u64,
    ) -> Option<FoundStream> {
        self.live.iter().rev().find_map(|segment| {
            let span = segment.index.stream_by_hash(partition, stream_id, hash)?;
            let key = span.chosen_key.map_or(StreamKey::Default, StreamKey::Chosen);
            let place = StreamLocation { segment: segment.file.number, stream: span.stream };
            Some(FoundStream { next_version: span.next_version, key, place })
        })
    }

    /// Returns the frames in unsealed segments that may contain the event id with hash `id_hash`, newest segment first.
    pub(crate) fn candidate_frames(&self, id_hash: u32) -> Vec<Locations> {
        let mut candidates = Vec::new();
        for segment in self.live.iter().rev() {
            let offsets = segment.index.event_offsets(id_hash);
            if !offsets.is_empty() {
                let found = offsets.into_iter().map(|offset| EventOffset { position: 0, offset });
                candidates.push(self.to_locations(segment, found));
            }
        }
        candidates
    }

    /// Returns the in-memory secondary index that covers `sequence` of `partition`, if any.
    pub(crate) fn live_secondary(&self, partition: u16, sequence: u64) -> Option<&MemoryIndex> {
        let indexes = self.live.iter().rev().filter_map(|segment| segment.secondary.index());
        indexes.map(Arc::as_ref).find(|index| index.sequences(partition).contains(&sequence))
    }

    /// Finds the unsealed segment that contains `sequence` of `partition`, and returns the sequence after the
    /// partition's last event in that segment.
    pub(crate) fn live_end(&self, partition: u16, sequence: u64) -> Option<u64> {
        let mut spans = self.live.iter().filter_map(|it| it.index.partition_span(partition));
        let span = spans.find(|span| (span.first_sequence..span.next_sequence).contains(&sequence));
        span.map(|span| span.next_sequence)
    }

    /// Whether the in-memory secondary indexes prove that no event in `sequences` has the tag with this hash. All of
    /// `sequences` must be committed.
    pub(crate) fn live_lacks_tag(
        &self,
        partition: u16,
        hash: u64,
        mut sequences: Range<u64>,
    ) -> bool {
        while !sequences.is_empty() {
            let part = self.live_secondary(partition, sequences.start);
            match part.map(|part| part.find_by_term(partition, hash, sequences.start)) {
                Some(candidates) if candidates.is_empty() => sequences.start = candidates.end,
                Some(_) | None => return false,
            }
        }
        true
    }

    /// Number of the newest sealed segment; 0 if there is none.
    pub(crate) fn last_sealed(&self) -> u64 {
        self.sealed.last_number()
    }

    /// Locates the versions `wanted` of a stream in the unsealed segments, in ascending order.
    pub(crate) fn locate_live_stream(
        &self,
        stream: &StreamQuery<'_>,
        wanted: &RangeInclusive<u64>,
    ) -> impl Iterator<Item = Locations> {
        self.live.iter().filter_map(|segment| {
            let id = stream.id.as_bytes();
            let span = segment.index.stream_by_hash(stream.partition, id, stream.hash)?;
            let anchor = span.first_version.max(*wanted.start()).min(*wanted.end());
            let (from, count) = overlap(span.first_version..span.next_version, anchor, wanted)?;
            let mut found = Vec::with_capacity(count);
            segment.index.stream_offsets(span.stream, from, count, &mut found);
            Some(self.to_locations(segment, found.into_iter()))
        })
    }

    /// Locates the sequences `wanted` of a partition within the unsealed segment that holds sequence `anchor`. Returns
    /// `None` if there is no such segment.
    pub(crate) fn locate_live_partition(
        &self,
        partition: u16,
        anchor: u64,
        wanted: RangeInclusive<u64>,
    ) -> Option<Locations> {
        self.live.iter().find_map(|segment| {
            let span = segment.index.partition_span(partition)?;
            let (from, count) = overlap(span.first_sequence..span.next_sequence, anchor, &wanted)?;
            let mut found = Vec::new();
            segment.index.partition_offsets(partition, from, count, &mut found);
            Some(self.to_locations(segment, found.into_iter()))
        })
    }

    fn to_locations(
        &self,
        segment: &LiveSegment,
        found: impl Iterator<Item = EventOffset>,
    ) -> Locations {
        let file = &segment.file;
        let place = |at: EventOffset| EventLocation {
            offset: at.offset,
            position: at.position,
            // Use the cache of recent frames only if the frame is in the file's last, still growing block. For earlier
            // blocks, the block cache is faster.
            bytes: (!file.data.is_cacheable(at.offset))
                .then(|| self.recent.get(file.number, at.offset))
                .flatten(),
        };
        Locations { file: Arc::clone(file), frames: found.map(place).collect() }
    }
}

/// Returns the start and length of the intersection of `range` and `wanted`, if `range` contains `anchor`.
pub(crate) fn overlap(
    range: Range<u64>,
    anchor: u64,
    wanted: &RangeInclusive<u64>,
) -> Option<(u64, usize)> {
    if !range.contains(&anchor) {
        return None;
    }
    let first = range.start.max(*wanted.start());
    let end = range.end.min(wanted.end().saturating_add(1));
    Some((first, usize::try_from(end.saturating_sub(first)).unwrap_or(usize::MAX)))
}
