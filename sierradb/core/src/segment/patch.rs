//! Byte patches that redact stored frames. A patch repeats a short pattern, so a few bytes can describe an overwrite of
//! any length.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use super::frame::{self, FRAME_HEADER_LEN};

/// New bytes for a part of a frame.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Patch {
    /// The offset of the patch from the start of the frame's body.
    pub(crate) start: usize,
    pub(crate) len: usize,
    /// The non-empty pattern, which is repeated to fill `len` bytes.
    pub(crate) pattern: SmallVec<u8, 16>,
}

impl Patch {
    pub(super) fn literal(start: usize, bytes: &[u8]) -> Self {
        Self { start, len: bytes.len(), pattern: bytes.into() }
    }

    /// Applies the patch to `part`, which begins `skip` bytes after the start of the body.
    pub(super) fn apply(&self, part: &mut [u8], skip: usize) {
        let (start, end) = (self.start.max(skip), (self.start + self.len).min(skip + part.len()));
        let Some(target) = part.get_mut(start - skip..end.saturating_sub(skip)) else { return };
        if let [only] = *self.pattern {
            return target.fill(only);
        }
        let pattern = self.pattern.iter().cycle().skip((start - self.start) % self.pattern.len());
        target.iter_mut().zip(pattern).for_each(|(byte, new)| *byte = *new);
    }
}

/// The patches for one stored frame, in the order in which they are applied. They contain no event content.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FramePatch {
    /// The position of the frame in its segment.
    pub(crate) place: Range<u64>,
    pub(crate) patches: Vec<Patch>,
}

impl FramePatch {
    fn body_offset(&self) -> u64 {
        self.place.start + FRAME_HEADER_LEN as u64
    }

    /// Applies the patches to `bytes`, which were read from the segment at `offset`.
    pub(crate) fn apply(&self, bytes: &mut [u8], offset: u64) {
        let distance = |a: u64, b: u64| usize::try_from(a.saturating_sub(b)).unwrap_or(usize::MAX);
        let Some(part) = bytes.get_mut(distance(self.body_offset(), offset)..) else { return };
        self.patches.iter().for_each(|it| it.apply(part, distance(offset, self.body_offset())));
    }

    /// Whether the patches turn `stored` into a valid frame.
    pub(crate) fn yields_valid_frame(&self, stored: &[u8]) -> bool {
        let mut bytes = stored.to_vec();
        self.apply(&mut bytes, self.place.start);
        frame::decode(bytes.into(), self.place.start)
            .is_ok_and(|it| it.end_offset() == self.place.end)
    }

    /// Returns the (segment offset, bytes) writes that apply the patches to the file.
    pub(crate) fn writes(&self) -> impl Iterator<Item = (u64, Bytes)> {
        self.patches.iter().map(|patch| {
            let mut bytes = vec![0; patch.len];
            patch.apply(&mut bytes, patch.start);
            (self.body_offset() + patch.start as u64, bytes.into())
        })
    }
}

/// Returns the frame patches that overlap `range`. `frames` must be sorted by offset.
pub(crate) fn overlapping(frames: &[FramePatch], range: Range<u64>) -> &[FramePatch] {
    let first = frames.partition_point(|it| it.place.end <= range.start);
    frames.get(first..frames.partition_point(|it| it.place.start < range.end)).unwrap_or_default()
}
