//! Fuzzes removal notes, the files `redaction` and `removals`, and the `.seq` files of a backup.

/// Reads the bytes in each of these formats, with a valid checksum.
///
/// # Panics
///
/// If an accepted value changes in a round trip, or cannot be used.
pub fn removal_decode(bytes: &[u8]) {
    sierradb::codecs::check_removal_formats(bytes);
}
