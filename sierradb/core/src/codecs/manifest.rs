//! A manifest for the fuzzer.

use crate::base::options::DatabaseOptions;
use crate::directory::manifest::Manifest;

/// Takes the bytes as a manifest, and then as one without its checksum line; returns the sizes that a database with
/// this one has. `None` if it is refused.
///
/// # Panics
/// If the manifest is not read back as it is written.
pub fn decode_manifest(bytes: &[u8]) -> Option<DatabaseOptions> {
    drop(Manifest::decode(bytes));
    let line = format!("crc32c = {:08x}\n", crc32c::crc32c(bytes));
    let manifest = Manifest::decode(&[bytes, line.as_bytes()].concat()).ok()?;
    assert_eq!(Manifest::decode(&manifest.encode()).as_ref(), Ok(&manifest));
    Some(manifest.sizes())
}
