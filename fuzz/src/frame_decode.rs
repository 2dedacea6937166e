//! Fuzzes the decoding of segments, frames, entries and events.

/// Passes the input to every log codec, and again as the body of a frame with valid checksums. Random bytes never pass
/// a checksum, so invalid lengths would otherwise go untested.
///
/// # Panics
///
/// Panics if a codec panics, or if input without the frame magic is accepted as a frame.
pub fn frame_decode(bytes: &[u8]) {
    let (_, frames) = sierradb::fuzzing::decode_anything(bytes);
    assert!(frames == 0 || bytes.starts_with(b"SFR1"), "{frames} events out of nothing");
}
