//! Planned frames whose bodies are encoded but whose headers are not final. The frames of one write form a [`Batch`].
//!
//! An event is encoded once, when it is planned, straight from where it came from to where it will be written from. So
//! nothing is kept of a request, and no event has memory of its own on its way. What depends on the place in the log,
//! and the checksums, come later ([`Frames::close`]), on the thread that writes.

use std::collections::VecDeque;

use bytes::Bytes;

use super::planned::{Names, Planned};
use crate::base::limits::{
    JOINED_FRAME_BYTES, MAX_BATCH_BYTES, MAX_BATCH_FRAMES, SPARE_MEMORY_BYTES,
};
use crate::segment::event_codec::stream_ids;
use crate::segment::file::ActiveSegment;
use crate::segment::frame::{self, EntryFields};

/// A frame as the log needs it.
#[derive(Debug, Clone, Copy)]
struct Slot {
    index: u64,
    fields: EntryFields,
    body_len: u32,
    /// The segment whose index has all its streams, if there is one.
    known_in: Option<u64>,
}

impl Slot {
    fn frame_len(&self) -> u64 {
        frame::frame_len(self.body_len)
    }
}

/// Frames in one piece of memory.
#[derive(Debug)]
struct Piece {
    bytes: Vec<u8>,
    frames: usize,
    /// Whether more may follow: long frames lie alone.
    is_joined: bool,
}

/// Frames for one batch, in the order of their indexes.
#[derive(Debug, Default)]
pub(crate) struct Frames {
    slots: Vec<Slot>,
    pieces: Vec<Piece>,
    bytes: u64,
    /// For the first piece, if it is about as long as that will be.
    memory: Option<Vec<u8>>,
}

/// What closed frames come to.
pub(super) struct Closed {
    /// The segment behind them.
    pub(super) after: ActiveSegment,
    /// Where each begins in the file.
    pub(super) offsets: Vec<u64>,
    /// Their bytes, where those begin in the file, and whether they hold many short frames.
    pub(super) pieces: Vec<(u64, Bytes, bool)>,
    /// Names of the streams that the segment's index may not have.
    pub(super) names: Names,
}

impl Frames {
    /// Number of frames.
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    /// Bytes of them all.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Bytes of the first one.
    pub(crate) fn first_len(&self) -> Option<u64> {
        self.slots.first().map(Slot::frame_len)
    }

    /// Whether it is a whole batch.
    fn is_full(&self) -> bool {
        let frames = u64::try_from(self.slots.len()).unwrap_or(u64::MAX);
        self.bytes >= MAX_BATCH_BYTES || frames >= MAX_BATCH_FRAMES
    }

    /// Adds the frame of `planned`, whose body is what `put_body` appends. `expected_bytes` are likely to come with it.
    fn push(
        &mut self,
        planned: &Planned,
        expected_bytes: usize,
        put_body: impl FnOnce(&mut Vec<u8>),
    ) {
        let len = planned.frame_len();
        let is_joined = len <= JOINED_FRAME_BYTES;
        let needed = usize::try_from(len).unwrap_or(usize::MAX);
        if !(is_joined && self.pieces.last().is_some_and(|last| last.is_joined)) {
            // Only the first piece is as long as a batch: behind a long frame nobody knows.
            let is_first = is_joined && self.pieces.is_empty();
            let room = if is_first { needed.max(expected_bytes) } else { needed };
            let used = self.memory.take().filter(|used| is_first && fits(used, room));
            let bytes = used.unwrap_or_else(|| Vec::with_capacity(room));
            self.pieces.push(Piece { bytes, frames: 0, is_joined });
        }
        let Some(piece) = self.pieces.last_mut() else { return };
        let start = piece.bytes.len();
        frame::open(&mut piece.bytes, put_body);
        assert_eq!(piece.bytes.len() - start, needed, "a body is as long as was announced");
        piece.frames += 1;
        self.slots.push(Slot {
            index: planned.index,
            fields: planned.fields,
            body_len: planned.body_len,
            known_in: planned.known_in(),
        });
        self.bytes += len;
    }

    /// Keeps the first `count` frames and returns the others.
    pub(super) fn split_off(&mut self, count: usize) -> Self {
        let mut behind = Self { slots: self.slots.split_off(count), ..Self::default() };
        behind.bytes = behind.slots.iter().map(Slot::frame_len).sum();
        self.bytes -= behind.bytes;
        let mut left = count;
        let mut pieces = std::mem::take(&mut self.pieces).into_iter();
        for mut piece in pieces.by_ref() {
            if piece.frames > left {
                let first: u64 = self.slots.iter().rev().take(left).map(Slot::frame_len).sum();
                let bytes = piece.bytes.split_off(usize::try_from(first).unwrap_or(usize::MAX));
                behind.pieces.push(Piece { bytes, frames: piece.frames - left, ..piece });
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

    /// Index of the last one.
    pub(crate) fn last_index(&self) -> Option<u64> {
        self.slots.last().map(|slot| slot.index)
    }

    /// Each frame by itself, as it lies behind `segment` in a log of `term`; `segment` goes on behind them, and is rolled
    /// where the log will be. All stay in the memory they are in.
    ///
    /// # Panics
    /// If they are not the next entries.
    pub(crate) fn into_log(mut self, segment: &mut ActiveSegment, term: u64) -> Vec<Bytes> {
        let mut single = Vec::with_capacity(self.slots.len());
        while !self.slots.is_empty() {
            if self.fitting(segment) == 0 {
                *segment = ActiveSegment::new(segment.roll().next_header());
            }
            let fitting = self.fitting(segment).max(1);
            let behind =
                if fitting < self.len() { self.split_off(fitting) } else { Self::default() };
            let closed = self.close(*segment, term);
            closed.split_into(&mut single);
            *segment = closed.after;
            self = behind;
        }
        single
    }

    /// Number of frames from the first on that `segment` has room for.
    pub(super) fn fitting(&self, segment: &ActiveSegment) -> usize {
        let mut len = 0;
        let fits = |slot: &&Slot| {
            len += slot.frame_len();
            segment.fits(len)
        };
        self.slots.iter().take_while(fits).count()
    }

    /// Gives each frame its place behind `before`, its checksums and its header.
    ///
    /// # Panics
    /// If they are not the next entries of the segment.
    pub(super) fn close(self, before: ActiveSegment, term: u64) -> Closed {
        let segment = before.header().number;
        let mut closed = Closed {
            after: before,
            offsets: Vec::with_capacity(self.slots.len()),
            pieces: Vec::with_capacity(self.pieces.len()),
            names: Names::default(),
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
            // What was only expected would stay in memory for as long as readers of the tail keep it.
            if piece.bytes.len() < piece.bytes.capacity() / 2 {
                piece.bytes.shrink_to_fit();
            }
            closed.pieces.push((offset, Bytes::from(piece.bytes), piece.is_joined));
        }
        closed
    }
}

/// Whether `memory` has `room`, and not much more: what is too long is copied when the frames are closed.
fn fits(memory: &Vec<u8>, room: usize) -> bool {
    (room..=room.saturating_mul(2)).contains(&memory.capacity())
}

impl Closed {
    /// Adds each frame to `single`.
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

    fn add(&mut self, slot: &Slot, frame: &mut [u8], term: u64, segment: u64) {
        let place = self.after.place(term);
        assert_eq!(place.index, slot.index, "entries are written in the order of their indexes");
        if slot.known_in != Some(segment) {
            // Now, while no mask hides them.
            let ids = stream_ids(frame::open_body(frame, slot.body_len), slot.fields.event_count);
            ids.for_each(|id| self.names.push(id));
        }
        let header_crc = frame::close(&slot.fields, place, frame, slot.body_len).header_crc;
        self.offsets.push(place.offset);
        self.after.push(header_crc, slot.frame_len(), term);
    }
}

/// Frames that wait for the writer, in batches.
#[derive(Debug, Default)]
pub(super) struct Outbox {
    batches: VecDeque<Frames>,
    frames: usize,
    /// Bytes that a batch is likely to have, by those before it.
    likely_bytes: usize,
    /// Empty memory of an earlier batch: the processor may still have it at hand, and the system need not find any.
    spare: Option<Vec<u8>>,
}

impl Outbox {
    /// Number of frames.
    pub(super) fn len(&self) -> usize {
        self.frames
    }

    /// Adds the frame of `planned`, whose body is what `put_body` appends.
    pub(super) fn push(&mut self, planned: &Planned, put_body: impl FnOnce(&mut Vec<u8>)) {
        if self.batches.back().is_none_or(Frames::is_full) {
            self.batches.push_back(Frames { memory: self.spare.take(), ..Frames::default() });
        }
        if let Some(batch) = self.batches.back_mut() {
            // With some to spare: to grow means to copy.
            batch.push(planned, self.likely_bytes + self.likely_bytes / 4, put_body);
            self.frames += 1;
        }
    }

    /// The next batch; without frames if there is none.
    pub(super) fn take(&mut self) -> Frames {
        let batch = self.batches.pop_front().unwrap_or_default();
        self.frames -= batch.len();
        let bytes = usize::try_from(batch.bytes()).unwrap_or(usize::MAX);
        self.likely_bytes = bytes.max(self.likely_bytes - self.likely_bytes / 8);
        batch
    }

    /// Takes memory for the next batch, unless it would be much to keep in quiet times.
    pub(super) fn reuse(&mut self, memory: Vec<u8>) {
        if memory.capacity() <= SPARE_MEMORY_BYTES {
            self.spare = Some(memory);
        }
    }

    /// Forgets all of them.
    pub(super) fn clear(&mut self) {
        self.batches.clear();
        self.frames = 0;
    }
}

/// Where a batch begins.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BatchPlace {
    /// The segment before it.
    pub(crate) before: ActiveSegment,
    /// That segment has its header already; else the batch begins with it.
    pub(crate) has_header: bool,
    /// The term of its frames.
    pub(crate) term: u64,
}

/// Frames for one write; at least one.
pub(crate) struct Batch {
    frames: Frames,
    place: BatchPlace,
    /// What is written behind them.
    filling: Bytes,
}

/// Frames that were written and synced, one behind the other.
#[derive(Debug)]
pub(crate) struct Written {
    /// Index of the first one.
    pub(crate) first_index: u64,
    /// Where each begins.
    pub(crate) offsets: Vec<u64>,
    /// Where the last one ends.
    pub(crate) end_offset: u64,
    /// Header checksum of the last one.
    pub(crate) chain: u32,
    /// What of them lies in one piece of memory, and where that begins in the file.
    pub(crate) stretches: Vec<(u64, Bytes)>,
    /// The stream of each event whose entry is not [known](Planned::known_in) to have all its streams in the index.
    pub(crate) names: Names,
}

impl Written {
    /// The bytes from the frame at `offset` on, if it is in one of the stretches.
    pub(crate) fn bytes_from(&self, offset: u64) -> Option<Bytes> {
        let later = self.stretches.partition_point(|(start, _)| *start <= offset);
        let (start, bytes) = self.stretches.get(later.checked_sub(1)?)?;
        let skip = usize::try_from(offset - start).ok().filter(|skip| *skip < bytes.len())?;
        Some(bytes.slice(skip..))
    }

    /// Index after that of the last one.
    pub(crate) fn next_index(&self) -> u64 {
        self.first_index + u64::try_from(self.offsets.len()).unwrap_or(u64::MAX)
    }
}

/// A batch as it is written.
pub(crate) struct Made {
    /// What is written, in order.
    pub(crate) buffers: Vec<Bytes>,
    /// What became of its entries.
    pub(crate) written: Written,
    /// The segment behind it.
    pub(crate) after: ActiveSegment,
}

impl Batch {
    /// Takes as many of `frames` as the segment has room for.
    pub(crate) fn take(frames: &mut Frames, place: BatchPlace) -> Self {
        let fitting = frames.fitting(&place.before);
        // Nearly always all.
        let behind =
            if fitting < frames.len() { frames.split_off(fitting) } else { Frames::default() };
        Self { frames: std::mem::replace(frames, behind), place, filling: Bytes::new() }
    }

    /// Has zeros written behind its frames.
    pub(crate) fn fill_up(&mut self, zeros: Bytes) {
        self.filling = zeros;
    }

    /// Where in the file it is written.
    pub(crate) fn offset(&self) -> u64 {
        if self.place.has_header { self.place.before.end().end_offset } else { 0 }
    }

    /// Where it ends.
    pub(crate) fn end_offset(&self) -> u64 {
        self.place.before.end().end_offset + self.frames.bytes()
    }

    /// How much is written.
    pub(crate) fn bytes(&self) -> u64 {
        self.end_offset() - self.offset()
    }

    /// Number of its entries.
    pub(crate) fn len(&self) -> usize {
        self.frames.len()
    }

    /// Index of its last entry.
    pub(crate) fn last_index(&self) -> u64 {
        let count = u64::try_from(self.frames.len()).unwrap_or(u64::MAX);
        self.place.before.end().next_index + count - 1
    }

    /// Closes its frames, which reads all of them for their checksums: work for the thread that writes.
    ///
    /// # Panics
    /// If they are not the next ones of the segment.
    pub(crate) fn make(self) -> Made {
        let end_offset = self.end_offset();
        let BatchPlace { before, has_header, term } = self.place;
        let Closed { after, offsets, pieces, names } = self.frames.close(before, term);
        let end = after.end();
        assert_eq!(end.end_offset, end_offset, "frames longer than announced");
        let mut written = Written {
            first_index: before.end().next_index,
            offsets,
            end_offset,
            chain: end.chain,
            stretches: Vec::with_capacity(pieces.len()),
            names,
        };
        let mut buffers = Vec::with_capacity(pieces.len() + 2);
        if !has_header {
            buffers.push(before.header().encode());
        }
        for (offset, bytes, is_joined) in pieces {
            if is_joined {
                written.stretches.push((offset, bytes.clone()));
            }
            buffers.push(bytes);
        }
        if !self.filling.is_empty() {
            buffers.push(self.filling);
        }
        Made { buffers, written, after }
    }
}

#[cfg(test)]
mod tests;
