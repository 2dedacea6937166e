//! Reads verified frames, either sequentially or at a given offset.
//!
//! [`FrameReader`] serves recovery, index building and verification: it starts where an [`ActiveSegment`] ends,
//! checks that each frame continues the log, and stops at the first position where that fails, saying why. In an
//! unsealed segment that is the usual end: zeros. What a bad position means is not judged here.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, File};

use super::around::{Around, Unreadable};
use super::file::{
    ActiveSegment, LinkError, SEGMENT_HEADER_LEN, SegmentHeader, SegmentHeaderError,
};
use super::frame::{self, FRAME_HEADER_LEN, Frame, FrameError, FrameHeader};
use super::window::Window;

/// The shortest frame: a header and one pad.
const MIN_FRAME_LEN: u64 = frame::frame_len(0);

/// First read for a single frame; most frames end within it.
const SINGLE_READ_LEN: usize = 4096;

/// Walks over the frames of one segment file.
#[derive(Debug)]
pub(crate) struct FrameReader {
    window: Window,
    segment: ActiveSegment,
    bugs: frame::Bugs,
}

impl FrameReader {
    /// Starts at the end of `segment`: behind its header, or further on where a checkpoint or an index vouches for
    /// what lies before. The length of the file is taken now.
    ///
    /// # Errors
    /// The disk's.
    pub(crate) async fn open(
        file: Arc<dyn File>,
        segment: ActiveSegment,
    ) -> Result<Self, DiskError> {
        Ok(Self { window: Window::open(file).await?, segment, bugs: frame::Bugs::default() })
    }

    /// The same for one that does that with what the disk cannot read.
    #[must_use]
    pub(crate) fn where_unreadable(self, unreadable: Unreadable) -> Self {
        Self { window: self.window.with(unreadable), ..self }
    }

    /// The same with deliberate bugs.
    #[must_use]
    pub(crate) fn with(self, bugs: frame::Bugs) -> Self {
        Self { bugs, ..self }
    }

    /// The next frame; `None` if the file ends exactly where it would begin. After an error the position stays.
    ///
    /// # Errors
    /// [`ScanError::Bad`] if there is no valid frame that continues the log.
    pub(crate) async fn next(&mut self) -> Result<Option<Frame>, ScanError> {
        let Some(header) = self.load().await? else { return Ok(None) };
        let offset = self.segment.end().end_offset;
        let frame = self.bugs.decode_body(header, self.window.share(offset), offset);
        let frame = frame.map_err(|cause| self.bad_in(header.frame_len(), cause.into()))?;
        self.segment.follow(&frame.header, offset).map_err(|cause| self.bad(cause.into()))?;
        Ok(Some(frame))
    }

    /// Sees to it that the next frame, whose header is returned, lies in memory as a whole, and as many behind it as a
    /// read brings. `None` as [`Self::next`].
    ///
    /// # Errors
    /// As [`Self::next`].
    pub(crate) async fn load(&mut self) -> Result<Option<FrameHeader>, ScanError> {
        let offset = self.segment.end().end_offset;
        if offset == self.window.len() {
            return Ok(None);
        }
        self.window.load(offset, FRAME_HEADER_LEN).await?;
        let header = self.bugs.decode_header(self.window.loaded(offset));
        let header = header.map_err(|cause| self.bad(cause.into()))?;
        let frame_len = header.frame_len();
        let left = self.window.len().saturating_sub(offset);
        if frame_len > left {
            return Err(self.short(frame_len, usize::try_from(left).unwrap_or(usize::MAX)));
        }
        let want = usize::try_from(frame_len).unwrap_or(usize::MAX);
        self.window.load(offset, want).await?;
        // A redaction may have changed the frame between two reads.
        if self.window.is_joined(offset)
            && self.bugs.body(&header, self.window.loaded(offset)).is_err()
        {
            self.window.forget();
            self.window.load(offset, want).await?;
        }
        let available = self.window.loaded(offset).len();
        if available < want {
            return Err(self.short(frame_len, available)); // the file was cut meanwhile
        }
        Ok(Some(header))
    }

    /// The header of the next frame, for those who need no more: its body may be damaged. `None` as [`Self::next`].
    ///
    /// # Errors
    /// As [`Self::next`].
    pub(crate) async fn next_header(&mut self) -> Result<Option<FrameHeader>, ScanError> {
        let Some(header) = self.load().await? else { return Ok(None) };
        let offset = self.segment.end().end_offset;
        self.segment.follow(&header, offset).map_err(|cause| self.bad(cause.into()))?;
        Ok(Some(header))
    }

    /// The next frame, verified like any other, if it was loaded as a whole. Nothing is waited for, copied or counted.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub(crate) fn next_loaded(&mut self) -> Result<Option<LoadedFrame<'_>>, ScanError> {
        let offset = self.segment.end().end_offset;
        let bytes = self.window.loaded(offset);
        if bytes.len() < FRAME_HEADER_LEN {
            return Ok(None);
        }
        let header = self.bugs.decode_header(bytes).map_err(|cause| self.bad(cause.into()))?;
        if usize::try_from(header.frame_len()).map_or(true, |len| bytes.len() < len) {
            return Ok(None);
        }
        let body = self.bugs.body(&header, bytes);
        let body = body.map_err(|cause| self.bad_in(header.frame_len(), cause.into()))?;
        if let Err(cause) = self.segment.follow(&header, offset) {
            return Err(self.bad(cause.into()));
        }
        Ok(Some(LoadedFrame { header, offset, body }))
    }

    /// The bytes of the frames from `offset` to the last one returned, as far as they are still in memory.
    pub(crate) fn passed(&self, offset: u64) -> &[u8] {
        let len = self.segment.end().end_offset.saturating_sub(offset);
        let loaded = self.window.loaded(offset);
        usize::try_from(len).ok().and_then(|len| loaded.get(..len)).unwrap_or_default()
    }

    /// The last frame returned as it lies in the file.
    pub(crate) fn bytes_of(&self, frame: &Frame) -> Bytes {
        let mut bytes = self.window.share(frame.offset);
        bytes.truncate(usize::try_from(frame.header.frame_len()).unwrap_or(usize::MAX));
        bytes
    }

    /// The segment up to the last frame returned; after [`ScanError::Bad`] its end is the bad position.
    pub(crate) fn segment(&self) -> &ActiveSegment {
        &self.segment
    }

    fn short(&self, needed: u64, available: usize) -> ScanError {
        self.bad(FrameError::Short { needed, available }.into())
    }

    fn bad(&self, cause: BadCause) -> ScanError {
        self.bad_in(MIN_FRAME_LEN, cause)
    }

    /// The same with the length of what was looked at: if the disk could not read all of it, that is the cause.
    fn bad_in(&self, len: u64, cause: BadCause) -> ScanError {
        let end = self.segment.end();
        let (offset, index) = (end.end_offset, end.next_index);
        let unread = self.window.around().and_then(|it| it.error_in(offset, len)).cloned();
        ScanError::Bad(BadFrame { offset, index, cause: unread.map_or(cause, BadCause::Unread) })
    }
}

/// A verified frame that lies in the memory of its reader.
#[derive(Debug)]
pub(crate) struct LoadedFrame<'a> {
    /// Checked header.
    pub(crate) header: FrameHeader,
    /// File offset it was read from.
    pub(crate) offset: u64,
    /// Body without mask.
    pub(crate) body: Cow<'a, [u8]>,
}

/// Reads and verifies the frame at `offset`.
///
/// # Errors
/// [`ReadFrameError`]
pub(crate) async fn read_frame(file: &dyn File, offset: u64) -> Result<Frame, ReadFrameError> {
    let mut around = Around::default(); // the frame may be shorter than the read
    let bytes = around.bytes(file, offset, SINGLE_READ_LEN).await?;
    let cause = match frame::decode(bytes, offset) {
        Ok(frame) => return Ok(frame),
        Err(FrameError::Short { needed, available }) if available == SINGLE_READ_LEN => needed,
        Err(cause) => return Err(ReadFrameError::of(&around, offset, cause)),
    };
    // The header is good, so the length is what was written; the end of the file bounds the read anyway.
    let left = file.len().await?.saturating_sub(offset);
    let len = usize::try_from(cause.min(left)).unwrap_or(0);
    let bytes = around.bytes(file, offset, len).await?;
    frame::decode(bytes, offset).map_err(|cause| ReadFrameError::of(&around, offset, cause))
}

/// Reads and verifies the header of a segment file.
///
/// # Errors
/// [`ReadHeaderError`]
pub(crate) async fn read_segment_header(file: &dyn File) -> Result<SegmentHeader, ReadHeaderError> {
    let (mut bytes, read) = file.read_at(BytesMut::zeroed(SEGMENT_HEADER_LEN), 0).await;
    bytes.truncate(read?);
    Ok(SegmentHeader::decode(&bytes)?)
}

/// Why a walk over frames stopped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ScanError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// No valid frame that continues the log.
    #[error(transparent)]
    Bad(#[from] BadFrame),
}

/// The first position of a segment at which the log does not go on.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no valid frame for log entry {index} at offset {offset}")]
pub(crate) struct BadFrame {
    /// File offset.
    pub(crate) offset: u64,
    /// Log index of the frame that was expected.
    pub(crate) index: u64,
    /// What was found.
    #[source]
    pub(crate) cause: BadCause,
}

impl BadFrame {
    /// For people: what the disk said, if that is the cause.
    pub(crate) fn told(&self) -> String {
        match &self.cause {
            BadCause::Unread(error) => format!("{self}: {error}"),
            BadCause::Frame(_) | BadCause::Link(_) => self.to_string(),
        }
    }
}

/// What stands in the place of a frame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadCause {
    /// Bytes that are no frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A frame of another log.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The disk cannot read what is there.
    #[error(transparent)]
    Unread(DiskError),
}

/// Why a single frame could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadFrameError {
    /// The disk failed, or cannot read what is there.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// No valid frame there.
    #[error("no valid frame at offset {offset}")]
    Frame {
        offset: u64,
        #[source]
        cause: FrameError,
    },
}

impl ReadFrameError {
    fn of(around: &Around, offset: u64, cause: FrameError) -> Self {
        match around.error_in(offset, u64::MAX) {
            Some(error) => Self::Disk(error.clone()),
            None => Self::Frame { offset, cause },
        }
    }
}

/// Why a segment header could not be read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadHeaderError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// No valid header.
    #[error(transparent)]
    Header(#[from] SegmentHeaderError),
}

#[cfg(test)]
mod tests;
