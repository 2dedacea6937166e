//! Fuzzes the catalog of a backup.

use std::path::Path;

use sierradb::fuzzing::check_catalog;
use sierradb_io::sim::run;

/// Decodes the input as a backup catalog, both unchanged and with a valid checksum line added.
///
/// # Panics
///
/// Panics if an accepted catalog has invalid size settings or changes in a round trip, or if corruption is not
/// detected.
pub fn catalog_decode(bytes: &[u8]) {
    run(0, |host| async move {
        host.make_dir("/backup");
        check_catalog(&host.boot(), Path::new("/backup"), bytes).await;
    });
}
