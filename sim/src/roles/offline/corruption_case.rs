//! The model of one bucket of a corrupt copy. It compares the copy with the original, so it knows which frames are intact,
//! where startup must stop, and what a repair can save.

use super::directory::{Directory, PAGE, clamped_slice, segment_file, to_u64, to_usize, used_len};
use super::formats::{Checkpoint, FRAME_HEADER, Frame, Log, StateSlot, recorded_end};

/// The maximum length of a frame body in which a repair can correct a single flipped bit.
const MAX_CORRECTED_BYTES: u64 = 4_096;

/// The CRC-32C polynomial, with its bits reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// One bucket of a corrupted copy, paired with the same bucket in the intact original.
#[derive(Clone, Copy)]
pub(super) struct CorruptionCase<'a> {
    pub(super) original: &'a Directory,
    pub(super) copy: &'a Directory,
    /// The bucket's log in the intact original directory.
    pub(super) log: &'a Log,
}

/// The result of searching for the next segment file that is not all zeros.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NextSegment {
    Nothing,
    Segment(u64),
    CorruptHeader,
}

/// The position of the corruption at which startup stops reading the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct StopPosition {
    pub(super) segment: u64,
    /// The index of the last frame before the corruption.
    pub(super) last_index: u64,
}

/// The outcome of `--accept-hole` for a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FrameOutcome {
    /// The frame is intact or can be corrected.
    Kept,
    /// The frame's events are lost, but its header identifies them.
    Identified,
    Unidentified,
}

impl<'a> CorruptionCase<'a> {
    pub(super) fn new(original: &'a Directory, copy: &'a Directory, log: &'a Log) -> Self {
        Self { original, copy, log }
    }

    pub(super) fn file_name(&self, segment: u64, extension: &str) -> String {
        segment_file(self.log.bucket, segment, extension)
    }

    pub(super) fn file(&self, segment: u64) -> &'a [u8] {
        self.copy.bytes(&self.file_name(segment, "seg"))
    }

    pub(super) fn segments(&self) -> Vec<u64> {
        self.copy.segment_numbers(self.log.bucket, "seg")
    }

    pub(super) fn is_changed(&self, name: &str) -> bool {
        self.copy.files.get(name) != self.original.files.get(name)
    }

    fn copy_and_original(&self, segment: u64, offset: u64, len: u64) -> (&'a [u8], &'a [u8]) {
        let name = self.file_name(segment, "seg");
        let slice = |directory: &'a Directory| clamped_slice(directory.bytes(&name), offset, len);
        (slice(self.copy), slice(self.original))
    }

    /// Returns the number of bits in a byte range that differ between the corrupted copy and the original, or
    /// `u32::MAX` if the copy is too short to contain the range.
    fn flipped_bits(&self, segment: u64, offset: u64, len: u64) -> u32 {
        match self.copy_and_original(segment, offset, len) {
            (found, _) if to_u64(found.len()) < len => u32::MAX,
            (found, original) if found == original => 0,
            (found, original) => {
                found.iter().zip(original).map(|(a, b)| (a ^ b).count_ones()).sum()
            }
        }
    }

    pub(super) fn header_flips(&self, frame: &Frame) -> u32 {
        self.flipped_bits(frame.segment, frame.offset, FRAME_HEADER)
    }

    pub(super) fn is_intact(&self, frame: &Frame) -> bool {
        self.flipped_bits(frame.segment, frame.offset, frame.len) == 0
    }

    pub(super) fn has_header(&self, segment: u64) -> bool {
        segment <= self.log.last_segment() && self.flipped_bits(segment, 0, PAGE) == 0
    }

    pub(super) fn is_zero_from(&self, segment: u64, offset: u64) -> bool {
        used_len(self.file(segment)) <= offset
    }

    pub(super) fn next_segment(&self, segment: u64) -> NextSegment {
        let mut later = segment + 1..=self.log.last_segment();
        match later.find(|it| !self.is_zero_from(*it, 0)) {
            None => NextSegment::Nothing,
            Some(next) if self.has_header(next) => NextSegment::Segment(next),
            Some(_) => NextSegment::CorruptHeader,
        }
    }

    /// Returns whether startup loads a segment's index file instead of scanning its frames.
    pub(super) fn is_sealed(&self, segment: u64) -> bool {
        let name = self.file_name(segment, "idx");
        let (index, original) = (self.copy.bytes(&name), self.original.bytes(&name));
        let footer = to_u64(original.len()).saturating_sub(PAGE);
        let end = self.log.segment(segment).last().map_or(0, Frame::end);
        self.copy.has_file(&name)
            && clamped_slice(index, footer, u64::MAX) == clamped_slice(original, footer, u64::MAX)
            && to_u64(self.file(segment).len()) == end
            && self.has_header(segment + 1)
    }

    pub(super) fn checkpoint(&self, segment: u64) -> Checkpoint {
        Checkpoint::read(self.copy, self.log.bucket, segment)
    }

    /// Returns the number of leading frames of a segment that startup skips because an index file or checkpoint covers
    /// them.
    fn skipped_frames(&self, segment: u64) -> usize {
        let frames = self.log.segment(segment);
        if self.is_sealed(segment) {
            return frames.len();
        }
        let covered = self.checkpoint(segment).covered;
        let count = frames.partition_point(|frame| frame.end() <= covered);
        let mut around_end = frames.iter().skip(count.saturating_sub(1)).take(2);
        let is_before_sealed = (self.segments().into_iter())
            .any(|later| later > segment && self.copy.has_file(&self.file_name(later, "idx")));
        if !is_before_sealed && around_end.any(|frame| self.is_intact(frame)) { count } else { 0 }
    }

    /// Returns the position at which startup detects corruption. The result is valid only if
    /// [`is_provably_durable`](Self::is_provably_durable) is true.
    pub(super) fn stop_position(&self) -> Option<StopPosition> {
        if !self.has_header(1) {
            return Some(StopPosition { segment: 1, last_index: 1 });
        }
        for segment in 1..=self.log.last_segment() {
            let frames = self.log.segment(segment);
            let mut read = frames.iter().skip(self.skipped_frames(segment));
            let (offset, last_index) = match read.find(|frame| !self.is_intact(frame)) {
                Some(corrupt) => (corrupt.offset, corrupt.index - 1),
                None if segment == self.log.last_segment() || self.has_header(segment + 1) => {
                    continue;
                }
                None => frames.last().map(|last| (last.end(), last.index))?,
            };
            if self.is_zero_from(segment, offset)
                && self.next_segment(segment) == NextSegment::CorruptHeader
            {
                return Some(StopPosition { segment: segment + 1, last_index });
            }
            return Some(StopPosition { segment, last_index });
        }
        None
    }

    /// Returns the frames that are corrupt, missing, or in a segment with a corrupt header.
    pub(super) fn affected_frames(&self) -> impl Iterator<Item = &'a Frame> {
        let headers: Vec<bool> =
            (0..=self.log.last_segment()).map(|it| self.has_header(it)).collect();
        let case = *self;
        self.log.frames.iter().filter(move |frame| {
            headers.get(to_usize(frame.segment)) != Some(&true) || !case.is_intact(frame)
        })
    }

    fn durable_index(&self) -> u64 {
        StateSlot::read(self.copy, self.log.bucket).map_or(1, |state| state.durable_index)
    }

    /// Whether the state file says that the whole log was durable.
    pub(super) fn is_marked_durable(&self) -> bool {
        self.durable_index() >= self.log.last_index()
    }

    /// Returns whether the copy still has evidence that every corrupt frame was once durable. Without it, corruption
    /// may be mistaken for a torn write.
    pub(super) fn is_provably_durable(&self) -> bool {
        let (durable_index, end) = (self.durable_index(), recorded_end(self.copy, self.log.bucket));
        let is_proven_in_segment = |frame: &Frame| {
            let checkpoint = self.checkpoint(frame.segment);
            let mut hints = self.log.segment(frame.segment).iter();
            checkpoint.synced_index >= frame.index
                || checkpoint.covered > frame.offset
                || hints.any(|it| it.commit_hint >= frame.index && self.is_intact(it))
        };
        self.affected_frames().all(|frame| {
            frame.index <= durable_index
                || end > Some((frame.segment, frame.offset))
                || self.next_segment(frame.segment) != NextSegment::Nothing
                || (self.has_header(frame.segment) && is_proven_in_segment(frame))
        })
    }

    /// Predicts the outcome of `--accept-hole` for each frame. Returns `None` if the corrupt bytes alone do not
    /// determine it.
    pub(super) fn frame_outcomes(&self) -> Option<Vec<FrameOutcome>> {
        let mut fates: Vec<FrameOutcome> = Vec::new();
        for (nth, frame) in self.log.frames.iter().enumerate() {
            let follows = fates.last() != Some(&FrameOutcome::Unidentified);
            let next = self.log.frames.get(nth + 1).filter(|next| next.segment == frame.segment);
            let is_identified = match self.header_flips(frame) {
                _ if self.is_intact(frame) => true,
                // Make no prediction for a segment's first frame if the previous frame is unidentified. The outcome
                // depends on whether the repair starts in this segment or an earlier one.
                0 | 1 if frame.offset == PAGE && !follows => return None,
                0 => follows || next.is_some_and(|next| self.header_flips(next) == 0),
                1 => follows,
                _ => false,
            };
            let body = frame.offset + FRAME_HEADER;
            let is_readable = to_u64(self.file(frame.segment).len()) >= frame.end()
                && self.flipped_bits(frame.segment, body, frame.body_len)
                    <= u32::from(frame.body_len <= MAX_CORRECTED_BYTES);
            fates.push(match (is_identified, is_readable) {
                (true, true) => FrameOutcome::Kept,
                (true, false) => FrameOutcome::Identified,
                (false, _) => FrameOutcome::Unidentified,
            });
        }
        self.is_marked_durable().then_some(fates)
    }

    /// Returns whether a frame body with several flipped bits has the same checksum as one with a single flipped bit. A
    /// repair then corrects the wrong bit, which happens about once in 100,000 cases (see `storage.md`).
    pub(super) fn may_be_miscorrected(&self) -> bool {
        self.affected_frames().filter(|frame| self.header_flips(frame) <= 1).any(|frame| {
            let (segment, body) = (frame.segment, frame.offset + FRAME_HEADER);
            let (found, original) = self.copy_and_original(segment, body, frame.body_len);
            let difference = crc32c::crc32c(found) ^ crc32c::crc32c(original);
            let shifted = |it: &u32| Some((it >> 1) ^ ((it & 1) * POLYNOMIAL));
            let single_flips = std::iter::successors(Some(POLYNOMIAL), shifted);
            self.flipped_bits(segment, body, frame.body_len) > 1
                && single_flips.take(8 * original.len()).any(|it| it == difference)
        })
    }

    /// Returns whether a repair can determine every partition's last sequence from the remaining index files and
    /// checkpoints.
    pub(super) fn knows_all_sequences(&self) -> bool {
        let is_only_header_lost = |last: &Frame, stop: StopPosition| {
            let first = self.log.segment(last.segment).first();
            self.next_segment(last.segment - 1) == NextSegment::CorruptHeader
                && first.is_some_and(|first| first.index == stop.last_index + 1)
        };
        let is_known = |last: &Frame, stop: StopPosition| {
            // A repair reads a checkpoint even if the header of the checkpoint's segment is corrupt.
            stop.segment == last.segment
                && (self.has_header(last.segment) || is_only_header_lost(last, stop))
                && self.checkpoint(last.segment).covered == last.end()
        };
        self.stop_position()
            .is_none_or(|stop| self.log.frames.last().is_some_and(|it| is_known(it, stop)))
    }

    /// Returns whether the last segment has an intact header and a checkpoint that covers all of its frames.
    pub(super) fn is_checkpointed(&self) -> bool {
        self.log.frames.last().is_some_and(|last| {
            self.has_header(last.segment) && self.checkpoint(last.segment).covered == last.end()
        })
    }
}
