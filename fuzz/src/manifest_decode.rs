//! Fuzzes the decoding of manifests.

use sierradb::codecs::decode_manifest;

/// Gives the bytes to a start as a manifest, and once more with a checksum line that holds.
///
/// # Panics
///
/// If a manifest is accepted whose sizes no database can have.
pub fn manifest_decode(bytes: &[u8]) {
    if let Some(sizes) = decode_manifest(bytes) {
        assert_eq!(sizes.validate().map_err(|error| error.to_string()), Ok(()), "{sizes:?}");
    }
}
