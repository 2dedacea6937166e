//! Fuzzes the format of compacted segments.

/// Reads the bytes as a head, a block table and a block, each with a valid checksum.
///
/// # Panics
///
/// If an accepted part is out of bounds or changes in a round trip.
pub fn compacted_decode(bytes: &[u8]) {
    sierradb::codecs::check_compacted(bytes);
}
