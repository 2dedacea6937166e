//! The fuzzing entry point for the manifest file.

use crate::base::options::DatabaseOptions;
use crate::directory::manifest::Manifest;

/// Decodes `bytes` as a manifest, first unchanged and then with a valid checksum line added. If the second attempt
/// succeeds, returns options with the manifest's partition count, bucket count and size limits.
///
/// # Panics
/// Panics if an accepted manifest changes in a round trip.
pub fn decode_manifest(bytes: &[u8]) -> Option<DatabaseOptions> {
    drop(Manifest::decode(bytes));
    let line = format!("crc32c = {:08x}\n", crc32c::crc32c(bytes));
    let manifest = Manifest::decode(&[bytes, line.as_bytes()].concat()).ok()?;
    assert_eq!(Manifest::decode(&manifest.encode()).as_ref(), Ok(&manifest));
    Some(manifest.to_options())
}
