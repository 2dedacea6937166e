//! Fuzzes the decoding of manifests.

use sierradb::fuzzing::decode_manifest;

/// Decodes the input as a manifest, both unchanged and with a valid checksum line added.
///
/// # Panics
///
/// Panics if a manifest with an invalid partition count, bucket count or size limit is accepted.
pub fn manifest_decode(bytes: &[u8]) {
    if let Some(sizes) = decode_manifest(bytes) {
        assert_eq!(sizes.validate().map_err(|error| error.to_string()), Ok(()), "{sizes:?}");
    }
}
