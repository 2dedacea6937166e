//! Converts between frames and a compacted file in memory, for backups in object storage.
//!
//! The frames can be any part of a segment. The file places them directly after the segment header.

use zstd::bulk::Compressor;

use super::CompactError;
use super::format::{Block, HEAD_LEN, Head, ZSTD_LEVEL, encode_block, len_of};
use crate::base::limits::MAX_COMPACTED_BLOCK_BYTES;
use crate::segment::around::UNREADABLE;
use crate::segment::file::{FIRST_FRAME_OFFSET, SEGMENT_HEADER_LEN, SegmentHeader};
use crate::segment::frame::unverified_frame_len;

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
        let block = Block::after(blocks.last(), len as u64, stored.len() as u64);
        if block.decode(&stored).as_deref() != Some(original) {
            return Err(CompactError::Unverified);
        }
        file.extend_from_slice(&stored);
        blocks.push(block);
    }
    let block_count = u32::try_from(blocks.len())
        .ok()
        .filter(|_| frames.is_empty())
        .ok_or(CompactError::Unverified)?;
    let head = Head { block_count, table_offset: file.len() as u64, filler_bytes: 0, segment };
    file.resize(len_of(&(0..head.file_len())), 0);
    for (place, bytes) in head.copies(&blocks) {
        file.splice(indexes(&place), bytes);
    }
    Ok(file)
}

/// Returns the segment header of a packed file, if it is readable, and exactly `len` bytes of frames. Corrupt parts
/// become invalid frames.
pub(crate) fn unpack(file: &[u8], len: usize) -> (Option<SegmentHeader>, Vec<u8>) {
    let head = Head::decode(file).or_else(|| Head::decode(file.last_chunk::<HEAD_LEN>()?));
    let table =
        |head: Head| head.tables().iter().find_map(|it| head.decode_table(file.get(indexes(it))?));
    let mut frames = Vec::with_capacity(len);
    for block in head.and_then(table).unwrap_or_default() {
        let end = frames.len() + len_of(&block.original);
        if end > len {
            break;
        }
        frames.append(
            &mut file
                .get(indexes(&block.stored))
                .and_then(|it| block.decode(it))
                .unwrap_or_default(),
        );
        frames.resize(end, UNREADABLE);
    }
    frames.resize(len, UNREADABLE);
    (head.map(|it| it.segment), frames)
}

fn indexes(range: &std::ops::Range<u64>) -> std::ops::Range<usize> {
    len_of(&(0..range.start))..len_of(&(0..range.end))
}
