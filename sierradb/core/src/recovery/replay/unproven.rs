//! Rewrites the part of the log that recovery accepted without proof that it was synced.
//!
//! After a failed sync a kernel takes pages for clean that never reached the disk. The next process reads them like all
//! others, and another sync finds nothing to do; a loss of power takes them away. No read is sure to tell, since dropping
//! what lies in memory is advice to a kernel and no more. So whatever is accepted without proof is written again, which
//! makes its pages dirty, and synced, before anything rests on it. These are the bytes that were verified: read once more,
//! they could be others.
//!
//! The state file, a sync marker or a checkpoint proves a sync. So does the header of the next segment, which is written
//! only after this segment is synced. On a single node, the commit hint of a frame also proves earlier frames.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{DiskError, File, mutant, site};

use super::{Mode, Replay};
use crate::base::error::OpenError;
use crate::base::limits::UNPROVEN_IN_MEMORY_BYTES;
use crate::recovery::found_segments::FoundSegment;
use crate::segment::file::{ActiveSegment, FIRST_FRAME_OFFSET};

/// The end of a segment's frames, as far as nothing proves that it was synced.
pub(super) struct Unproven {
    file: Arc<dyn File>,
    /// Where it begins.
    start: u64,
    /// From there on without a gap, each piece with the index that proves it.
    pieces: VecDeque<(u64, Bytes)>,
    len: u64,
    /// Some of it did not fit into memory and is written, but not synced.
    is_begun: bool,
}

impl Unproven {
    /// Of a segment that is read on from `position`. Its header goes out with its first frame.
    pub(super) fn new(file: Arc<dyn File>, position: &ActiveSegment) -> Self {
        let start = position.end().end_offset;
        let mut found = Self { file, start, pieces: VecDeque::new(), len: 0, is_begun: false };
        if start == FIRST_FRAME_OFFSET {
            found.start = 0;
            found.add(position.header().first_index, position.header().encode());
        }
        found
    }

    /// The next frame was read; all up to `durable_index` is known to have been synced.
    ///
    /// # Errors
    /// The disk's.
    pub(super) async fn pass(
        &mut self,
        (index, frame): (u64, Bytes),
        durable_index: u64,
    ) -> Result<(), DiskError> {
        self.add(index, frame);
        self.prove(durable_index);
        if self.len > UNPROVEN_IN_MEMORY_BYTES { self.write().await } else { Ok(()) }
    }

    fn add(&mut self, index: u64, piece: Bytes) {
        self.len += len_of(&piece);
        self.pieces.push_back((index, piece));
    }

    fn prove(&mut self, durable_index: u64) {
        while let Some((_, piece)) = self.pieces.pop_front_if(|(index, _)| *index <= durable_index)
        {
            self.start += len_of(&piece);
            self.len -= len_of(&piece);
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
    /// Makes durable what the start has accepted of the log.
    ///
    /// # Errors
    /// The disk's.
    pub(in crate::recovery) async fn store_unproven(&mut self) -> Result<(), OpenError> {
        let Some(mut unproven) = self.unproven.take() else { return Ok(()) };
        unproven.prove(self.durable_index);
        if (unproven.len == 0 && !unproven.is_begun) || mutant!(self.io, unsynced_trusted) {
            return Ok(());
        }
        let (bucket, offset, len) = (self.bucket_id, unproven.start, unproven.len);
        tracing::info!(bucket, offset, len, "rewriting the end of the log to make it durable");
        self.io.mark(site!("recovery.unproven_written"));
        unproven.write().await?;
        unproven.file.sync_data().await?;
        Ok(())
    }

    /// Ends files behind the end of the log, of which all is zero. What a cut left there that failed to reach the disk would
    /// come back with a loss of power.
    pub(super) async fn empty(&self, later: &[FoundSegment]) -> Result<(), OpenError> {
        for candidate in later.iter().filter(|it| it.len > 0 && self.mode == Mode::Repair) {
            candidate.file.set_len(0).await?;
            candidate.file.sync_data().await?;
        }
        Ok(())
    }
}

fn len_of(bytes: &Bytes) -> u64 {
    u64::try_from(bytes.len()).unwrap_or(u64::MAX)
}
