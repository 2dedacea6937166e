//! Measures the size of the secondary index, and the bytes that the server reads to find events with a rare name or
//! tag.

use super::plan::RareAttribute;
use super::sources::{RARE_NAME, RARE_TAG};
use crate::bench::histogram::Histogram;
use crate::bench::pages::Pages;
use crate::bench::server::Server;
use crate::error::Failure;
use std::path::Path;

/// Returns the number of bytes that the server reads to find all `expected` events with the rare name or tag. The
/// server must be otherwise idle.
///
/// The server's own caches must be empty. The page cache may be warm, because the kernel's `rchar` counter includes
/// reads served from it.
pub(super) fn bytes_read(
    server: &Server,
    rare: RareAttribute,
    expected: u64,
) -> Result<u64, Failure> {
    let filter = match rare {
        RareAttribute::Name => format!("NAME {RARE_NAME}"),
        RareAttribute::Tag => format!("TAG {RARE_TAG}"),
    };
    let before = server.process.proc_field("io", "rchar")?;
    Pages::connect(server.address, filter)
        .and_then(|mut pages| pages.read_all(expected, &mut Histogram::new()))
        .map_err(|source| Failure::Load { addresses: vec![server.address], source })?;
    Ok(server.process.proc_field("io", "rchar")?.saturating_sub(before))
}

/// Returns the total size of the secondary index files of sealed segments in and below `dir`.
pub(super) fn index_bytes(dir: &Path) -> Result<u64, Failure> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir).map_err(Failure::file(dir))? {
        let path = entry.map_err(Failure::file(dir))?.path();
        if path.is_dir() {
            bytes += index_bytes(&path)?;
        } else if path.extension().is_some_and(|it| it == "sdx") && !path.ends_with("unsealed.sdx")
        {
            bytes += path.metadata().map_err(Failure::file(&path))?.len();
        }
    }
    Ok(bytes)
}
