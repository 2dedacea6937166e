//! Scans a corrupt segment for intact frames, frames with a corrupt body, and unidentifiable bytes.

use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, File};

use crate::recovery::tail_scan::leading_zero_steps;
use crate::segment::bit_flip;
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET, LogEnd};
use crate::segment::frame::{self, FRAME_ALIGN, Frame, FrameHeader};
use crate::segment::mask;
use crate::segment::reader::read_segment_header;
use crate::segment::scan_buffer::ScanBuffer;
use crate::segment::tolerant_read::OnUnreadable;

const MIN_FRAME_LEN: u64 = frame::frame_len(0);

/// Scans a corrupt segment file for frames, trying every 8-byte boundary.
pub(super) struct FragmentScanner {
    window: ScanBuffer,
    offset: u64,
    log: LogState,
    /// The offset of the last frame and the value of `log` before it, which `reject_last` restores.
    before: (u64, LogState),
    /// Whether the scan has corrected a flipped bit in a frame header.
    pub(super) has_corrected: bool,
}

/// The known state of the log at a position of the scan.
#[derive(Debug, Clone, Copy)]
pub(super) struct LogState {
    /// The end of the last accepted frame.
    pub(super) end: LogEnd,
    /// The number of log bytes after `end` that may be missing from earlier segment files.
    pub(super) lost_bytes: u64,
    /// Whether to accept any valid header with a later index, without checking that it fits the log.
    pub(super) skips_checks: bool,
}

/// A piece of non-zero data found in a segment.
pub(super) enum Fragment {
    /// An intact frame.
    Frame {
        frame: Frame,
        /// Whether a flipped bit was corrected.
        is_corrected: bool,
    },
    /// A frame with a valid header and a corrupt body.
    Corrupt {
        header: FrameHeader,
        offset: u64,
        /// The stored body, which may be partly correct. It is empty if the file ends within the frame.
        body: Bytes,
        /// Whether part of the frame appears never to have been written.
        is_torn: bool,
    },
    /// A number of bytes that belong to no identifiable frame.
    Bytes(u64),
}

impl FragmentScanner {
    /// Starts scanning `file` at the offset `start`.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(super) async fn open(
        file: Arc<dyn File>,
        start: u64,
        log: LogState,
    ) -> Result<Self, DiskError> {
        let window = ScanBuffer::open(file).await?.on_unreadable(OnUnreadable::Corrupt);
        Ok(Self { window, offset: start, log, before: (start, log), has_corrected: false })
    }

    /// Returns the end offset of the last returned item.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    pub(super) fn log_state(&self) -> &LogState {
        &self.log
    }

    /// Rejects the last frame as not belonging to this log. The scan resumes 8 bytes after that frame's start.
    pub(super) fn reject_last(&mut self) {
        let (offset, log) = self.before;
        (self.offset, self.log) = (offset + FRAME_ALIGN, log);
    }

    /// Returns the next item, or `None` at the end of the file.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(super) async fn next(&mut self) -> Result<Option<Fragment>, DiskError> {
        loop {
            if self.offset >= self.window.len() {
                return Ok(None);
            }
            let bytes = self.window.peek(self.offset).await?;
            let zeros = leading_zero_steps(&bytes);
            if zeros > 0 {
                self.offset += zeros;
                continue;
            }
            let stored = frame::decode_header(&bytes).ok();
            let header = stored.or_else(|| self.corrected_header(&bytes));
            self.has_corrected |= header != stored;
            if let Some(header) = header.filter(|header| self.is_plausible(header))
                && let Some(found) = self.read_frame(header).await?
            {
                return Ok(Some(found));
            }
            self.offset = (self.offset + FRAME_ALIGN).min(self.window.len());
            return Ok(Some(Fragment::Bytes(FRAME_ALIGN)));
        }
    }

    /// Reads the frame that starts with `header`, which may have a corrupt body. Returns `None` if the body is invalid
    /// and no neighbouring frame links to the header, because it could then be user data that only looks like a header.
    async fn read_frame(&mut self, header: FrameHeader) -> Result<Option<Fragment>, DiskError> {
        let offset = self.offset;
        let end_offset = offset.saturating_add(header.frame_len()).min(self.window.len());
        let want = usize::try_from(header.frame_len()).unwrap_or(usize::MAX);
        let bytes = self.window.read_at_least(offset, want).await?;
        let found = if let Ok(frame) = frame::decode_body(header, bytes.clone(), offset) {
            Fragment::Frame { frame, is_corrected: false }
        } else if !self.log.skips_checks
            && !self.is_next(&header)
            && !self.has_successor(&header, end_offset).await?
        {
            return Ok(None);
        } else if let Some(frame) = bit_flip::correct_body(header, &bytes, offset) {
            Fragment::Frame { frame, is_corrected: true }
        } else {
            let stored = Some(&bytes).filter(|bytes| bytes.len() >= want);
            let body = stored.map(|bytes| frame::plain_body(&header, bytes).into_owned());
            let rest = stored.and_then(|bytes| bytes.get(frame::FRAME_HEADER_LEN..want));
            let is_torn = header.mask != mask::UNMASKABLE
                && rest.is_none_or(|rest| mask::has_zero_slice(rest, offset));
            Fragment::Corrupt { header, offset, body: body.unwrap_or_default().into(), is_torn }
        };
        self.before = (offset, self.log);
        self.offset = end_offset;
        let next_index = header.index.saturating_add(1);
        let (last_term, chain) = (header.term, header.header_crc);
        self.log.end = LogEnd { next_index, last_term, chain, end_offset };
        self.log.lost_bytes = 0;
        Ok(Some(found))
    }

    /// Returns whether `header` could belong to this log at the current offset. In particular, the log entries that its
    /// index skips must fit into the bytes lost since the last frame.
    fn is_plausible(&self, header: &FrameHeader) -> bool {
        let LogState { end, lost_bytes, skips_checks } = self.log;
        let lost_bytes = lost_bytes.saturating_add(self.offset.saturating_sub(end.end_offset));
        let missing = header.index.checked_sub(end.next_index);
        missing.is_some_and(|missing| skips_checks || missing <= lost_bytes / MIN_FRAME_LEN)
            && header.term >= end.last_term
            && header.commit_hint < header.index
    }

    fn is_next(&self, header: &FrameHeader) -> bool {
        let end = self.log.end;
        (header.index, header.prev_crc) == (end.next_index, end.chain)
    }

    /// Returns whether the frame at `end_offset` is chained to `header`.
    async fn has_successor(
        &mut self,
        header: &FrameHeader,
        end_offset: u64,
    ) -> Result<bool, DiskError> {
        let bytes = self.window.read_at_least(end_offset, frame::FRAME_HEADER_LEN).await?;
        let next = frame::decode_header(&bytes);
        Ok(next.is_ok_and(|next| next.prev_crc == header.header_crc))
    }

    /// Returns the header of the next expected frame, if flipping one bit of `bytes` yields it.
    fn corrected_header(&self, bytes: &[u8]) -> Option<FrameHeader> {
        let is_expected = self.log.end.end_offset == self.offset;
        let header = is_expected.then(|| bit_flip::correct_header(bytes)).flatten();
        header.filter(|header| self.is_next(header))
    }
}

/// Visits the frames of a segment that begin before `end` and are intact or can be corrected.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn visit_readable_frames(
    file: Arc<dyn File>,
    end: u64,
    mut visit: impl FnMut(&Frame),
) -> Result<(), DiskError> {
    let start =
        read_segment_header(file.as_ref()).await.ok().map(|it| ActiveSegment::new(it).end());
    let unknown = LogEnd { next_index: 0, last_term: 0, chain: 0, end_offset: FIRST_FRAME_OFFSET };
    let log =
        LogState { end: start.unwrap_or(unknown), lost_bytes: 0, skips_checks: start.is_none() };
    let mut remains = FragmentScanner::open(file, FIRST_FRAME_OFFSET, log).await?;
    while remains.offset() < end
        && let Some(found) = remains.next().await?
    {
        if let Fragment::Frame { frame, .. } = found {
            visit(&frame);
        }
    }
    Ok(())
}
