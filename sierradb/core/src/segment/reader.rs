//! Reads verified frames, either sequentially or at a given offset.
//!
//! Recovery, index building and verification use [`FrameReader`]. It starts at the end of an [`ActiveSegment`], checks
//! that each frame continues the log, and returns an error at the first position without such a frame. An unsealed
//! segment normally ends with this error, because zeros follow its last frame. The caller decides whether the error
//! means corruption.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, File};

use super::file::{
    ActiveSegment, LinkError, SEGMENT_HEADER_LEN, SegmentHeader, SegmentHeaderError,
};
use super::frame::{self, FRAME_HEADER_LEN, Frame, FrameError, FrameHeader};
use super::scan_buffer::ScanBuffer;
use super::tolerant_read::{OnUnreadable, TolerantReader};

const MIN_FRAME_LEN: u64 = frame::frame_len(0);

/// The size of the first read for a single frame. Most frames fit into it.
const SINGLE_READ_LEN: usize = 4096;

#[derive(Debug)]
pub(crate) struct FrameReader {
    window: ScanBuffer,
    segment: ActiveSegment,
    /// Whether a redaction may overwrite frames during the scan.
    may_change: bool,
}

impl FrameReader {
    /// Creates a reader that starts at `segment.end()`. That is the first frame for a new `ActiveSegment`, or a later
    /// frame when resuming from a checkpoint or an index. The file length is read only once, in this call.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(crate) async fn open(
        file: Arc<dyn File>,
        segment: ActiveSegment,
    ) -> Result<Self, DiskError> {
        let window = ScanBuffer::open(file).await?;
        Ok(Self { window, segment, may_change: true })
    }

    /// Declares that nothing changes the file during the scan, so that an invalid frame is not read a second time.
    #[must_use]
    pub(crate) fn exclusive(self) -> Self {
        Self { may_change: false, ..self }
    }

    #[must_use]
    pub(crate) fn on_unreadable(self, unreadable: OnUnreadable) -> Self {
        Self { window: self.window.on_unreadable(unreadable), ..self }
    }

    /// Returns the next frame, or `None` if the reader is exactly at the end of the file. An error does not advance the
    /// reader.
    ///
    /// # Errors
    /// [`ScanError::Bad`] if there is no valid frame that continues the log.
    pub(crate) async fn next(&mut self) -> Result<Option<Frame>, ScanError> {
        let Some(header) = self.load().await? else { return Ok(None) };
        let offset = self.segment.end().end_offset;
        let frame = frame::decode_body(header, self.window.buffered_bytes(offset), offset);
        let frame =
            frame.map_err(|cause| self.bad_range_error(header.frame_len(), cause.into()))?;
        self.segment
            .try_advance(&frame.header, offset)
            .map_err(|cause| self.bad_frame_error(cause.into()))?;
        Ok(Some(frame))
    }

    /// Loads the whole next frame into the buffer, with read-ahead, and returns its header. Returns `None` at the end
    /// of the file.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub(crate) async fn load(&mut self) -> Result<Option<FrameHeader>, ScanError> {
        let offset = self.segment.end().end_offset;
        if offset == self.window.len() {
            return Ok(None);
        }
        self.window.load(offset, FRAME_HEADER_LEN).await?;
        let header = frame::decode_header(self.window.buffered(offset));
        let header = header.map_err(|cause| self.bad_frame_error(cause.into()))?;
        let frame_len = header.frame_len();
        let left = self.window.len().saturating_sub(offset);
        if frame_len > left {
            return Err(self.short_error(frame_len, usize::try_from(left).unwrap_or(usize::MAX)));
        }
        let want = usize::try_from(frame_len).unwrap_or(usize::MAX);
        self.window.load(offset, want).await?;
        // If the frame was assembled from two reads and fails its checksum, read it again in one piece. A redaction may
        // have changed it between the reads.
        if self.may_change
            && self.window.spans_reads(offset)
            && frame::checked_body(&header, self.window.buffered(offset)).is_err()
        {
            self.window.clear();
            self.window.load(offset, want).await?;
        }
        let available = self.window.buffered(offset).len();
        if available < want {
            return Err(self.short_error(frame_len, available)); // the file was cut meanwhile
        }
        Ok(Some(header))
    }

    /// Advances past the next frame and returns its header, even if its body is corrupt. Returns `None` at the end of
    /// the file.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub(crate) async fn next_header(&mut self) -> Result<Option<FrameHeader>, ScanError> {
        let Some(header) = self.load().await? else { return Ok(None) };
        let offset = self.segment.end().end_offset;
        self.segment
            .try_advance(&header, offset)
            .map_err(|cause| self.bad_frame_error(cause.into()))?;
        Ok(Some(header))
    }

    /// Verifies and returns the next frame if it is fully buffered, without I/O, copying or reference counting.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub(crate) fn next_loaded(&mut self) -> Result<Option<LoadedFrame<'_>>, ScanError> {
        let offset = self.segment.end().end_offset;
        let bytes = self.window.buffered(offset);
        if bytes.len() < FRAME_HEADER_LEN {
            return Ok(None);
        }
        let header =
            frame::decode_header(bytes).map_err(|cause| self.bad_frame_error(cause.into()))?;
        if usize::try_from(header.frame_len()).map_or(true, |len| bytes.len() < len) {
            return Ok(None);
        }
        let body = frame::checked_body(&header, bytes);
        let body = body.map_err(|cause| self.bad_range_error(header.frame_len(), cause.into()))?;
        if let Err(cause) = self.segment.try_advance(&header, offset) {
            return Err(self.bad_frame_error(cause.into()));
        }
        Ok(Some(LoadedFrame { header, offset, body }))
    }

    /// Returns the stored bytes from `offset` to the end of the last returned frame, or an empty slice if they are no
    /// longer buffered.
    pub(crate) fn consumed_since(&self, offset: u64) -> &[u8] {
        let len = self.segment.end().end_offset.saturating_sub(offset);
        let loaded = self.window.buffered(offset);
        usize::try_from(len).ok().and_then(|len| loaded.get(..len)).unwrap_or_default()
    }

    /// Returns the stored bytes of `frame`, which must be the last frame returned.
    pub(crate) fn stored_bytes(&self, frame: &Frame) -> Bytes {
        let mut bytes = self.window.buffered_bytes(frame.offset);
        bytes.truncate(usize::try_from(frame.header.frame_len()).unwrap_or(usize::MAX));
        bytes
    }

    /// Returns the segment's state after the last returned frame. After [`ScanError::Bad`], its end is the position of
    /// the invalid frame.
    pub(crate) fn segment(&self) -> &ActiveSegment {
        &self.segment
    }

    fn short_error(&self, needed: u64, available: usize) -> ScanError {
        self.bad_frame_error(FrameError::Short { needed, available }.into())
    }

    fn bad_frame_error(&self, cause: BadFrameCause) -> ScanError {
        self.bad_range_error(MIN_FRAME_LEN, cause)
    }

    /// Builds the error for `len` invalid bytes at the current position. A disk error within them takes precedence over
    /// `cause`.
    fn bad_range_error(&self, len: u64, cause: BadFrameCause) -> ScanError {
        let end = self.segment.end();
        let (offset, index) = (end.end_offset, end.next_index);
        let unread =
            self.window.unreadable_pages().and_then(|it| it.error_in(offset, len)).cloned();
        let cause = unread.map_or(cause, BadFrameCause::Unread);
        ScanError::Bad(BadFrame { offset, index, cause })
    }
}

/// A verified frame that borrows from its reader's buffer.
#[derive(Debug)]
pub(crate) struct LoadedFrame<'a> {
    pub(crate) header: FrameHeader,
    /// The offset of the frame in its segment file.
    pub(crate) offset: u64,
    /// The unmasked body.
    pub(crate) body: Cow<'a, [u8]>,
}

/// Reads and verifies the frame at `offset`.
///
/// # Errors
/// [`ReadFrameError`]
pub(crate) async fn read_frame(file: &dyn File, offset: u64) -> Result<Frame, ReadFrameError> {
    let mut around = TolerantReader::default(); // the frame may be shorter than the read
    let bytes = around.read_bytes(file, offset, SINGLE_READ_LEN).await?;
    let cause = match frame::decode(bytes, offset) {
        Ok(frame) => return Ok(frame),
        Err(FrameError::Short { needed, available }) if available == SINGLE_READ_LEN => needed,
        Err(cause) => return Err(ReadFrameError::new(&around, offset, cause)),
    };
    // The header's checksum matched, so its frame length can be trusted. The read is also capped at the end of the
    // file.
    let left = file.len().await?.saturating_sub(offset);
    let len = usize::try_from(cause.min(left)).unwrap_or(0);
    let bytes = around.read_bytes(file, offset, len).await?;
    frame::decode(bytes, offset).map_err(|cause| ReadFrameError::new(&around, offset, cause))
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

/// Like [`read_segment_header`], but also rejects the header of a segment other than `number`.
///
/// # Errors
/// [`ReadHeaderError`]
pub(crate) async fn read_header_of(
    file: &dyn File,
    number: u64,
) -> Result<SegmentHeader, ReadHeaderError> {
    match read_segment_header(file).await? {
        header if header.number == number => Ok(header),
        header => Err(SegmentHeaderError::Misplaced { found: header.number }.into()),
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ScanError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The scan reached bytes that are not a valid next frame of this log.
    #[error(transparent)]
    Bad(#[from] BadFrame),
}

/// The first position in a segment without a valid next frame.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no valid frame for log entry {index} at offset {offset}")]
pub(crate) struct BadFrame {
    /// File offset.
    pub(crate) offset: u64,
    /// Log index of the frame that was expected.
    pub(crate) index: u64,
    #[source]
    pub(crate) cause: BadFrameCause,
}

impl BadFrame {
    /// Returns a message for operators, which includes the disk error if that is the cause.
    pub(crate) fn message(&self) -> String {
        match &self.cause {
            BadFrameCause::Unread(error) => format!("{self}: {error}"),
            BadFrameCause::Frame(_) | BadFrameCause::Link(_) => self.to_string(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadFrameCause {
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The frame is valid, but does not continue this log.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The disk cannot read the bytes.
    #[error(transparent)]
    Unread(DiskError),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadFrameError {
    /// The disk failed, or the frame is on an unreadable page.
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("no valid frame at offset {offset}")]
    Frame {
        offset: u64,
        #[source]
        cause: FrameError,
    },
}

impl ReadFrameError {
    fn new(around: &TolerantReader, offset: u64, cause: FrameError) -> Self {
        match around.error_in(offset, u64::MAX) {
            Some(error) => Self::Disk(error.clone()),
            None => Self::Frame { offset, cause },
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadHeaderError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Header(#[from] SegmentHeaderError),
}

/// An error from reading a sealed file, which may have to be opened first.
pub(crate) trait ReadFailure: std::error::Error {
    /// Returns the cause if the process was out of file descriptors, which is no sign of corruption.
    fn fd_limit_error(&self) -> Option<&DiskError>;
}

impl ReadFailure for DiskError {
    fn fd_limit_error(&self) -> Option<&DiskError> {
        self.lacks_handles().then_some(self)
    }
}

impl ReadFailure for ReadFrameError {
    fn fd_limit_error(&self) -> Option<&DiskError> {
        if let Self::Disk(error) = self { error.fd_limit_error() } else { None }
    }
}

impl ReadFailure for ReadHeaderError {
    fn fd_limit_error(&self) -> Option<&DiskError> {
        if let Self::Disk(error) = self { error.fd_limit_error() } else { None }
    }
}

#[cfg(test)]
mod tests;
