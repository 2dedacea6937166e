//! Fuzzes the redaction of events.

/// Reads the bytes as a transaction and two sets of its events, and redacts the sets in both orders.
///
/// # Panics
///
/// If a checksum breaks, the order matters, content stays, or another event changes.
pub fn frame_redact(bytes: &[u8]) {
    sierradb::codecs::check_redaction(bytes);
}
