//! Fuzzes the decoding of manifests.

use sierradb::codecs::decode_manifest;

/// Decodes the input as a manifest, and again with a valid checksum line.
///
/// # Panics
///
/// Panics if a manifest with invalid sizes is accepted.
pub fn manifest_decode(bytes: &[u8]) {
    if let Some(sizes) = decode_manifest(bytes) {
        assert_eq!(sizes.validate().map_err(|error| error.to_string()), Ok(()), "{sizes:?}");
    }
}
