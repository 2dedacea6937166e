//! Copies the intact segments after the last corruption into the new log, in steps of at most one segment.
//!
//! Copying changes only a frame's position in the log and in the checksum chain. That needs no knowledge of the
//! corruption, so an interrupted copy can resume from a [`RemainingFrames`], and each old segment can be deleted once
//! its frames are in the new log.

use std::path::Path;

use bytes::Bytes;
use sierradb_io::{DiskError, Io, OpenOptions};

use super::error::RepairError;
use super::fragments::{Fragment, FragmentScanner, LogState};
use super::new_log::NewLog;
use super::tail::segments_from;
use crate::base::{envelope, text_file};
use crate::directory::offline::open_segment;
use crate::segment::file::{FIRST_FRAME_OFFSET, LogEnd, SegmentFile};
use crate::segment::frame::{self, FramePosition, LogEntry};

/// The name of the file that stores, as frames, the entries to append after the last copied frame.
pub(super) const ENDING_NAME: &str = "ending.new";
const ENDING_MAGIC: [u8; 8] = *b"SIERREND";

/// The frames of the old log that are not copied yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RemainingFrames {
    /// The number of the first intact segment after the corruption.
    pub(super) first_segment: u64,
    /// The segment, the offset and the log index of the next frame.
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) index: u64,
    /// The log index after the last frame.
    pub(super) end_index: u64,
    /// The log index of the current membership entry. The new log must not end before it.
    pub(super) members_index: u64,
    /// The length in bytes of the last new segment, at which copying resumes.
    pub(super) new_len: u64,
}

impl RemainingFrames {
    /// Copies frames until an old or a new segment ends, and appends `ending` after the last frame. Returns the frames
    /// still to copy. It syncs the new segments, but not the directory.
    ///
    /// # Errors
    /// Fails if a frame is no longer readable, or on a disk error.
    pub(super) async fn copy_step(
        mut self,
        io: &Io,
        dir: &Path,
        log: &mut NewLog<'_>,
        ending: &[LogEntry],
    ) -> Result<Option<Self>, RepairError> {
        let (path, current) = (dir.join(SegmentFile::Log.name(self.segment)), log.segment_number());
        let file = open_segment(io, &path, OpenOptions::READ).await?;
        let end =
            LogEnd { next_index: self.index, last_term: 0, chain: 0, end_offset: self.offset };
        let known = LogState { end, lost_bytes: 0, skips_checks: false };
        let mut remains = FragmentScanner::open(file, self.offset, known).await?;
        while self.index < self.end_index && log.segment_number() == current {
            match remains.next().await? {
                Some(Fragment::Frame { frame, .. }) if frame.header.index == self.index => {
                    log.copy_frame(&frame).await?;
                    (self.offset, self.index) = (frame.end_offset(), self.index + 1);
                }
                Some(_) => return Err(RepairError::Unreadable { path }),
                None => {
                    let next = segments_from(io, dir, self.segment + 1).await?.first().copied();
                    self.segment = next.ok_or(RepairError::Unreadable { path })?;
                    self.offset = FIRST_FRAME_OFFSET;
                    break;
                }
            }
        }
        if self.index == self.end_index {
            log.finish(ending, self.members_index).await?;
            return Ok(None);
        }
        Ok(Some(Self { new_len: log.sync().await?, ..self }))
    }

    /// Deletes the intact segments before segment `end`. The new log must have all their frames.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(super) async fn delete_before(
        self,
        io: &Io,
        dir: &Path,
        end: u64,
    ) -> Result<(), RepairError> {
        for number in segments_from(io, dir, self.first_segment).await? {
            if number < end {
                io.remove_if_present(&dir.join(SegmentFile::Log.name(number))).await?;
            }
        }
        Ok(io.disk().sync_dir(dir).await?)
    }
}

/// Durably saves the entries to append after the last copied frame, so that an interrupted repair can still append
/// them.
///
/// # Errors
/// Fails on a disk error.
pub(super) async fn store_final_entries(
    io: &Io,
    dir: &Path,
    ending: &[LogEntry],
) -> Result<(), DiskError> {
    let place = FramePosition { index: 2, term: 1, prev_crc: 0, offset: FIRST_FRAME_OFFSET };
    let bytes = envelope::encode(ENDING_MAGIC, |out| {
        ending.iter().for_each(|entry| _ = frame::append(entry, place, out));
    });
    io.replace_file(dir, ENDING_NAME, bytes).await
}

/// Reads the entries that [`store_final_entries`] has saved.
///
/// # Errors
/// Fails if their file is missing or corrupt, or on a disk error.
pub(super) async fn load_final_entries(io: &Io, dir: &Path) -> Result<Vec<LogEntry>, RepairError> {
    let file = text_file::read(io, dir, ENDING_NAME, usize::MAX).await?.unwrap_or_default();
    let frames = envelope::decode(ENDING_MAGIC, &file).map(Bytes::copy_from_slice);
    let frames = frames.ok_or_else(|| RepairError::Unreadable { path: dir.join(ENDING_NAME) })?;
    Ok(frame::decode_all(&frames).map(|it| it.entry()).collect())
}
