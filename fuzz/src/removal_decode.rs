//! Fuzzes removal notes, the files `redaction` and `removals`, and the `.seq` files of a backup.

/// Decodes the input, with a valid checksum, as a removal note and as a `redaction`, `removals` and `.seq` file.
///
/// # Panics
///
/// Panics if a decoded value changes in a round trip, or causes a panic when it is used.
pub fn removal_decode(bytes: &[u8]) {
    sierradb::codecs::check_removal_formats(bytes);
}
