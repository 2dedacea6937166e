//! Scans a corrupt segment for intact frames, frames with a corrupt body, and unidentifiable bytes.

use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, File};

use crate::base::limits::MIN_READ_AHEAD_BYTES;
use crate::recovery::tail_scan::leading_zero_steps;
use crate::segment::around::Unreadable;
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET, LogEnd};
use crate::segment::flipped;
use crate::segment::frame::{self, FRAME_ALIGN, Frame, FrameHeader};
use crate::segment::mask;
use crate::segment::reader::read_segment_header;
use crate::segment::window::Window;

/// The shortest frame: a header and one pad.
const MIN_FRAME_LEN: u64 = frame::frame_len(0);

/// Walks over a segment file in steps of 8 bytes.
pub(super) struct Remains {
    window: Window,
    offset: u64,
    log: Known,
    /// The same before the last frame, and where that began.
    before: (u64, Known),
    /// Whether it has corrected a frame header.
    pub(super) has_corrected: bool,
}

/// What is known of the log up to some point.
#[derive(Debug, Clone, Copy)]
pub(super) struct Known {
    /// Where it stood then.
    pub(super) end: LogEnd,
    /// Bytes of it that may have been lost since, in other files.
    pub(super) lost_bytes: u64,
    /// Whatever looks like a later frame is taken for one.
    pub(super) is_credulous: bool,
}

/// Something that is not zero.
pub(super) enum Remain {
    /// A whole frame.
    Frame {
        frame: Frame,
        /// A flipped bit was put right.
        is_corrected: bool,
    },
    /// A frame whose body is damaged.
    Damaged {
        header: FrameHeader,
        offset: u64,
        /// What is stored of it, some of which may be right. Empty if the file ends before.
        body: Bytes,
        /// A part of it looks as if it was never written.
        is_torn: bool,
    },
    /// So many bytes that belong to neither.
    Bytes(u64),
}

impl Remains {
    /// Those of `file` from `start` on.
    ///
    /// # Errors
    /// The disk's.
    pub(super) async fn open(
        file: Arc<dyn File>,
        start: u64,
        log: Known,
    ) -> Result<Self, DiskError> {
        let window = Window::open(file).await?.with(Unreadable::IsDamage);
        Ok(Self { window, offset: start, log, before: (start, log), has_corrected: false })
    }

    /// Where the last one ended.
    pub(super) fn offset(&self) -> u64 {
        self.offset
    }

    /// What is known of the log behind the last frame.
    pub(super) fn log(&self) -> &Known {
        &self.log
    }

    /// The last frame is none of this log: what comes next is looked for from its second step on.
    pub(super) fn refuse(&mut self) {
        let (offset, log) = self.before;
        (self.offset, self.log) = (offset + FRAME_ALIGN, log);
    }

    /// The next one; `None` at the end.
    ///
    /// # Errors
    /// The disk's.
    pub(super) async fn next(&mut self) -> Result<Option<Remain>, DiskError> {
        loop {
            if self.offset >= self.window.len() {
                return Ok(None);
            }
            let bytes = self.window.at_least(self.offset, MIN_READ_AHEAD_BYTES).await?;
            let zeros = leading_zero_steps(&bytes);
            if zeros > 0 {
                self.offset += zeros;
                continue;
            }
            let stored = frame::decode_header(&bytes).ok();
            let header = stored.or_else(|| self.corrected(&bytes));
            self.has_corrected |= header != stored;
            if let Some(header) = header.filter(|header| self.can_be(header))
                && let Some(found) = self.take(header).await?
            {
                return Ok(Some(found));
            }
            self.offset = (self.offset + FRAME_ALIGN).min(self.window.len());
            return Ok(Some(Remain::Bytes(FRAME_ALIGN)));
        }
    }

    /// The frame with this header, or what is left of it. `None` if the header alone speaks for itself: where a frame was
    /// lost, what users store is searched too, and may look like one.
    async fn take(&mut self, header: FrameHeader) -> Result<Option<Remain>, DiskError> {
        let offset = self.offset;
        let end_offset = offset.saturating_add(header.frame_len()).min(self.window.len());
        let want = usize::try_from(header.frame_len()).unwrap_or(usize::MAX);
        let bytes = self.window.at_least(offset, want).await?;
        let found = if let Ok(frame) = frame::decode_body(header, bytes.clone(), offset) {
            Remain::Frame { frame, is_corrected: false }
        } else if !self.log.is_credulous
            && !self.is_next(&header)
            && !self.is_continued(&header, end_offset).await?
        {
            return Ok(None);
        } else if let Some(frame) = flipped::body(header, &bytes, offset) {
            Remain::Frame { frame, is_corrected: true }
        } else {
            let stored = Some(&bytes).filter(|bytes| bytes.len() >= want);
            let body = stored.map(|bytes| frame::plain_body(&header, bytes).into_owned());
            let rest = stored.and_then(|bytes| bytes.get(frame::FRAME_HEADER_LEN..want));
            let is_torn = header.mask != mask::NONE_HELPS
                && rest.is_none_or(|rest| mask::has_zero_slice(rest, offset));
            Remain::Damaged { header, offset, body: body.unwrap_or_default().into(), is_torn }
        };
        self.before = (offset, self.log);
        self.offset = end_offset;
        let next_index = header.index.saturating_add(1);
        let (last_term, chain) = (header.term, header.header_crc);
        self.log.end = LogEnd { next_index, last_term, chain, end_offset };
        self.log.lost_bytes = 0;
        Ok(Some(found))
    }

    /// Whether there was room for as many frames as would be missing before this one.
    fn can_be(&self, header: &FrameHeader) -> bool {
        let Known { end, lost_bytes, is_credulous } = self.log;
        let lost_bytes = lost_bytes.saturating_add(self.offset.saturating_sub(end.end_offset));
        let missing = header.index.checked_sub(end.next_index);
        missing.is_some_and(|missing| is_credulous || missing <= lost_bytes / MIN_FRAME_LEN)
            && header.term >= end.last_term
            && header.commit_hint < header.index
    }

    fn is_next(&self, header: &FrameHeader) -> bool {
        let end = self.log.end;
        (header.index, header.prev_crc) == (end.next_index, end.chain)
    }

    /// Whether the frame that begins at `end_offset` was written behind this one.
    async fn is_continued(
        &mut self,
        header: &FrameHeader,
        end_offset: u64,
    ) -> Result<bool, DiskError> {
        let bytes = self.window.at_least(end_offset, frame::FRAME_HEADER_LEN).await?;
        let next = frame::decode_header(&bytes);
        Ok(next.is_ok_and(|next| next.prev_crc == header.header_crc))
    }

    /// The header of the next frame but for one bit, if a frame belongs here.
    fn corrected(&self, bytes: &[u8]) -> Option<FrameHeader> {
        let is_expected = self.log.end.end_offset == self.offset;
        let header = is_expected.then(|| flipped::header(bytes)).flatten();
        header.filter(|header| self.is_next(header))
    }
}

/// Visits the frames of a segment that begin before `end` and are intact or can be corrected.
///
/// # Errors
/// The disk fails.
pub(crate) async fn visit_readable_frames(
    file: Arc<dyn File>,
    end: u64,
    mut visit: impl FnMut(&Frame),
) -> Result<(), DiskError> {
    let start =
        read_segment_header(file.as_ref()).await.ok().map(|it| ActiveSegment::new(it).end());
    let unknown = LogEnd { next_index: 0, last_term: 0, chain: 0, end_offset: FIRST_FRAME_OFFSET };
    let log = Known { end: start.unwrap_or(unknown), lost_bytes: 0, is_credulous: start.is_none() };
    let mut remains = Remains::open(file, FIRST_FRAME_OFFSET, log).await?;
    while remains.offset() < end
        && let Some(found) = remains.next().await?
    {
        if let Remain::Frame { frame, .. } = found {
            visit(&frame);
        }
    }
    Ok(())
}
