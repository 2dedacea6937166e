//! The envelope of small binary files: eight bytes that name the format, the content, and a CRC-32C of both.

use bytes::Bytes;

/// Builds the bytes of a file: `magic`, the content that `put` appends, and a CRC-32C of both.
pub(crate) fn encode(magic: [u8; 8], put: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = magic.to_vec();
    put(&mut out);
    out.extend(crc32c::crc32c(&out).to_le_bytes());
    out.into()
}

/// Returns the content of a file, unless it is corrupt or has another format.
pub(crate) fn decode(magic: [u8; 8], file: &[u8]) -> Option<&[u8]> {
    let (checked, crc) = file.split_last_chunk()?;
    checked.strip_prefix(&magic).filter(|_| crc32c::crc32c(checked) == u32::from_le_bytes(*crc))
}
