//! Fuzzes the decodings with which the console shows a payload.

/// Takes the bytes as a payload.
///
/// # Panics
///
/// If the guessed decoding fails, the bytes become markup, or indenting changes the content of JSON.
pub fn payload_show(bytes: &[u8]) {
    sierradb_console::check_payload(bytes);
}
