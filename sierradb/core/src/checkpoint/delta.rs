//! A checkpoint delta: the index entries of a range of the log, saved so that startup need not replay that range.
//!
//! Header of 28 B, little endian, then the body:
//!
//! | Off | Size | Field | | Off | Size | Field |
//! |--:|--:|---|---|--:|--:|---|
//! | 0 | 4 | length of the body | | 16 | 4 | offset/8 behind the last frame |
//! | 4 | 4 | CRC32C of the other fields and the body | | 20 | 4 | header checksum of the last frame |
//! | 8 | 4 | first ordinal | | 24 | 4 | offset/8 of the last frame |
//! | 12 | 4 | events | | 28 | … | body |
//!
//! Body, numbers as LEB128 unless fixed:
//! * per transaction frame `distance · 2 + more`: distance to the transaction frame before it in this delta, to 0 for
//!   the first, in units of 8 B. With `more` = 0 it is one event without idempotency key in a partition seen before;
//!   else `events · 4 + new partition · 2 + has idempotency key` follows, then the first sequence if the partition is
//!   new in the segment, then the key hash (4 B) if the first event has one;
//! * per event: id hash (4 B), stream number + 1; or 0 for a stream new in the segment, with partition, id length
//!   (1 B), id, `first version · 2 + has chosen key`, the chosen partition key (16 B) if it has one.
//!
//! Streams are numbered through the whole segment, so deltas are read in order. The partition of a frame is that of
//! its streams; sequences and versions follow from gaplessness.
//!
//! About 8 B per event and 25 B per new stream.

use bytes::{Buf, BufMut, Bytes};
use uuid::Uuid;

use super::PAGE_LEN;
use super::marker_ring::RING_OFFSET;
use crate::base::varint;
use crate::index::memory::live::{DeltaEvent, DeltaStream, LastFrame, LiveFrame, LiveIndex};
use crate::index::memory::streams::{NewStream, StreamRef};

/// File offset of the first delta, after the header and the ring of sync markers.
pub(crate) const FIRST_OFFSET: u64 = 8_192;

const _: () = assert!(FIRST_OFFSET == RING_OFFSET + PAGE_LEN as u64, "the ring is one page");

pub(crate) const HEADER_LEN: usize = 28;

/// The offset of the header fields that follow the length and the checksum.
const CHECKED_FROM: usize = 8;

/// Frame offsets in a delta are stored in units of this many bytes.
const FRAME_ALIGN: u64 = 8;

/// The upper limit for the first sequence or stream version in a segment. It ensures that adding the segment's event
/// count cannot overflow.
const MAX_FIRST: u64 = u64::MAX >> 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogPosition {
    /// The segment offset of the last frame that the delta covers. That frame may be of any kind, not only a
    /// transaction.
    pub(crate) last_frame_offset: u64,
    pub(crate) end_offset: u64,
    /// The header checksum of the last frame.
    pub(crate) chain: u32,
}

/// Collects a delta, frame by frame, as the live index grows.
#[derive(Debug)]
pub(crate) struct DeltaBuilder {
    first_ordinal: u32,
    events: u32,
    known_streams: u32,
    last_frame: u32,
    body: Vec<u8>,
}

impl DeltaBuilder {
    /// Creates a builder for the frames that are added to `index` from now on.
    pub(crate) fn new(index: &LiveIndex) -> Self {
        let first_ordinal = index.len();
        let known_streams = index.stream_count();
        Self { first_ordinal, events: 0, known_streams, last_frame: 0, body: Vec::new() }
    }

    /// Adds the frame that was just pushed to `index`.
    ///
    /// # Panics
    /// Panics if another frame was pushed in between, or if an event other than the first has an idempotency key.
    pub(crate) fn push_frame(&mut self, index: &LiveIndex, frame: LiveFrame) {
        let LastFrame { events, is_first_of_partition } = index.last_frame();
        let count = u32::try_from(events.len()).expect("a frame has at most 65535 events");
        assert_eq!(self.first_ordinal + self.events + count, index.len(), "every frame, in order");
        self.events += count;
        let row_frame = u32::try_from(frame.offset / FRAME_ALIGN).expect("checked by the index");
        let distance = u64::from(row_frame - self.last_frame);
        self.last_frame = row_frame;
        let key_hash = events.first().and_then(|first| first.key_hash);
        let is_new_partition = *is_first_of_partition;
        let more = count > 1 || key_hash.is_some() || is_new_partition;
        put_flagged(&mut self.body, distance, more);
        if more {
            let shape = u64::from(count) * 2 + u64::from(is_new_partition);
            put_flagged(&mut self.body, shape, key_hash.is_some());
        }
        if is_new_partition {
            varint::put(&mut self.body, frame.first_sequence);
        }
        if let Some(key_hash) = key_hash {
            self.body.put_u32_le(key_hash);
        }
        for (nth, event) in events.iter().enumerate() {
            assert!(nth == 0 || event.key_hash.is_none(), "only first events have keys");
            self.body.extend_from_slice(&event.id_hash.to_le_bytes());
            if event.stream.0 < self.known_streams {
                varint::put(&mut self.body, u64::from(event.stream.0) + 1);
            } else {
                self.put_new_stream(index, event.stream);
            }
        }
    }

    /// Returns the number of events in the pending delta.
    pub(crate) const fn len(&self) -> u32 {
        self.events
    }

    pub(crate) const fn encoded_len(&self) -> usize {
        HEADER_LEN + self.body.len()
    }

    /// Encodes the pending delta, which ends at `end`, and starts the next one.
    pub(crate) fn finish(&mut self, end: LogPosition) -> Bytes {
        let (first_ordinal, events) = (self.first_ordinal, self.events);
        let mut bytes = Vec::with_capacity(self.encoded_len());
        bytes.extend(Delta { first_ordinal, events, end, body: &self.body }.encode_header());
        bytes.append(&mut self.body);
        self.first_ordinal += self.events;
        self.events = 0;
        self.last_frame = 0;
        Bytes::from(bytes)
    }

    fn put_new_stream(&mut self, index: &LiveIndex, stream: StreamRef) {
        assert_eq!(stream.0, self.known_streams, "new streams are numbered in order");
        self.known_streams += 1;
        let (partition, id) = index.stream_name(stream).expect("the frame was pushed");
        varint::put(&mut self.body, 0);
        varint::put(&mut self.body, u64::from(partition));
        self.body.put_u8(u8::try_from(id.len()).expect("checked by the index"));
        self.body.extend_from_slice(id);
        let key = index.explicit_key(stream);
        let first_version = index.first_version(stream).expect("the frame was pushed");
        put_flagged(&mut self.body, first_version, key.is_some());
        if let Some(key) = key {
            self.body.extend_from_slice(key.as_bytes());
        }
    }
}

/// A delta whose checksum has been verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Delta<'a> {
    pub(crate) first_ordinal: u32,
    pub(crate) events: u32,
    pub(crate) end: LogPosition,
    body: &'a [u8],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum DeltaError {
    #[error("truncated delta: {needed} bytes needed, {available} available")]
    Short { needed: usize, available: usize },
    #[error("delta checksum mismatch (stored {stored:#010x}, actual {actual:#010x})")]
    Checksum { stored: u32, actual: u32 },
    #[error("delta starts at event {found} of the segment, expected {expected}")]
    Order { found: u32, expected: u32 },
    #[error("inconsistent delta: {what}, {left} bytes before its end")]
    Content { what: &'static str, left: usize },
}

impl<'a> Delta<'a> {
    /// Decodes and verifies the delta at the start of `bytes`.
    ///
    /// # Errors
    /// Fails if the delta is truncated or corrupt. All later deltas are then unusable too.
    pub(crate) fn decode(bytes: &'a [u8]) -> Result<Self, DeltaError> {
        let short = |needed| DeltaError::Short { needed, available: bytes.len() };
        let (mut header, rest) =
            bytes.split_at_checked(HEADER_LEN).ok_or_else(|| short(HEADER_LEN))?;
        let (len, checked) = header.split_at(size_of::<u32>());
        let body_len = header.get_u32_le() as usize;
        let stored = header.get_u32_le();
        let body =
            rest.get(..body_len).ok_or_else(|| short(HEADER_LEN.saturating_add(body_len)))?;
        let checked = checked.split_at(CHECKED_FROM - size_of::<u32>()).1;
        let actual = crc32c::crc32c_append(crc32c::crc32c(len), checked);
        let actual = crc32c::crc32c_append(actual, body);
        if stored != actual {
            return Err(DeltaError::Checksum { stored, actual });
        }
        let (first_ordinal, events) = (header.get_u32_le(), header.get_u32_le());
        let end_offset = u64::from(header.get_u32_le()) * FRAME_ALIGN;
        let chain = header.get_u32_le();
        let last_frame_offset = u64::from(header.get_u32_le()) * FRAME_ALIGN;
        let end = LogPosition { last_frame_offset, end_offset, chain };
        Ok(Self { first_ordinal, events, end, body })
    }

    fn encode_header(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_LEN);
        bytes.put_u32_le(u32::try_from(self.body.len()).expect("a delta is far below 4 GiB"));
        let aligned = |offset: u64| {
            u32::try_from(offset / FRAME_ALIGN).expect("a segment has at most 10 GiB")
        };
        let mut checked = Vec::with_capacity(HEADER_LEN - CHECKED_FROM);
        checked.put_u32_le(self.first_ordinal);
        checked.put_u32_le(self.events);
        checked.put_u32_le(aligned(self.end.end_offset));
        checked.put_u32_le(self.end.chain);
        checked.put_u32_le(aligned(self.end.last_frame_offset));
        let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes), &checked);
        bytes.put_u32_le(crc32c::crc32c_append(crc, self.body));
        bytes.extend_from_slice(&checked);
        bytes
    }

    /// Encodes the delta's header, with `chain` as the checksum of the last frame.
    pub(crate) fn header_with_chain(&self, chain: u32) -> Vec<u8> {
        Self { end: LogPosition { chain, ..self.end }, ..*self }.encode_header()
    }

    pub(crate) const fn encoded_len(&self) -> usize {
        HEADER_LEN + self.body.len()
    }

    /// Adds this delta to an index, which must contain exactly the preceding deltas.
    ///
    /// # Errors
    /// Fails if the delta is inconsistent with the index. The index may then be partly updated, so discard it and scan
    /// the segment.
    pub(crate) fn apply(&self, IndexLoader(index): &mut IndexLoader) -> Result<(), DeltaError> {
        if self.first_ordinal != index.len() {
            let (found, expected) = (self.first_ordinal, index.len());
            return Err(DeltaError::Order { found, expected });
        }
        let mut reader = DeltaReader { left: self.body, index, last_frame: 0 };
        let mut events = Vec::new();
        while !reader.left.is_empty() {
            let frame = reader.read_frame(&mut events)?;
            reader.require(frame.offset <= self.end.last_frame_offset, "a frame past the end")?;
            reader.index.push_delta_frame(frame, &events);
        }
        let read = reader.index.len() - self.first_ordinal;
        reader.require(read == self.events, "wrong event count")?;
        let is_ordered = self.end.last_frame_offset < self.end.end_offset;
        reader.require(is_ordered, "end offset before the last frame")
    }
}

/// An in-memory index that is being rebuilt from deltas.
#[derive(Debug)]
pub(crate) struct IndexLoader(LiveIndex);

impl IndexLoader {
    /// Creates an empty index. `hash_seed` comes from the manifest.
    pub(crate) const fn new(hash_seed: u64) -> Self {
        Self(LiveIndex::new(hash_seed))
    }

    /// Returns the index after the last delta has been applied.
    ///
    /// # Errors
    /// Fails if the deltas contradict each other. The caller must then scan the segment.
    pub(crate) fn finish(mut self) -> Result<LiveIndex, DeltaError> {
        let twice = DeltaError::Content { what: "a known stream marked as new", left: 0 };
        self.0.finish_loading().then_some(self.0).ok_or(twice)
    }
}

/// Decodes the frames of a delta. Input that would fail an assertion in the index is returned as an error.
struct DeltaReader<'a, 'i> {
    left: &'a [u8],
    index: &'i mut LiveIndex,
    last_frame: u64,
}

impl<'a> DeltaReader<'a, '_> {
    fn read_frame(&mut self, events: &mut Vec<DeltaEvent<'a>>) -> Result<LiveFrame, DeltaError> {
        events.clear();
        let (distance, more) = self.read_flagged()?;
        let offset = self.read_offset(distance)?;
        let (shape, has_key) = if more { self.read_flagged()? } else { (2, false) };
        let (count, is_new_partition) = (shape / 2, shape % 2 == 1);
        self.require((1..=u64::from(u16::MAX)).contains(&count), "a frame without events")?;
        let given_sequence = if is_new_partition { Some(self.varint()?) } else { None };
        let mut key_hash = if has_key { Some(self.u32()?) } else { None };
        let mut partition = None;
        let mut next_stream = self.index.stream_count();
        for _ in 0..count {
            let id_hash = self.u32()?;
            let stream = self.read_stream(&mut partition, next_stream)?;
            if let DeltaStream::New(_) = stream {
                next_stream += 1;
            }
            events.push(DeltaEvent { id_hash, stream, key_hash: key_hash.take() });
        }
        let partition = partition.ok_or_else(|| self.error("no partition"))?;
        let span = self.index.partition_span(partition);
        let expected_sequence = span.map(|span| span.next_sequence);
        self.require(span.is_none() == is_new_partition, "a known partition marked as new")?;
        let first_sequence =
            given_sequence.or(expected_sequence).ok_or_else(|| self.error("no sequence"))?;
        self.require(first_sequence <= MAX_FIRST || !is_new_partition, "a sequence out of range")?;
        // Use a nil partition key. The index needs the key only for new streams, and the delta stores it with each new
        // stream.
        Ok(LiveFrame { offset, partition, first_sequence, partition_key: Uuid::nil() })
    }

    fn read_offset(&mut self, distance: u64) -> Result<u64, DeltaError> {
        self.last_frame = self.last_frame.saturating_add(distance);
        let offset = self.last_frame.saturating_mul(FRAME_ALIGN);
        let before = self.index.len().checked_sub(1).and_then(|last| self.index.frame_offset(last));
        let is_next = before < Some(offset) && u32::try_from(self.last_frame).is_ok();
        self.require(is_next, "offsets that do not ascend")?;
        Ok(offset)
    }

    /// Decodes the stream of the next event. If the stream is new in the segment, it gets the number `next_stream`.
    fn read_stream(
        &mut self,
        partition: &mut Option<u16>,
        next_stream: u32,
    ) -> Result<DeltaStream<'a>, DeltaError> {
        let (stream, in_partition) = match self.varint()?.checked_sub(1) {
            Some(number) => {
                let stream = u32::try_from(number).ok().filter(|number| *number < next_stream);
                let stream = StreamRef(stream.ok_or_else(|| self.error("an unknown stream"))?);
                // The index does not yet know a stream that first appeared earlier in this frame. Use the frame's
                // partition for it, which was checked at the stream's first event.
                let known = self.index.stream_name(stream).map(|(partition, _)| partition);
                (DeltaStream::Known(stream), known.or(*partition))
            }
            None => {
                let new = self.read_new_stream()?;
                (DeltaStream::New(new), Some(new.partition))
            }
        };
        let is_same_partition = partition.is_none_or(|_| *partition == in_partition);
        self.require(is_same_partition, "a frame in two partitions")?;
        *partition = in_partition;
        Ok(stream)
    }

    fn read_new_stream(&mut self) -> Result<NewStream<'a>, DeltaError> {
        let partition = self.varint()?;
        let partition =
            u16::try_from(partition).map_err(|_| self.error("a partition above 65535"))?;
        let [id_len] = self.array()?;
        let id = self.bytes(usize::from(id_len))?;
        self.require(!id.is_empty(), "an empty stream id")?;
        let (first_version, has_key) = self.read_flagged()?;
        self.require(first_version <= MAX_FIRST, "a version out of range")?;
        let chosen_key = if has_key { Some(Uuid::from_bytes(self.array()?)) } else { None };
        Ok(NewStream { partition, id, first_version, chosen_key })
    }

    fn read_flagged(&mut self) -> Result<(u64, bool), DeltaError> {
        let value = self.varint()?;
        Ok((value >> 1, value & 1 == 1))
    }

    fn varint(&mut self) -> Result<u64, DeltaError> {
        let mut value = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let [byte] = self.array()?;
            let bits = u64::from(byte & 0x7f);
            self.require(bits << shift >> shift == bits, "a number above 64 bits")?;
            value |= bits << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(self.error("an unterminated number"))
    }

    fn u32(&mut self) -> Result<u32, DeltaError> {
        self.array().map(u32::from_le_bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], DeltaError> {
        let (array, left) = self.left.split_first_chunk().ok_or_else(|| self.error("truncated"))?;
        self.left = left;
        Ok(*array)
    }

    fn bytes(&mut self, len: usize) -> Result<&'a [u8], DeltaError> {
        let (bytes, left) =
            self.left.split_at_checked(len).ok_or_else(|| self.error("truncated"))?;
        self.left = left;
        Ok(bytes)
    }

    fn require(&self, holds: bool, what: &'static str) -> Result<(), DeltaError> {
        if holds { Ok(()) } else { Err(self.error(what)) }
    }

    fn error(&self, what: &'static str) -> DeltaError {
        DeltaError::Content { what, left: self.left.len() }
    }
}

fn put_flagged(out: &mut Vec<u8>, value: u64, flag: bool) {
    assert!(value <= u64::MAX >> 1, "a value below 2^63 leaves room for a flag: {value}");
    varint::put(out, (value << 1) | u64::from(flag));
}

#[cfg(test)]
mod tests;
