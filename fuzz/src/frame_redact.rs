//! Fuzzes the redaction of events.

/// Interprets the input as a transaction and two subsets of its events, and redacts the subsets in both orders.
///
/// # Panics
///
/// Panics if a checksum becomes invalid, the two orders give different results, redacted content remains, or an
/// unredacted event changes.
pub fn frame_redact(bytes: &[u8]) {
    sierradb::fuzzing::check_redaction(bytes);
}
