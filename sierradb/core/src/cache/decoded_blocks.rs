//! Reads single frames of a compacted segment, and keeps their decoded blocks in the block cache.
//!
//! Decoding is most of the cost of such a read, so only the blocks with the wanted frames are decoded. A failure gives
//! `None`, and is reported when the caller falls back to reading the segment through its view.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use bytes::Bytes;

use super::block_cache::{BlockCache, BlockKey, FileId};
use crate::base::knobs::MAX_CACHED_RANGE;
use crate::segment::compacted::CompactedFile;
use crate::segment::compacted::format::{Block, range_len};
use crate::segment::frame::unverified_frame_len;
use crate::segment::view::SegmentView;

/// Set in `BlockKey::block` if the entry holds a decoded block. The other bits are its offset in the segment.
const DECODED_KEY: u64 = 1 << 62;

pub(super) struct DecodedRead<'a> {
    cache: &'a BlockCache,
    id: FileId,
    epoch: u64,
    file: Arc<CompactedFile>,
    /// The range from the start of the first frame to the first byte of the last frame.
    wanted: Range<u64>,
    frames: Vec<u8>,
}

impl<'a> DecodedRead<'a> {
    /// Prepares to read the frames that begin in `starts`. Returns `None` if the segment is not compacted.
    pub(super) fn new(
        cache: &'a BlockCache,
        id: FileId,
        view: &SegmentView,
        starts: &RangeInclusive<u64>,
    ) -> Option<Self> {
        // The epoch comes first, so that no block is cached from a file that an erasure has replaced.
        let (epoch, file) = (cache.epoch(), view.compacted()?);
        let wanted = *starts.start()..starts.end().saturating_add(1);
        Some(Self { cache, id, epoch, file, wanted, frames: Vec::new() })
    }

    /// Reads the frames without waiting for the disk.
    pub(super) fn try_run(mut self) -> Option<Bytes> {
        for block in self.file.try_blocks(&self.wanted)? {
            match self.cache.get(self.key(&block)?) {
                Some(decoded) => self.push(&block, &decoded)?,
                None => self.decode(&block, &self.file.try_read_stored(&block.stored)?)?,
            }
        }
        Some(self.frames.into())
    }

    pub(super) async fn run(mut self) -> Option<Bytes> {
        for block in self.file.blocks(&self.wanted).await.ok()? {
            match self.cache.get(self.key(&block)?) {
                Some(decoded) => self.push(&block, &decoded)?,
                None => self.decode(&block, &self.file.read_stored(&block).await.ok()?)?,
            }
        }
        Some(self.frames.into())
    }

    /// Returns the cache key of a block, or `None` if it is too large to be read this way.
    fn key(&self, block: &Block) -> Option<BlockKey> {
        (range_len(&block.original) <= MAX_CACHED_RANGE.get())
            .then_some(BlockKey { file: self.id, block: DECODED_KEY | block.original.start })
    }

    fn decode(&mut self, block: &Block, stored: &[u8]) -> Option<()> {
        let decoded = block.decode(stored)?;
        self.cache.offer(self.key(block)?, &decoded, self.epoch);
        self.push(block, &decoded)
    }

    /// Copies the wanted frames of a block, so that a reader does not keep the whole block alive.
    fn push(&mut self, block: &Block, decoded: &[u8]) -> Option<()> {
        // Just after a compaction, the cache may still have a block of the old file with other boundaries.
        (decoded.len() == range_len(&block.original)).then_some(())?;
        let index = |offset: u64| usize::try_from(offset.saturating_sub(block.original.start)).ok();
        let (first, last) = (index(self.wanted.start)?, index(self.wanted.end - 1)?);
        let last_len = decoded.get(last..).and_then(unverified_frame_len);
        let end = last_len.map_or(decoded.len(), |len| last + len);
        self.frames.extend_from_slice(decoded.get(first..end)?);
        Some(())
    }
}
