//! Fuzzes the catalog of a backup.

use std::path::Path;

use sierradb::codecs::check_catalog;
use sierradb_io::sim::run;

/// Reads the bytes as a catalog, and once more with a valid checksum line.
///
/// # Panics
///
/// If an accepted catalog has invalid sizes or changes in a round trip, or if corruption goes unnoticed.
pub fn catalog_decode(bytes: &[u8]) {
    run(0, |host| async move {
        host.make_dir("/backup");
        check_catalog(&host.boot(), Path::new("/backup"), bytes).await;
    });
}
