//! Fuzzes the decoders that the web console uses to display event payloads.

/// Renders the input as an event payload in the web console.
///
/// # Panics
///
/// Panics if decoding in the detected format fails, the payload is not HTML-escaped, or pretty-printing changes the
/// JSON content.
pub fn payload_show(bytes: &[u8]) {
    sierradb_console::check_payload(bytes);
}
