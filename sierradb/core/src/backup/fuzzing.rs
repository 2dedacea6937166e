//! The entry point through which a fuzzer checks the reading and writing of a backup's catalog.

use std::path::Path;

use bytes::Bytes;
use sierradb_io::Io;

use super::catalog::Catalog;
use super::objects::pieces::Pieces;
use super::origin::Snapshot;
use crate::base::text_file;
use crate::directory::data_dir::CATALOG_NAME;

/// Loads the bytes as a catalog file twice: unchanged, and with a valid checksum line appended. Returns whether the
/// second load succeeds. `dir` must be an empty directory.
///
/// # Panics
/// Panics if the disk fails, or if an accepted catalog has invalid database settings, encodes to far more bytes than
/// the input, does not round-trip, or is still accepted with a corrupt byte.
pub async fn check_catalog(io: &Io, dir: &Path, bytes: &[u8]) -> bool {
    drop(load(io, dir, Bytes::copy_from_slice(bytes)).await);
    let Ok(text) = std::str::from_utf8(bytes) else { return false };
    check_pieces(text);
    let Some(catalog) = load(io, dir, text_file::encode(text)).await else { return false };
    for snapshot in catalog.snapshots() {
        assert!(snapshot.sizes().validate().is_ok(), "{snapshot:?}");
        assert!(catalog.is_same_database(&snapshot), "{snapshot:?}");
        assert_eq!(snapshot.events.len(), catalog.logs.len());
    }
    let mut file = store(io, dir, &catalog).await;
    assert!(file.len() <= 2 * bytes.len() + 64, "{} bytes became {}", bytes.len(), file.len());

    let at = bytes.iter().map(|byte| usize::from(*byte)).sum::<usize>() % file.len();
    file.get_mut(at).into_iter().for_each(|byte| *byte ^= 1);
    let corrupt = Bytes::from(file);
    assert_eq!(load(io, dir, corrupt.clone()).await, None, "byte {at} is corrupt");
    catalog.store_spare(io, dir).await.expect("no disk faults are injected");
    let mut spare = load(io, dir, corrupt).await.expect("the spare copy is used");
    assert!(spare.fault.take().is_some(), "the corruption is reported");
    assert_eq!(spare, catalog);

    store(io, dir, &with_next_snapshot(&catalog)).await;
    true
}

/// Checks that the list of pieces in a catalog for object storage survives a round trip.
fn check_pieces(text: &str) {
    let read = |text: &str| Pieces::parse(&text_file::decode(&text_file::encode(text)).ok()?);
    if let Some(pieces) = read(text) {
        assert_eq!(
            read(&format!("segment_size_bytes = {}\n{}", u64::MAX, pieces.to_text())),
            Some(pieces)
        );
    }
}

/// Overwrites the catalog file with the bytes in `file`, then loads it. Returns `None` if loading fails.
async fn load(io: &Io, dir: &Path, file: Bytes) -> Option<Catalog> {
    io.replace_file(dir, CATALOG_NAME, file).await.expect("no disk faults are injected");
    Catalog::load(io, dir).await.ok().flatten()
}

/// Writes the catalog, checks that it is read back unchanged, and returns its file.
async fn store(io: &Io, dir: &Path, catalog: &Catalog) -> Vec<u8> {
    catalog.store(io, dir).await.expect("no disk faults are injected");
    assert_eq!(Catalog::load(io, dir).await.ok().flatten().as_ref(), Some(catalog));
    let file = text_file::read(io, dir, CATALOG_NAME, usize::MAX).await;
    file.expect("no disk faults are injected").expect("the file was just written").to_vec()
}

/// Returns the catalog with one more snapshot, taken with a clock that was set back. Asserts that snapshot times do not
/// decrease.
fn with_next_snapshot(catalog: &Catalog) -> Catalog {
    let mut next = catalog.clone();
    if let Some(newest) = catalog.snapshots().next_back() {
        next.add_snapshot(&Snapshot { time_ms: 0, ..newest.clone() });
        assert_eq!(next.snapshots().next_back(), Some(newest), "time does not go back");
        let oldest = catalog.snapshots().next();
        assert_eq!(next.snapshots().next(), oldest, "the oldest snapshot stays");
        assert_eq!(next.logs, catalog.log_ends());
    }
    next
}
