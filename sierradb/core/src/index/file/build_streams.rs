//! The streams of a segment, and which of them each event belongs to.
//!
//! Looking up an event's stream by hash usually misses the CPU cache, both for the table slot and for the stream.
//! Events are therefore buffered and prefetched in groups, so that their cache misses overlap.

use bytes::BufMut;
use uuid::Uuid;

use super::build::{BuildError, FrameInfo};
use super::footer::Format;
use super::layout::StreamTable;
use crate::base::hash::{NO_CHECK_WORD, check_word, second_hash, stream_hash};

/// The number of events whose stream lookups are prefetched together. A larger group would gain little, and might not
/// fit in the CPU cache.
const GROUP_LEN: usize = 64;

/// Assigns the events of a segment to their streams while the index is built.
pub(crate) struct StreamCollector {
    /// The streams, in order of first appearance.
    pub(crate) streams: Vec<StreamSummary>,
    /// For each event in log order, the index of its stream in `facts`.
    pub(crate) of_events: Vec<u32>,
    by_hash: StreamTable,
    /// Events whose streams have not been looked up yet.
    waiting: Vec<StreamEvent>,
}

pub(crate) struct StreamSummary {
    pub(crate) hash: u64,
    /// An independent second hash of the partition and stream id. Together with `hash`, it identifies the stream by 128
    /// bits.
    pub(crate) second: u64,
    first_version: u64,
    pub(crate) first_offset: u32,
    pub(crate) count: u32,
    pub(crate) partition: u16,
    id_len: u8,
    check: u32,
}

/// An event, with the hashes that identify its stream.
#[derive(Clone, Copy)]
pub(crate) struct StreamEvent {
    hash: u64,
    second: u64,
    version: u64,
    frame_offset: u64,
    id_len: usize,
    check: u32,
    partition: u16,
}

impl StreamEvent {
    /// Hashes the stream of an event in `frame`. `partition_key` is `None` if the frame is corrupt.
    pub(crate) fn new(
        hash_seed: u64,
        frame: FrameInfo,
        stream_id: &[u8],
        partition_key: Option<&Uuid>,
        version: u64,
    ) -> Self {
        let partition = frame.partition;
        let second = second_hash(hash_seed, partition, stream_id);
        Self {
            hash: stream_hash(hash_seed, partition, stream_id),
            second,
            check: partition_key.map_or(NO_CHECK_WORD, |key| check_word(second, Some(key))),
            version,
            frame_offset: frame.offset,
            id_len: stream_id.len(),
            partition,
        }
    }
}

impl StreamCollector {
    pub(crate) fn new(expected_events: usize) -> Self {
        Self {
            // Allocate for the worst case of one stream per event. Unused capacity costs no physical memory, whereas
            // growing the vector would leave old allocations behind.
            streams: Vec::with_capacity(expected_events),
            of_events: Vec::with_capacity(expected_events),
            by_hash: StreamTable::default(),
            waiting: Vec::with_capacity(GROUP_LEN),
        }
    }

    /// Buffers the next event, and processes the group when it is full.
    ///
    /// # Errors
    /// Fails like [`Self::flush`], possibly for an earlier event.
    pub(crate) fn push(&mut self, event: StreamEvent) -> Result<(), BuildError> {
        self.waiting.push(event);
        if self.waiting.len() < GROUP_LEN { Ok(()) } else { self.flush() }
    }

    /// Assigns all buffered events to their streams.
    ///
    /// # Errors
    /// Fails at the first event that is inconsistent with earlier ones, and discards the rest.
    pub(crate) fn flush(&mut self) -> Result<(), BuildError> {
        let mut waiting = std::mem::take(&mut self.waiting);
        let seen = waiting.iter().fold(0, |seen, event| seen ^ self.prefetch(event.hash));
        std::hint::black_box(seen); // keep the prefetches from being optimized away
        let outcome = waiting.iter().try_for_each(|event| {
            let number = self.add_to_stream(event)?;
            self.of_events.push(number);
            Ok(())
        });
        waiting.clear();
        self.waiting = waiting;
        outcome
    }

    /// Prefetches the table slot and the stream for `hash` into the CPU cache.
    fn prefetch(&self, hash: u64) -> u32 {
        let candidate = self.by_hash.first_candidate(hash);
        candidate.and_then(|number| self.get(number)).map_or(0, |found| found.count)
    }

    /// Adds the event to its stream; returns the stream's number.
    fn add_to_stream(&mut self, event: &StreamEvent) -> Result<u32, BuildError> {
        let StreamEvent { hash, second, version: found, frame_offset: offset, .. } = *event;
        let partition = event.partition;
        let facts = &self.streams;
        let known = self.by_hash.find(hash, |number| {
            stream_at(facts, number).is_some_and(|stream| stream.second == second)
        });
        let stream = known.and_then(|number| self.streams.get_mut(usize::try_from(number).ok()?));
        if let (Some(number), Some(stream)) = (known, stream) {
            let expected = stream.first_version.saturating_add(u64::from(stream.count));
            if found != expected {
                return Err(BuildError::Version { partition, offset, expected, found });
            }
            // The count cannot overflow: it is at most the partition's event count, which the caller has already
            // checked for overflow.
            stream.count = stream.count.saturating_add(1);
            return Ok(number);
        }
        let bad_id = BuildError::StreamId { offset, len: event.id_len };
        let number = u32::try_from(self.streams.len());
        let number = number.map_err(|_| BuildError::TooMany { what: "streams" })?;
        self.streams.push(StreamSummary {
            hash,
            second,
            first_version: found,
            first_offset: u32::try_from(offset / 8).map_err(|_| bad_id)?,
            count: 1,
            check: event.check,
            partition,
            id_len: u8::try_from(event.id_len).map_err(|_| bad_id)?,
        });
        self.by_hash.insert(hash, number);
        Ok(number)
    }

    pub(crate) fn get(&self, number: u32) -> Option<&StreamSummary> {
        stream_at(&self.streams, number)
    }

    /// Frees the hash table once all events have been assigned.
    pub(crate) fn free_table(&mut self) {
        self.by_hash = StreamTable::default();
    }
}

impl StreamSummary {
    /// Encodes the stream's 32-byte entry for the streams section.
    pub(crate) fn encode_entry(&self, list_start: u32, format: Format) -> [u8; 32] {
        let mut bytes = [0; 32];
        let mut rest = bytes.as_mut_slice();
        rest.put_u64_le(self.hash);
        rest.put_u64_le(self.first_version);
        rest.put_u32_le(self.count);
        rest.put_u32_le(list_start);
        rest.put_u32_le(self.first_offset);
        rest.put_u32_le(match format {
            Format::V1 => u32::from(self.partition) | u32::from(self.id_len) << 16,
            Format::V2 => self.check,
        });
        bytes
    }
}

fn stream_at(facts: &[StreamSummary], number: u32) -> Option<&StreamSummary> {
    facts.get(usize::try_from(number).ok()?)
}
