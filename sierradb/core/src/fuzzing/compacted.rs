//! The fuzzing entry point for compacted segments: their header (`CompactedHeader`), block table and blocks.

use super::FrameRow;
use super::removal::{strip_envelope, with_envelope};
use crate::segment::compacted::format::{
    Block, CompactedHeader, MAGIC, TABLE_MAGIC, checksum, encode_block, encode_table,
};
use crate::segment::compacted::{pack, unpack};
use crate::segment::file::{FIRST_FRAME_OFFSET, SegmentHeader};

/// Adds a valid checksum to `bytes` and decodes them in four ways: as a compacted segment's header, as its block table,
/// as a compressed block, and as a block's uncompressed frames. Returns whether each decoder accepted them.
///
/// # Panics
/// Panics if a decoded value is out of bounds or changes in a round trip, or if a block is also accepted at a wrong
/// offset.
pub fn check_compacted(bytes: &[u8]) -> [bool; 4] {
    let compressed = zstd::bulk::compress(bytes, 1).expect("there is enough memory");
    check_packed(bytes);
    let parts = [
        check_header(bytes),
        check_table(bytes),
        check_block(bytes, sample_frames().len()),
        check_block(&compressed, bytes.len()),
    ];
    parts.map(|part| part.is_some())
}

/// Unpacks `bytes` as an object of a backup, and also a valid object in which they replace the first head or a later
/// part.
fn check_packed(bytes: &[u8]) {
    let frames = sample_frames();
    let valid = pack(sample_header(0).segment, &frames).expect("the frames are valid");
    assert_eq!(unpack(&valid, frames.len()).1, frames);
    let at = crc32c::crc32c(bytes) as usize % valid.len();
    for (at, new) in [(0, bytes), (0, &with_envelope(MAGIC, bytes)), (at, bytes)] {
        let mut file = valid.clone();
        file.splice(at..valid.len().min(at + new.len()), new.iter().copied());
        assert_eq!(unpack(&file, frames.len()).1.len(), frames.len());
    }
    assert_eq!(unpack(bytes, 100).1.len(), 100);
}

fn check_header(content: &[u8]) -> Option<()> {
    let head = CompactedHeader::decode(&with_envelope(MAGIC, content))?;
    assert_eq!(CompactedHeader::decode(&head.encode()), Some(head));
    let [first, second] = head.table_ranges();
    assert!(first.end <= second.start);
    Some(())
}

fn check_table(content: &[u8]) -> Option<()> {
    let words = content.as_chunks().0.iter();
    let stored_lens = words.skip(1).step_by(2).map(|it| u64::from(u32::from_le_bytes(*it)));
    let (head, table) = (sample_header(stored_lens.sum()), with_envelope(TABLE_MAGIC, content));
    let blocks = head.decode_table(&table)?;
    assert_eq!(encode_table(&blocks), table);
    assert!(blocks.iter().all(|it| !it.original.is_empty() && it.original.end <= head.segment.segment_size_bytes));
    Some(())
}

fn check_block(data: &[u8], original_len: usize) -> Option<()> {
    let stored = [&checksum(FIRST_FRAME_OFFSET, data).to_le_bytes(), data].concat();
    let block = Block::new_after(None, original_len.max(1) as u64, stored.len() as u64);
    let frames = block.decode(&stored)?;
    assert_eq!(frames.len(), original_len);
    assert_eq!(block.decode(&compress_frames(frames.clone())), Some(frames));
    let moved = Block::new_after(Some(&block), original_len as u64, stored.len() as u64);
    assert_eq!(moved.decode(&stored), None);
    Some(())
}

/// Returns the header of a compacted file whose blocks occupy `stored_len` bytes.
fn sample_header(stored_len: u64) -> CompactedHeader {
    CompactedHeader {
        block_count: 2,
        table_offset: FIRST_FRAME_OFFSET + stored_len,
        filler_bytes: 80,
        segment: SegmentHeader::first(1, 1 << 20, 32),
    }
}

fn compress_frames(mut frames: Vec<u8>) -> Vec<u8> {
    let block = zstd::bulk::Compressor::new(1)
        .and_then(|mut zstd| encode_block(&mut zstd, &mut frames, FIRST_FRAME_OFFSET));
    block.expect("there is enough memory")
}

fn sample_frames() -> Vec<u8> {
    let mut row = FrameRow::new(1 << 20);
    row.push(&[b'X'; 80]);
    row.push(b"kept");
    row.into_bytes().into()
}

/// Returns named, valid sample inputs for [`check_compacted`].
pub fn sample_compacted() -> Vec<(&'static str, Vec<u8>)> {
    let first = Block::new_after(None, 4000, 300);
    let blocks = [first.clone(), Block::new_after(Some(&first), 800, 200)];
    vec![
        ("head", strip_envelope(&sample_header(500).encode())),
        ("table", strip_envelope(&encode_table(&blocks))),
        ("block", compress_frames(sample_frames()).split_off(size_of::<u32>())),
        ("frames", sample_frames()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_compacted_segment_fuzz_sample_is_accepted_by_its_decoder() {
        for (part, (name, bytes)) in sample_compacted().iter().enumerate() {
            assert!(check_compacted(bytes)[part], "{name}");
        }
    }
}
