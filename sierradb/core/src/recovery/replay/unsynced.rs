//! Rewrites the part of the log that recovery accepted without proof that it was synced.
//!
//! After a failed sync, the kernel marks pages as clean although they never reached the disk. The next process reads
//! them normally and another sync skips them, but they are lost in a power failure. A read cannot reliably detect this,
//! because dropping cached pages is only a hint to the kernel. So recovery rewrites such frames, which dirties their
//! pages, and syncs them before anything depends on them. It writes the bytes that it verified, since a second read
//! could return different ones.
//!
//! The state file, a sync marker or a checkpoint proves a sync. So does the header of the next segment, which is
//! written only after this segment is synced. On a single node, the commit hint of a frame also proves earlier frames.
//!
//! Recovery distrusts readable data in three more ways:
//! - It removes torn bytes by truncation, because the file system journals the length, while zeros could be lost.
//!   Without a sync marker, as after a rollback, it also truncates after the last frame.
//! - It starts over if a position that it read as invalid is valid in a second read. The zeros of a rollback may have
//!   been only in the page cache.
//! - A replica rewrites both slots of the state file, because a vote might exist only in the page cache.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, DiskErrorKind, DiskOp, File, site};

use super::{Replay, ReplayMode};
use crate::base::error::OpenError;
use crate::base::knobs::UNPROVEN_IN_MEMORY_BYTES;
use crate::recovery::found_segments::FoundSegment;
use crate::recovery::tail_scan::{TailKind, TailScan};
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET, SegmentFile};
use crate::segment::reader::{read_frame, read_header_of};
use crate::segment::tolerant_read::OnUnreadable;

/// The trailing frames of a segment that are not known to have been synced.
pub(super) struct UnsyncedFrames {
    file: Arc<dyn File>,
    /// The file offset at which the bytes in `pieces` begin.
    start: u64,
    /// The log index and bytes of each buffered frame or segment header, contiguous from `start`.
    pieces: VecDeque<(u64, Bytes)>,
    len: u64,
    /// Whether some frames were already rewritten to stay within the memory limit. They still need a sync.
    is_begun: bool,
}

impl UnsyncedFrames {
    /// Starts tracking possibly unsynced frames at `position`. If that is the start of a segment, also tracks the
    /// segment header, because it is written together with the first frame.
    pub(super) fn new(file: Arc<dyn File>, position: &ActiveSegment) -> Self {
        let start = position.end().end_offset;
        let mut found = Self { file, start, pieces: VecDeque::new(), len: 0, is_begun: false };
        if start == FIRST_FRAME_OFFSET {
            found.start = 0;
            found.push_bytes(position.header().first_index, position.header().encode());
        }
        found
    }

    /// Adds the next frame, and drops the frames up to `durable_index`, which are known to be synced.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(super) async fn push_frame(
        &mut self,
        index: u64,
        frame: Bytes,
        durable_index: u64,
    ) -> Result<(), DiskError> {
        self.push_bytes(index, frame);
        self.drop_synced(durable_index);
        if self.len > UNPROVEN_IN_MEMORY_BYTES.get() { self.write().await } else { Ok(()) }
    }

    fn push_bytes(&mut self, index: u64, piece: Bytes) {
        self.len += byte_len(&piece);
        self.pieces.push_back((index, piece));
    }

    fn drop_synced(&mut self, durable_index: u64) {
        while let Some((_, piece)) = self.pieces.pop_front_if(|(index, _)| *index <= durable_index)
        {
            self.start += byte_len(&piece);
            self.len -= byte_len(&piece);
        }
    }

    async fn write(&mut self) -> Result<(), DiskError> {
        let pieces = self.pieces.drain(..).map(|(_, piece)| piece).collect();
        self.file.write_all_at(pieces, self.start).await?;
        self.start += std::mem::take(&mut self.len);
        self.is_begun = true;
        Ok(())
    }
}

impl Replay<'_> {
    /// Rewrites and syncs the frames that recovery accepted without proof of a sync.
    ///
    /// # Errors
    /// Fails on a disk error.
    pub(in crate::recovery) async fn rewrite_unsynced(&mut self) -> Result<(), OpenError> {
        let Some(mut unproven) = self.unsynced.take() else { return Ok(()) };
        unproven.drop_synced(self.durable_index);
        if unproven.len == 0 && !unproven.is_begun {
            return Ok(());
        }
        let (bucket, offset, len) = (self.bucket_id, unproven.start, unproven.len);
        tracing::info!(bucket, offset, len, "rewriting the end of the log to make it durable");
        self.io.mark(site!("recovery.unproven_written"));
        unproven.write().await?;
        unproven.file.sync_data().await?;
        Ok(())
    }

    /// Checks that the position where the replay stopped has not become valid since. After a failed sync of a
    /// truncation, a first read may return zeros from the page cache, and a second one the old log from the device.
    ///
    /// # Errors
    /// Fails with a read error if it has, so that recovery starts over. The last attempt does not check.
    pub(super) async fn check_still_invalid(
        &self,
        candidate: &FoundSegment,
        found: &TailScan,
    ) -> Result<(), DiskError> {
        if self.unreadable == OnUnreadable::Corrupt {
            return Ok(());
        }
        let (file, offset) = (candidate.scanned.as_ref(), found.expected.end_offset);
        let is_valid = match (&candidate.header, found.nature) {
            (Err(_), TailKind::SegmentHeader(_)) => {
                read_header_of(file, candidate.number).await.is_ok()
            }
            (Ok(header), TailKind::Link) => read_frame(file, offset).await.is_ok_and(|frame| {
                let mut position = ActiveSegment::resume(*header, found.expected);
                position.try_advance(&frame.header, offset).is_ok()
            }),
            _ => false,
        };
        if !is_valid {
            return Ok(());
        }
        let path = self.dir.join(SegmentFile::Log.name(candidate.number));
        let (op, kind) = (DiskOp::Read, DiskErrorKind::Io);
        Err(DiskError { op, path, offset: Some(offset), kind, errno: None })
    }

    /// Truncates the all-zero files after the end of the log. If an earlier truncation never reached the disk, their
    /// old contents could otherwise reappear after a power failure.
    pub(super) async fn truncate_zero_files(
        &self,
        later: &[FoundSegment],
    ) -> Result<(), OpenError> {
        for candidate in later.iter().filter(|_| self.mode == ReplayMode::Repair) {
            candidate.file.set_len(0).await?;
            candidate.file.sync_data().await?;
        }
        Ok(())
    }
}

fn byte_len(bytes: &Bytes) -> u64 {
    u64::try_from(bytes.len()).unwrap_or(u64::MAX)
}
