//! Fuzzes the decoders for removal notes (internal log records), the files `redaction` and `removals`, and the `.seq`
//! and `pruning` files of a backup.

/// Adds a valid checksum to the input, and decodes it as a removal log record and as a `redaction`, `removals`,
/// `.seq` and `pruning` file.
///
/// # Panics
///
/// Panics if a decoded value changes in a round trip, or causes a panic when it is used.
pub fn removal_decode(bytes: &[u8]) {
    sierradb::fuzzing::check_removal_formats(bytes);
}
