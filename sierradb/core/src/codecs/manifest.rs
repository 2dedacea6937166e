//! A manifest for the fuzzer.

use crate::base::options::DatabaseOptions;
use crate::directory::manifest::Manifest;

/// Decodes the bytes as a manifest, first unchanged and then with a valid checksum line added. Returns the sizes from
/// the second attempt, or `None` if it is rejected.
///
/// # Panics
/// Panics if an accepted manifest changes in a round trip.
pub fn decode_manifest(bytes: &[u8]) -> Option<DatabaseOptions> {
    drop(Manifest::decode(bytes));
    let line = format!("crc32c = {:08x}\n", crc32c::crc32c(bytes));
    let manifest = Manifest::decode(&[bytes, line.as_bytes()].concat()).ok()?;
    assert_eq!(Manifest::decode(&manifest.encode()).as_ref(), Ok(&manifest));
    Some(manifest.sizes())
}
