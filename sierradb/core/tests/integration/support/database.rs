//! Opens and inspects small databases on simulated machines.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking, in its helpers too")]

use std::path::{Path, PathBuf};

use sierradb::internal::Engine;
use sierradb::{DatabaseOptions, VerifyOptions, VerifyReport, verify};
use sierradb_io::Io;
use sierradb_io::sim::SimHost;

pub(crate) const DIR: &str = "/data";

/// Returns options for one partition with 64 KiB segments.
pub(crate) fn small_options() -> DatabaseOptions {
    DatabaseOptions {
        partition_count: 1,
        bucket_count: 1,
        segment_size_bytes: 64 << 10,
        ..DatabaseOptions::default()
    }
}

/// Like `small_options`, but the database may fill the whole disk.
pub(crate) fn no_reserve_options() -> DatabaseOptions {
    DatabaseOptions { min_free_bytes: 0, ..small_options() }
}

pub(crate) async fn boot_and_open(host: &SimHost, options: DatabaseOptions) -> (Io, Engine) {
    let io = host.boot();
    let db = Engine::open_with(io.clone(), Path::new(DIR), options).await.unwrap();
    (io, db)
}

/// Returns the path of a segment of bucket 0.
pub(crate) fn segment(number: u64) -> PathBuf {
    Path::new(DIR).join(format!("buckets/00000/{number:010}.seg"))
}

pub(crate) async fn verify_dir(io: &Io, dir: &str) -> VerifyReport {
    verify(io, Path::new(dir), VerifyOptions::default(), &mut |_| {}).await.unwrap()
}
