//! Scans a segment file from the first position that holds no valid frame to the end of the file.
//!
//! [`scan_tail`] collects the facts from which the [verdict](super::verdict) tells a clean end, a torn write and
//! corruption apart: what is at the bad position, where the non-zero bytes end, and which valid frames follow. It
//! searches in steps of 8 bytes for frames that can belong to this log. Such a frame has a valid header, and an index
//! above the missing one by no more than the number of frames that fit in between.
//!
//! Invariants:
//! - The scan only reads, and draws no conclusion.
//! - Valid frames are skipped whole, and so is the bad frame if its header is valid. A payload that looks like a frame
//!   is therefore examined only if the frame around it is corrupt.
//! - An unreadable page counts as written if a frame would have to begin in it. Further on, it proves nothing.

use std::sync::Arc;

use sierradb_io::{DiskError, File};

use crate::segment::file::{LogEnd, SEGMENT_FIELDS_LEN};
use crate::segment::frame::{self, FRAME_ALIGN, FRAME_HEADER_LEN, Frame, FrameHeader, SECTOR};
use crate::segment::mask;
use crate::segment::scan_buffer::ScanBuffer;
use crate::segment::tolerant_read::OnUnreadable;

const MIN_FRAME_LEN: u64 = frame::frame_len(0);

/// The step size in bytes of the search for valid frames: `FRAME_ALIGN` as a `usize`.
const STEP: usize = 8;

/// The number of bytes that are compared with zero at once.
const ZERO_BLOCK: usize = 256;

const _: () = assert!(STEP as u64 == FRAME_ALIGN);
const _: () = assert!(ZERO_BLOCK.is_multiple_of(STEP));

/// The kind of data at the first position without a valid frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TailKind {
    /// Zeros up to the end of the file.
    Zeros,
    /// No valid frame header.
    Header(ZeroSectors),
    /// A valid frame header, not necessarily the expected one, followed by an invalid body or padding.
    Body(ZeroSectors),
    /// A valid frame that does not continue the log.
    Link,
    /// No valid segment header at offset 0.
    SegmentHeader(ZeroSectors),
}

/// Whether a bad frame is all zeros within some disk sector, which shows that this part (a slice) was never written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ZeroSectors {
    /// In at least one sector the frame is all zeros, like the preallocated space before the write.
    SomeZero,
    /// There is no sign of an unwritten sector: the frame has non-zero bytes in every sector, or its XOR mask is
    /// `UNMASKABLE`, which means that even a written sector may be all zeros.
    NoneZero,
}

impl ZeroSectors {
    fn from_bool(is_some: impl Into<bool>) -> Self {
        if is_some.into() { Self::SomeZero } else { Self::NoneZero }
    }
}

/// Valid frames that follow each other without a gap.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FrameRun {
    pub(crate) offset: u64,
    pub(crate) first: FrameHeader,
    /// The state of the log after the last of the consecutive frames.
    pub(crate) end: LogEnd,
}

impl FrameRun {
    /// Returns the state of the log before the first of these consecutive frames.
    pub(crate) fn start(&self) -> LogEnd {
        LogEnd {
            next_index: self.first.index,
            last_term: self.first.term,
            chain: self.first.prev_crc,
            end_offset: self.offset,
        }
    }

    fn from_frame(frame: &Frame) -> Self {
        Self { offset: frame.offset, first: frame.header, end: end_after(frame) }
    }

    fn is_continued_by(&self, frame: &Frame) -> bool {
        let (end, header) = (self.end, &frame.header);
        frame.offset == end.end_offset
            && header.index == end.next_index
            && header.prev_crc == end.chain
            && header.term >= end.last_term
    }
}

fn end_after(frame: &Frame) -> LogEnd {
    LogEnd::after_frame(&frame.header, frame.end_offset())
}

/// The result of scanning a segment file from the first position without a valid frame (the bad position) to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct TailScan {
    /// The state of the log after its last valid frame. The scan starts at its `end_offset`.
    pub(crate) expected: LogEnd,
    /// The kind of data at the first offset without a valid frame.
    pub(crate) nature: TailKind,
    /// The end offset of the last non-zero bytes, or the scan's start offset if it found only zeros.
    pub(crate) nonzero_end: u64,
    /// The end offset of the last unreadable page, or the scan's start offset if it found no such page.
    pub(crate) unreadable_end: u64,
    /// The highest commit hint among the valid frame headers that the scan found, or 0.
    pub(crate) commit_hint: u64,
    /// The highest log index among the valid frame headers that the scan found, or 0.
    pub(crate) last_index: u64,
    /// The last group of consecutive valid frames that the scan found.
    pub(crate) last_run: Option<FrameRun>,
}

impl TailScan {
    /// Returns whether the scan started where a frame was expected, rather than at the segment header.
    pub(crate) fn is_in_frames(&self) -> bool {
        self.expected.end_offset > 0
    }
}

/// Scans `file` from `expected.end_offset` to its end. Offset 0 refers to the segment header.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn scan_tail(
    file: Arc<dyn File>,
    expected: LogEnd,
    unreadable: OnUnreadable,
) -> Result<TailScan, DiskError> {
    let mut window = ScanBuffer::open(file).await?.on_unreadable(unreadable);
    let start = expected.end_offset;
    if start == 0 {
        window = window.require_readable();
    }
    let (nature, bad_len) = classify_at(&mut window, start).await?;
    let mut found = TailScan {
        expected,
        nature,
        nonzero_end: start,
        unreadable_end: start,
        commit_hint: 0,
        last_index: 0,
        last_run: None,
    };
    let mut offset = start;
    while offset < window.len() {
        let bytes = window.peek(offset).await?;
        let zeros = leading_zero_steps(&bytes);
        if zeros > 0 {
            offset += zeros;
            continue;
        }
        if let Some(end) = end_of_unreadable(&window, offset)
            && offset >= start + bad_len
        {
            (found.unreadable_end, offset) = (end, end);
            continue;
        }
        offset = if offset < start + bad_len {
            // Do not search inside the bad frame. Only the end of its non-zero bytes matters.
            found.nonzero_end = offset + FRAME_ALIGN;
            found.nonzero_end
        } else {
            let frame = valid_frame_at(&mut window, offset, &mut found).await?;
            found.nonzero_end = frame.as_ref().map_or(offset + FRAME_ALIGN, Frame::end_offset);
            if let Some(frame) = frame {
                found.last_run = match found.last_run {
                    Some(run) if run.is_continued_by(&frame) => {
                        Some(FrameRun { end: end_after(&frame), ..run })
                    }
                    Some(_) | None => Some(FrameRun::from_frame(&frame)),
                };
            }
            found.nonzero_end
        };
    }
    if found.nonzero_end == start {
        found.nature = TailKind::Zeros;
        if start == 0 && is_header_lost(&window) {
            found.nature = TailKind::SegmentHeader(ZeroSectors::NoneZero);
            found.nonzero_end = FRAME_ALIGN;
        }
    }
    Ok(found)
}

/// Returns `true` if `file` contains a non-zero byte, or if unreadable pages may hide one. Stops reading at the first
/// non-zero byte.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn may_have_data(
    file: Arc<dyn File>,
    unreadable: OnUnreadable,
) -> Result<bool, DiskError> {
    let mut window = ScanBuffer::open(file).await?.on_unreadable(unreadable).require_readable();
    let mut offset = 0;
    while offset < window.len() {
        let bytes = window.read_at_least(offset, 1).await?;
        if bytes.is_empty() {
            break;
        }
        let zeros = leading_zero_steps(&bytes);
        offset += zeros;
        if zeros < u64::try_from(bytes.len()).unwrap_or(u64::MAX) {
            match end_of_unreadable(&window, offset) {
                Some(end) if offset > 0 || !is_header_lost(&window) => offset = end,
                Some(_) | None => return Ok(true),
            }
        }
    }
    Ok(false)
}

/// Returns the number of leading zero bytes, rounded down to a multiple of `STEP` unless all bytes are zero.
pub(crate) fn leading_zero_steps(bytes: &[u8]) -> u64 {
    // Compare large blocks first: `==` on arrays compares words, and most input is all zeros.
    let (blocks, _) = bytes.as_chunks::<ZERO_BLOCK>();
    let skipped = blocks.iter().take_while(|block| **block == [0; ZERO_BLOCK]).count() * ZERO_BLOCK;
    let rest = bytes.get(skipped..).unwrap_or_default();
    let steps = rest.chunks(STEP).position(|step| step.iter().any(|byte| *byte != 0));
    let len = steps.map_or(bytes.len(), |steps| skipped + steps * STEP);
    u64::try_from(len).unwrap_or(u64::MAX)
}

fn end_of_unreadable(window: &ScanBuffer, offset: u64) -> Option<u64> {
    window.unreadable_pages()?.end_of_unreadable(offset)
}

/// Returns whether both the segment header and the start of the first frame are unreadable. They are written together,
/// so either one would show whether the segment was used.
fn is_header_lost(window: &ScanBuffer) -> bool {
    end_of_unreadable(window, 0).and_then(|first| end_of_unreadable(window, first)).is_some()
}

/// If `offset` has a valid frame header whose index and term are plausible for this log, records its index and commit
/// hint in `found`. Returns the frame if its body is valid too.
async fn valid_frame_at(
    window: &mut ScanBuffer,
    offset: u64,
    found: &mut TailScan,
) -> Result<Option<Frame>, DiskError> {
    let bytes = window.read_at_least(offset, FRAME_HEADER_LEN).await?;
    let Ok(header) = frame::decode_header(&bytes) else {
        return Ok(None);
    };
    let between = offset.saturating_sub(found.expected.end_offset) / MIN_FRAME_LEN;
    let highest = found.expected.next_index.saturating_add(between);
    let can_belong = header.index > found.expected.next_index
        && header.index <= highest
        && header.term >= found.expected.last_term
        && header.commit_hint < header.index;
    if !can_belong {
        return Ok(None);
    }
    found.commit_hint = found.commit_hint.max(header.commit_hint);
    found.last_index = found.last_index.max(header.index);
    if offset.saturating_add(header.frame_len()) > window.len() {
        return Ok(None);
    }
    let want = usize::try_from(header.frame_len()).unwrap_or(usize::MAX);
    let bytes = window.read_at_least(offset, want).await?;
    Ok(frame::decode_body(header, bytes, offset).ok())
}

/// Returns the kind of data at `offset`, and how many of its bytes the search can skip.
async fn classify_at(window: &mut ScanBuffer, offset: u64) -> Result<(TailKind, u64), DiskError> {
    if offset == 0 {
        let bytes = window.read_at_least(0, SEGMENT_FIELDS_LEN).await?;
        let fields = bytes.get(..SEGMENT_FIELDS_LEN).unwrap_or(&bytes);
        let is_zero = fields.iter().all(|byte| *byte == 0);
        return Ok((TailKind::SegmentHeader(ZeroSectors::from_bool(is_zero)), 0));
    }
    let bytes = window.read_at_least(offset, FRAME_HEADER_LEN).await?;
    let Ok(header) = frame::decode_header(&bytes) else {
        return Ok((TailKind::Header(header_zero_sectors(&bytes, offset)), FRAME_ALIGN));
    };
    let frame_len = header.frame_len();
    let want = usize::try_from(frame_len).unwrap_or(usize::MAX);
    let bytes = window.read_at_least(offset, want).await?;
    if frame::decode_body(header, bytes.clone(), offset).is_ok() {
        return Ok((TailKind::Link, frame_len));
    }
    let mut rest = bytes.get(FRAME_HEADER_LEN..).unwrap_or_default();
    rest = rest.get(..want.saturating_sub(FRAME_HEADER_LEN)).unwrap_or(rest);
    // Sectors beyond the end of the file also count as unwritten.
    let is_cut = offset.saturating_add(frame_len).next_multiple_of(SECTOR)
        > window.len().next_multiple_of(SECTOR);
    let is_zero = header.mask != mask::UNMASKABLE && (is_cut || mask::has_zero_slice(rest, offset));
    Ok((TailKind::Body(ZeroSectors::from_bool(is_zero)), frame_len))
}

/// Checks whether the header at `offset` is all zeros within one of its sectors. Bytes beyond the end of the file count
/// as zeros.
fn header_zero_sectors(bytes: &[u8], offset: u64) -> ZeroSectors {
    let header = bytes.get(..FRAME_HEADER_LEN).unwrap_or(bytes);
    let in_sector = usize::try_from(SECTOR - offset % SECTOR).unwrap_or(usize::MAX);
    let is_zero = |slice: &[u8]| slice.iter().all(|byte| *byte == 0);
    let (first, second) = header.split_at_checked(in_sector).unwrap_or((header, &[]));
    let has_second = in_sector < FRAME_HEADER_LEN;
    ZeroSectors::from_bool(is_zero(first) || (has_second && is_zero(second)))
}

#[cfg(test)]
mod tests;
