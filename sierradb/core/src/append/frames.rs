//! Planned frames whose bodies are encoded but whose headers are not final. The frames of one write form a [`Batch`].
//!
//! An event is encoded once, when it is planned, directly from the request into the write buffer. The request is not
//! retained, and no event needs its own allocation. The writing thread later fills in the checksums and the fields that
//! depend on the log position ([`PendingFrames::finalize`]).

use std::collections::VecDeque;

use bytes::Bytes;

use super::planned::{PlannedEntry, StreamIdList};
use crate::base::knobs::{JOINED_FRAME_BYTES, SPARE_MEMORY_BYTES};
use crate::base::limits::{MAX_BATCH_BYTES, MAX_BATCH_FRAMES};
use crate::segment::event_codec::stream_ids;
use crate::segment::file::ActiveSegment;
use crate::segment::frame::{self, EntryFields};

/// The metadata needed to finalize one frame's header.
#[derive(Debug, Clone, Copy)]
struct FrameMeta {
    index: u64,
    fields: EntryFields,
    body_len: u32,
    /// The segment whose index already contains all of the frame's streams, if any.
    known_in: Option<u64>,
}

impl FrameMeta {
    fn frame_len(&self) -> u64 {
        frame::frame_len(self.body_len)
    }
}

/// A contiguous buffer of frames.
#[derive(Debug)]
struct FrameBuffer {
    bytes: Vec<u8>,
    frames: usize,
    /// Whether more frames may be added. A large frame gets a buffer of its own.
    is_joined: bool,
}

/// Frames for one batch, in the order of their indexes.
#[derive(Debug, Default)]
pub(crate) struct PendingFrames {
    slots: Vec<FrameMeta>,
    pieces: Vec<FrameBuffer>,
    bytes: u64,
    /// A recycled buffer, used for the batch's first frames if its capacity is close to the expected batch size.
    memory: Option<Vec<u8>>,
}

/// Frames whose headers and checksums are final.
pub(super) struct FinalizedFrames {
    /// The state of the segment after these frames.
    pub(super) after: ActiveSegment,
    /// The file offset of each frame.
    pub(super) offsets: Vec<u64>,
    /// For each buffer: its file offset, its bytes, and whether it holds small frames rather than one large frame.
    pub(super) pieces: Vec<(u64, Bytes, bool)>,
    /// Names of the streams that the segment's index may not have.
    pub(super) names: StreamIdList,
}

impl PendingFrames {
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn first_len(&self) -> Option<u64> {
        self.slots.first().map(FrameMeta::frame_len)
    }

    fn is_full(&self) -> bool {
        let frames = u64::try_from(self.slots.len()).unwrap_or(u64::MAX);
        self.bytes >= MAX_BATCH_BYTES || frames >= MAX_BATCH_FRAMES
    }

    /// Adds the frame of `planned`, with the body that `put_body` appends. `expected_bytes` estimates the batch size.
    fn push(
        &mut self,
        planned: &PlannedEntry,
        expected_bytes: usize,
        put_body: impl FnOnce(&mut Vec<u8>),
    ) {
        let len = planned.frame_len();
        let is_joined = len <= JOINED_FRAME_BYTES.get();
        let needed = usize::try_from(len).unwrap_or(usize::MAX);
        if !(is_joined && self.pieces.last().is_some_and(|last| last.is_joined)) {
            // Only the first buffer is sized for a whole batch. There is no size estimate for the buffers that follow a
            // large frame.
            let is_first = is_joined && self.pieces.is_empty();
            let room = if is_first { needed.max(expected_bytes) } else { needed };
            let used = self.memory.take().filter(|used| is_first && is_reusable(used, room));
            let bytes = used.unwrap_or_else(|| Vec::with_capacity(room));
            self.pieces.push(FrameBuffer { bytes, frames: 0, is_joined });
        }
        let Some(piece) = self.pieces.last_mut() else { return };
        let start = piece.bytes.len();
        frame::begin(&mut piece.bytes, put_body);
        assert_eq!(piece.bytes.len() - start, needed, "a body is as long as was announced");
        piece.frames += 1;
        let PlannedEntry { index, fields, body_len, .. } = *planned;
        self.slots.push(FrameMeta { index, fields, body_len, known_in: planned.indexed_segment() });
        self.bytes += len;
    }

    /// Keeps the first `count` frames and returns the others.
    pub(super) fn split_off(&mut self, count: usize) -> Self {
        let mut behind = Self { slots: self.slots.split_off(count), ..Self::default() };
        behind.bytes = behind.slots.iter().map(FrameMeta::frame_len).sum();
        self.bytes -= behind.bytes;
        let mut left = count;
        let mut pieces = std::mem::take(&mut self.pieces).into_iter();
        for mut piece in pieces.by_ref() {
            if piece.frames > left {
                let first: u64 = self.slots.iter().rev().take(left).map(FrameMeta::frame_len).sum();
                let bytes = piece.bytes.split_off(usize::try_from(first).unwrap_or(usize::MAX));
                behind.pieces.push(FrameBuffer { bytes, frames: piece.frames - left, ..piece });
                piece.frames = left;
            }
            left -= piece.frames;
            if piece.frames > 0 {
                self.pieces.push(piece);
            }
            if left == 0 {
                break;
            }
        }
        behind.pieces.extend(pieces);
        behind
    }

    pub(crate) fn last_index(&self) -> Option<u64> {
        self.slots.last().map(|slot| slot.index)
    }

    /// Finalizes the frames as entries of `term` at the end of `segment`, and returns one slice per frame, without
    /// copying. Advances `segment` past the frames, and starts a new segment wherever the log writer will.
    ///
    /// # Panics
    /// Panics if the frames are not the segment's next entries.
    pub(crate) fn into_log_entries(mut self, segment: &mut ActiveSegment, term: u64) -> Vec<Bytes> {
        let mut single = Vec::with_capacity(self.slots.len());
        while !self.slots.is_empty() {
            if self.count_fitting(segment) == 0 {
                *segment = ActiveSegment::new(segment.roll().next_header());
            }
            let fitting = self.count_fitting(segment).max(1);
            let behind =
                if fitting < self.len() { self.split_off(fitting) } else { Self::default() };
            let closed = self.finalize(*segment, term);
            closed.split_into(&mut single);
            *segment = closed.after;
            self = behind;
        }
        single
    }

    pub(super) fn count_fitting(&self, segment: &ActiveSegment) -> usize {
        let mut len = 0;
        let fits = |slot: &&FrameMeta| {
            len += slot.frame_len();
            segment.fits(len)
        };
        self.slots.iter().take_while(fits).count()
    }

    /// Assigns the frames their file offsets at the end of the segment `before`, and fills in their checksums and
    /// headers.
    ///
    /// # Panics
    /// Panics if the frames are not the segment's next entries.
    pub(super) fn finalize(self, before: ActiveSegment, term: u64) -> FinalizedFrames {
        let segment = before.header().number;
        let mut closed = FinalizedFrames {
            after: before,
            offsets: Vec::with_capacity(self.slots.len()),
            pieces: Vec::with_capacity(self.pieces.len()),
            names: StreamIdList::default(),
        };
        let mut slots = self.slots.iter();
        for mut piece in self.pieces {
            let offset = closed.after.end().end_offset;
            let mut rest = piece.bytes.as_mut_slice();
            for slot in slots.by_ref().take(piece.frames) {
                let len = usize::try_from(slot.frame_len()).unwrap_or(usize::MAX);
                let (frame, behind) = rest.split_at_mut(len);
                rest = behind;
                closed.add(slot, frame, term, segment);
            }
            // Shrink a mostly empty buffer, because its unused capacity would stay allocated for as long as readers of
            // the log tail hold the buffer.
            if piece.bytes.len() < piece.bytes.capacity() / 2 {
                piece.bytes.shrink_to_fit();
            }
            closed.pieces.push((offset, Bytes::from(piece.bytes), piece.is_joined));
        }
        closed
    }
}

/// Returns true if the capacity of `memory` is between `room` and `2 * room`. A larger buffer is not worth reusing,
/// because `finalize` would shrink it, which copies it.
fn is_reusable(memory: &Vec<u8>, room: usize) -> bool {
    (room..=room.saturating_mul(2)).contains(&memory.capacity())
}

impl FinalizedFrames {
    /// Splits the buffers into one slice per frame, and appends the slices to `single`.
    fn split_into(&self, single: &mut Vec<Bytes>) {
        let mut offsets = self.offsets.iter().copied().peekable();
        for (start, bytes, _) in &self.pieces {
            let place = |offset: u64| usize::try_from(offset - start).unwrap_or(usize::MAX);
            let end = start + u64::try_from(bytes.len()).unwrap_or(u64::MAX);
            while let Some(offset) = offsets.next_if(|offset| *offset < end) {
                let next = offsets.peek().map_or(end, |next| end.min(*next));
                single.push(bytes.slice(place(offset)..place(next)));
            }
        }
    }

    fn add(&mut self, slot: &FrameMeta, frame: &mut [u8], term: u64, segment: u64) {
        let place = self.after.next_position(term);
        assert_eq!(place.index, slot.index, "entries are written in the order of their indexes");
        if slot.known_in != Some(segment) {
            // Collect the stream ids now, because `frame::finalize` may mask (XOR) the body, which makes them unreadable.
            let ids = stream_ids(frame::stored_body(frame, slot.body_len), slot.fields.event_count);
            ids.for_each(|id| self.names.push(id));
        }
        let header_crc = frame::finalize(&slot.fields, place, frame, slot.body_len).header_crc;
        self.offsets.push(place.offset);
        self.after.push(header_crc, slot.frame_len(), term);
    }
}

/// Frames that wait for the writer, in batches.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    batches: VecDeque<PendingFrames>,
    frames: usize,
    /// The estimated size of the next batch, based on recent batches.
    likely_bytes: usize,
    /// An empty buffer from an earlier batch. Reusing it saves an allocation, and it may still be in the CPU cache.
    spare: Option<Vec<u8>>,
}

impl WriteQueue {
    pub(super) fn len(&self) -> usize {
        self.frames
    }

    /// Adds the frame of `planned`, with the body that `put_body` appends.
    pub(super) fn push(&mut self, planned: &PlannedEntry, put_body: impl FnOnce(&mut Vec<u8>)) {
        if self.batches.back().is_none_or(PendingFrames::is_full) {
            self.batches
                .push_back(PendingFrames { memory: self.spare.take(), ..PendingFrames::default() });
        }
        if let Some(batch) = self.batches.back_mut() {
            // Reserve a quarter extra, because growing the buffer copies it.
            batch.push(planned, self.likely_bytes + self.likely_bytes / 4, put_body);
            self.frames += 1;
        }
    }

    /// Takes the next batch, which is empty if no frames are queued.
    pub(super) fn take_batch(&mut self) -> PendingFrames {
        let batch = self.batches.pop_front().unwrap_or_default();
        self.frames -= batch.len();
        let bytes = usize::try_from(batch.bytes()).unwrap_or(usize::MAX);
        self.likely_bytes = bytes.max(self.likely_bytes - self.likely_bytes / 8);
        batch
    }

    /// Keeps a buffer for the next batch, unless it is too large to retain while idle.
    pub(super) fn recycle_buffer(&mut self, memory: Vec<u8>) {
        if memory.capacity() <= SPARE_MEMORY_BYTES.get() {
            self.spare = Some(memory);
        }
    }

    pub(super) fn clear(&mut self) {
        self.batches.clear();
        self.frames = 0;
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchPosition {
    /// The state of the segment before the batch.
    pub(crate) before: ActiveSegment,
    /// Whether the segment header is already written. If not, the batch starts with it.
    pub(crate) has_header: bool,
    pub(crate) term: u64,
}

/// The frames of one write. There is at least one.
pub(crate) struct Batch {
    frames: PendingFrames,
    place: BatchPosition,
    /// Zero padding that is written after the frames.
    padding: Bytes,
}

/// Consecutive frames that have been written and synced.
#[derive(Debug)]
pub(crate) struct WrittenFrames {
    pub(crate) first_index: u64,
    /// The file offset of each frame.
    pub(crate) offsets: Vec<u64>,
    pub(crate) end_offset: u64,
    /// The header checksum of the last frame.
    pub(crate) chain: u32,
    /// The buffers that hold consecutive small frames, each with its file offset.
    pub(crate) buffers: Vec<(u64, Bytes)>,
    /// The stream ids that indexing needs: one per event, omitting entries whose streams are all
    /// [known](PlannedEntry::indexed_segment) to be in the segment's index.
    pub(crate) names: StreamIdList,
}

impl WrittenFrames {
    /// Returns the buffered bytes starting at file `offset`, if one of `stretches` contains it.
    pub(crate) fn bytes_from(&self, offset: u64) -> Option<Bytes> {
        let later = self.buffers.partition_point(|(start, _)| *start <= offset);
        let (start, bytes) = self.buffers.get(later.checked_sub(1)?)?;
        let skip = usize::try_from(offset - start).ok().filter(|skip| *skip < bytes.len())?;
        Some(bytes.slice(skip..))
    }

    pub(crate) fn next_index(&self) -> u64 {
        self.first_index + u64::try_from(self.offsets.len()).unwrap_or(u64::MAX)
    }
}

pub(crate) struct FinalizedBatch {
    /// The buffers to write, in order.
    pub(crate) buffers: Vec<Bytes>,
    /// The positions of the batch's entries in the file.
    pub(crate) written: WrittenFrames,
    /// The state of the segment after the batch.
    pub(crate) after: ActiveSegment,
}

impl Batch {
    /// Takes as many of `frames` as the segment has room for.
    pub(crate) fn take_from(frames: &mut PendingFrames, place: BatchPosition) -> Self {
        let fitting = frames.count_fitting(&place.before);
        // Usually all frames fit.
        let overflows = fitting < frames.len();
        let behind = if overflows { frames.split_off(fitting) } else { PendingFrames::default() };
        Self { frames: std::mem::replace(frames, behind), place, padding: Bytes::new() }
    }

    pub(crate) fn set_padding(&mut self, zeros: Bytes) {
        self.padding = zeros;
    }

    pub(crate) fn offset(&self) -> u64 {
        if self.place.has_header { self.place.before.end().end_offset } else { 0 }
    }

    pub(crate) fn end_offset(&self) -> u64 {
        self.place.before.end().end_offset + self.frames.bytes()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.end_offset() - self.offset()
    }

    pub(crate) fn len(&self) -> usize {
        self.frames.len()
    }

    pub(crate) fn last_index(&self) -> u64 {
        let count = u64::try_from(self.frames.len()).unwrap_or(u64::MAX);
        self.place.before.end().next_index + count - 1
    }

    /// Finalizes the frames. This checksums all their bytes, so call it on the writing thread.
    ///
    /// # Panics
    /// Panics if the frames are not the segment's next entries.
    pub(crate) fn finalize(self) -> FinalizedBatch {
        let end_offset = self.end_offset();
        let BatchPosition { before, has_header, term } = self.place;
        let FinalizedFrames { after, offsets, pieces, names } = self.frames.finalize(before, term);
        let end = after.end();
        assert_eq!(end.end_offset, end_offset, "frames longer than announced");
        let first_index = before.end().next_index;
        let stretches = Vec::with_capacity(pieces.len());
        let mut written = WrittenFrames {
            first_index,
            offsets,
            end_offset,
            chain: end.chain,
            buffers: stretches,
            names,
        };
        let mut buffers = Vec::with_capacity(pieces.len() + 2);
        if !has_header {
            buffers.push(before.header().encode());
        }
        for (offset, bytes, is_joined) in pieces {
            if is_joined {
                written.buffers.push((offset, bytes.clone()));
            }
            buffers.push(bytes);
        }
        if !self.padding.is_empty() {
            buffers.push(self.padding);
        }
        FinalizedBatch { buffers, written, after }
    }
}

#[cfg(test)]
mod tests;
