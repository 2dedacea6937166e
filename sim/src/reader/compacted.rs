//! Decompresses a compacted segment into the layout of an uncompacted segment.

use bytes::Bytes;

use super::{
    BucketFiles, FRAME_HEADER_LEN, HEADER_LEN, crc, le32, read_file, read_le, segment_name,
    to_usize, verified_content,
};

/// The first bytes of a compacted segment.
pub const MAGIC: &[u8; 8] = b"SIERRCMP";

/// The length of a compacted segment's header, including its checksum.
const HEAD_LEN: usize = 100;

/// Returns the decompressed bytes of a segment, or `None` if it is not compacted.
pub fn read(image: &impl BucketFiles, segment: u64) -> Option<Bytes> {
    let (name, mut magic) = (segment_name(segment), [0; 8]);
    image.read(&name, 0, &mut magic).filter(|_| magic == *MAGIC)?;
    decompress(&read_file(image, &name)?).map(Bytes::from)
}

/// Decompresses a compacted segment file. Returns `None` unless the first header and at least one copy of the block
/// table are valid. A corrupt block is replaced with zeros.
#[must_use]
pub fn decompress(file: &[u8]) -> Option<Vec<u8>> {
    verified_content(MAGIC, file.get(..HEAD_LEN)?).filter(|_| le32(file, 8) == 1)?;
    let first = to_usize(read_le::<8>(file, 16));
    let len = to_usize(12 + 8 * read_le::<4>(file, 12));
    let page = to_usize(HEADER_LEN);
    let mut starts = [first, (first + len).next_multiple_of(page)].into_iter();
    let table =
        starts.find_map(|start| verified_content(b"SIERRBLK", file.get(start..start + len)?))?;
    let (mut plain, mut blocks) = (file.get(32..96)?.to_vec(), file.get(page..)?);
    plain.resize(page, 0);
    for row in table.chunks(8) {
        let (len, stored) =
            (to_usize(read_le::<4>(row, 0)), blocks.split_off(..to_usize(read_le::<4>(row, 4)))?);
        let block = decompress_block(stored, plain.len() as u64, len);
        plain.extend(block.unwrap_or_else(|| vec![0; len]));
    }
    Some(plain)
}

/// Decompresses the block whose frames start at `offset`, and recomputes each frame's header checksum and link to the
/// previous frame.
fn decompress_block(stored: &[u8], offset: u64, len: usize) -> Option<Vec<u8>> {
    let data = stored.get(4..)?;
    (crc32c::crc32c_append(crc32c::crc32c(&offset.to_le_bytes()), data) == le32(stored, 0))
        .then_some(())?;
    let mut frames = zstd::bulk::decompress(data, len).ok().filter(|it| it.len() == len)?;
    let (mut at, mut chain) = (0, le32(&frames, 16));
    while let Some(header) = frames.get_mut(at..at + FRAME_HEADER_LEN) {
        header.get_mut(16..20)?.copy_from_slice(&chain.to_le_bytes());
        chain = crc(header, 8, FRAME_HEADER_LEN);
        header.get_mut(4..8)?.copy_from_slice(&chain.to_le_bytes());
        at += FRAME_HEADER_LEN + to_usize(read_le::<4>(header, 12) + 1).next_multiple_of(8);
    }
    Some(frames)
}
