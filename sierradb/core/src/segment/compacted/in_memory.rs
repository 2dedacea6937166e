//! Converts between frames and a compacted file in memory, for backups in object storage.
//!
//! The frames can be any part of a segment. The file places them directly after the segment header.

use zstd::bulk::Compressor;

use super::CompactError;
use super::format::{Block, CompactedHeader, HEADER_LEN, ZSTD_LEVEL, encode_block, range_len};
use crate::base::limits::MAX_COMPACTED_BLOCK_BYTES;
use crate::segment::file::{FIRST_FRAME_OFFSET, SEGMENT_HEADER_LEN, SegmentHeader};
use crate::segment::frame::unverified_frame_len;
use crate::segment::tolerant_read::UNREADABLE;

/// Compresses one or more verified, consecutive frames, and checks that each block decodes to them.
///
/// # Errors
/// Fails if that check fails, or if zstd cannot allocate memory.
pub(crate) fn pack(segment: SegmentHeader, mut frames: &[u8]) -> Result<Vec<u8>, CompactError> {
    let (mut file, mut blocks) = (vec![0; SEGMENT_HEADER_LEN], Vec::<Block>::new());
    let mut zstd = Compressor::new(ZSTD_LEVEL)?;
    while let Some(mut len) = unverified_frame_len(frames) {
        // A backup is read sequentially, so it uses the largest blocks.
        while let Some(next) = frames.get(len..).and_then(unverified_frame_len)
            && (len + next) as u64 <= MAX_COMPACTED_BLOCK_BYTES
        {
            len += next;
        }
        let original = frames.split_off(..len).ok_or(CompactError::Unverified)?;
        let offset = blocks.last().map_or(FIRST_FRAME_OFFSET, |it| it.original.end);
        let stored = encode_block(&mut zstd, &mut original.to_vec(), offset)?;
        let block = Block::new_after(blocks.last(), len as u64, stored.len() as u64);
        if block.decode(&stored).as_deref() != Some(original) {
            return Err(CompactError::Unverified);
        }
        file.extend_from_slice(&stored);
        blocks.push(block);
    }
    let block_count = u32::try_from(blocks.len()).ok().filter(|_| frames.is_empty());
    let block_count = block_count.ok_or(CompactError::Unverified)?;
    let head =
        CompactedHeader { block_count, table_offset: file.len() as u64, filler_bytes: 0, segment };
    file.resize(range_len(&(0..head.file_len())), 0);
    for (place, bytes) in head.encode_copies(&blocks) {
        file.splice(to_usize_range(&place), bytes);
    }
    Ok(file)
}

/// Returns the segment header of a packed file, if it is readable, and exactly `len` bytes of frames. Corrupt parts
/// become invalid frames.
pub(crate) fn unpack(file: &[u8], len: usize) -> (Option<SegmentHeader>, Vec<u8>) {
    let head = CompactedHeader::decode(file)
        .or_else(|| CompactedHeader::decode(file.last_chunk::<HEADER_LEN>()?));
    let table = |head: CompactedHeader| {
        head.table_ranges().iter().find_map(|it| head.decode_table(file.get(to_usize_range(it))?))
    };
    let mut frames = Vec::with_capacity(len);
    for block in head.and_then(table).unwrap_or_default() {
        let end = frames.len() + range_len(&block.original);
        if end > len {
            break;
        }
        let stored = file.get(to_usize_range(&block.stored));
        frames.append(&mut stored.and_then(|it| block.decode(it)).unwrap_or_default());
        frames.resize(end, UNREADABLE);
    }
    frames.resize(len, UNREADABLE);
    (head.map(|it| it.segment), frames)
}

fn to_usize_range(range: &std::ops::Range<u64>) -> std::ops::Range<usize> {
    range_len(&(0..range.start))..range_len(&(0..range.end))
}
