//! Fuzzes the format of compacted segments.

/// Decodes the input as the header, the block table and a block of a compacted segment, each with a valid checksum.
///
/// # Panics
///
/// Panics if a decoded value is out of bounds or changes in a round trip.
pub fn compacted_decode(bytes: &[u8]) {
    sierradb::fuzzing::check_compacted(bytes);
}
