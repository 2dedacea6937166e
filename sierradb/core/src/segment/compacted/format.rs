//! The format of a compacted segment. Integers are little endian.
//!
//! | Part | Content |
//! |---|---|
//! | head, at 0 | `SIERRCMP`, version u32 (1), block count u32, offset of the table u64, bytes of filler u64, the first 64 bytes of the segment header, CRC-32C of all that |
//! | blocks, from 4096 | each: CRC-32C of its original offset (u64) and its data, then the data |
//! | table | `SIERRBLK`, the original and the stored length (u32 each) of every block, CRC-32C of all that |
//! | copies | of the table and then of the head, at the next multiple of 4096 |
//!
//! The data of a block is whole frames, compressed with zstd. Their header checksums are replaced by zeros, and so are the
//! links of all frames but the first. Both would not compress, and a reader computes them again.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};

use bytes::{Buf, BufMut, Bytes};
use zstd::bulk::{Compressor, Decompressor};

use crate::base::envelope;
use crate::base::limits::{MAX_COMPACTED_BLOCK_BYTES, MAX_SEGMENT_SIZE_BYTES};
use crate::segment::file::{
    FIRST_FRAME_OFFSET, SEGMENT_FIELDS_LEN, SEGMENT_HEADER_LEN, SegmentHeader,
};
use crate::segment::frame::{FRAME_HEADER_LEN, unverified_frame_len};
use crate::segment::tolerant_read::PAGE_BYTES;

pub(crate) const MAGIC: [u8; 8] = *b"SIERRCMP";

pub(crate) const TABLE_MAGIC: [u8; 8] = *b"SIERRBLK";

const VERSION: u32 = 1;

pub(crate) const HEADER_LEN: usize = 36 + SEGMENT_FIELDS_LEN;

/// The fastest zstd level, for estimates and for the large blocks of a backup in object storage.
pub(crate) const ZSTD_LEVEL: i32 = 1;

/// Shorter matches mostly hit random ids, where they cost more than they save.
pub(super) fn compressor() -> std::io::Result<Compressor<'static>> {
    let mut zstd = Compressor::new(3)?;
    zstd.set_parameter(zstd::zstd_safe::CParameter::MinMatch(6))?;
    Ok(zstd)
}

/// Idle decompressors, at most one per thread. On virtual machines, creating one takes longer than decoding a block.
static DECOMPRESSORS: Mutex<Vec<Decompressor<'static>>> = Mutex::new(Vec::new());

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CompactedHeader {
    pub(crate) block_count: u32,
    pub(crate) table_offset: u64,
    /// The number of filler bytes (overwritten event content) in the segment when it was compacted.
    pub(crate) filler_bytes: u64,
    pub(crate) segment: SegmentHeader,
}

/// The position of a block in the original segment and in the compacted file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Block {
    pub(crate) original: Range<u64>,
    pub(crate) stored: Range<u64>,
}

pub(crate) fn range_len(range: &Range<u64>) -> usize {
    usize::try_from(range.end - range.start).unwrap_or(usize::MAX)
}

impl CompactedHeader {
    pub(crate) fn encode(&self) -> Bytes {
        envelope::encode(MAGIC, |out| {
            out.put_u32_le(VERSION);
            out.put_u32_le(self.block_count);
            out.put_u64_le(self.table_offset);
            out.put_u64_le(self.filler_bytes);
            out.put(self.segment.encode().take(SEGMENT_FIELDS_LEN));
        })
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = envelope::decode(MAGIC, bytes.get(..HEADER_LEN)?)?;
        let (version, block_count) = (fields.get_u32_le(), fields.get_u32_le());
        let (table_offset, filler_bytes) = (fields.get_u64_le(), fields.get_u64_le());
        let mut header = fields.to_vec();
        header.resize(SEGMENT_HEADER_LEN, 0);
        let segment = SegmentHeader::decode(&header).ok()?;
        let size = segment.segment_size_bytes;
        let is_valid = version == VERSION
            && size <= MAX_SEGMENT_SIZE_BYTES
            && table_offset <= 2 * size
            && u64::from(block_count) <= size / FRAME_HEADER_LEN as u64;
        is_valid.then_some(Self { block_count, table_offset, filler_bytes, segment })
    }

    pub(super) fn file_len(&self) -> u64 {
        let [_, last] = self.table_ranges();
        last.end + HEADER_LEN as u64
    }

    /// Returns the file range and the encoded bytes of both copies of the block table and both copies of this header.
    pub(super) fn encode_copies(&self, blocks: &[Block]) -> [(Range<u64>, Bytes); 4] {
        let ([first, second], table, head) =
            (self.table_ranges(), encode_table(blocks), self.encode());
        let last = second.end..self.file_len();
        let front = 0..HEADER_LEN as u64;
        [(first, table.clone()), (second, table), (last, head.clone()), (front, head)]
    }

    pub(crate) fn table_ranges(&self) -> [Range<u64>; 2] {
        let len = 12 + 8 * u64::from(self.block_count);
        [self.table_offset, (self.table_offset + len).next_multiple_of(PAGE_BYTES)]
            .map(|start| start..start + len)
    }

    pub(crate) fn decode_table(&self, bytes: &[u8]) -> Option<Vec<Block>> {
        let mut fields = envelope::decode(TABLE_MAGIC, bytes)?;
        let (mut blocks, size) =
            (Vec::with_capacity(fields.len() / 8), self.segment.segment_size_bytes);
        while !fields.is_empty() {
            let (original, stored) = (fields.try_get_u32_le().ok()?, fields.try_get_u32_le().ok()?);
            // Reject implausible block lengths. The largest frame is only slightly more than a quarter of a segment.
            if !(1..=size / 2 + MAX_COMPACTED_BLOCK_BYTES).contains(&original.into()) {
                return None;
            }
            blocks.push(Block::new_after(blocks.last(), original.into(), stored.into()));
        }
        let last = blocks.last()?;
        (last.stored.end == self.table_offset && last.original.end <= size).then_some(blocks)
    }
}

pub(crate) fn encode_table(blocks: &[Block]) -> Bytes {
    envelope::encode(TABLE_MAGIC, |out| {
        for range in blocks.iter().flat_map(|block| [&block.original, &block.stored]) {
            out.put_u32_le(u32::try_from(range_len(range)).expect("a block is smaller than 4 GiB"));
        }
    })
}

impl Block {
    /// Returns a block with the given original and stored lengths, positioned directly after `previous`.
    pub(crate) fn new_after(previous: Option<&Self>, original_len: u64, stored_len: u64) -> Self {
        let (original, stored) = previous.map_or((FIRST_FRAME_OFFSET, FIRST_FRAME_OFFSET), |it| {
            (it.original.end, it.stored.end)
        });
        Self { original: original..original + original_len, stored: stored..stored + stored_len }
    }

    /// Returns the frames of the block, or `None` if `stored` is corrupt.
    pub(crate) fn decode(&self, stored: &[u8]) -> Option<Vec<u8>> {
        let (crc, data) = stored.split_first_chunk()?;
        if u32::from_le_bytes(*crc) != checksum(self.original.start, data) {
            return None;
        }
        let idle = || DECOMPRESSORS.lock().unwrap_or_else(PoisonError::into_inner);
        let mut zstd = idle().pop().unwrap_or_default();
        let frames = zstd.decompress(data, range_len(&self.original));
        idle().push(zstd);
        let mut frames = frames.ok()?;
        let mut chain = None;
        for_each_header(&mut frames, |[_, header_crc, checked @ ..]| {
            let [_, _, link, ..] = checked;
            *link = chain.unwrap_or(*link);
            *header_crc = crc32c::crc32c(checked.as_flattened()).to_le_bytes();
            chain = Some(*header_crc);
        })?;
        (frames.len() == range_len(&self.original)).then_some(frames)
    }
}

/// Compresses the verified `frames`, which start at segment offset `offset`, into a checksummed block. Uses `frames` as
/// scratch space.
///
/// # Errors
/// Fails if zstd cannot allocate memory.
pub(crate) fn encode_block(
    zstd: &mut Compressor<'_>,
    frames: &mut [u8],
    offset: u64,
) -> std::io::Result<Vec<u8>> {
    let mut is_first = true;
    let stripped = for_each_header(frames, |[_, header_crc, _, _, link, ..]| {
        *header_crc = [0; 4];
        if !std::mem::take(&mut is_first) {
            *link = [0; 4];
        }
    });
    assert!(stripped.is_some(), "a block consists of whole frames");
    let data = zstd.compress(frames)?;
    Ok([&checksum(offset, &data).to_le_bytes(), data.as_slice()].concat())
}

pub(crate) fn checksum(offset: u64, data: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&offset.to_le_bytes()), data)
}

/// Passes each frame header to `change`, in words of four bytes. Returns `None` if the last frame is incomplete.
fn for_each_header(
    mut frames: &mut [u8],
    mut change: impl FnMut(&mut [[u8; 4]; FRAME_HEADER_LEN / 4]),
) -> Option<()> {
    while !frames.is_empty() {
        let frame = frames.split_off_mut(..unverified_frame_len(frames)?)?;
        change(frame.as_chunks_mut().0.first_chunk_mut()?);
    }
    Some(())
}
