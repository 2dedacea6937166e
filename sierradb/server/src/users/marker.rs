//! The file in the data directory which records that the users require a login.
//!
//! A server without users is open. Without this record, a server that has lost its users would look the same at startup.
//! Only the existence of the file counts.

use std::path::Path;

use sierradb_io::{DiskError, DiskErrorKind, Io, OpenOptions};

const NAME: &str = "users.required";

const TEXT: &str = "This server requires a login. While this file exists, the server refuses to start if losing its users would give everyone access.\n";

pub(super) async fn exists(io: &Io, dir: &Path) -> Result<bool, DiskError> {
    match io.disk().open(&dir.join(NAME), OpenOptions::READ).await {
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(false),
        opened => opened.map(|_| true),
    }
}

/// Creates or removes the marker. Durable on return.
pub(super) async fn set(io: &Io, dir: &Path, is_required: bool) -> Result<(), DiskError> {
    let (disk, path) = (io.disk(), dir.join(NAME));
    match (exists(io, dir).await?, is_required) {
        (false, true) => {
            let file = disk.open(&path, OpenOptions::OPEN_OR_CREATE).await?;
            file.write_all_at(vec![TEXT.into()], 0).await?;
            file.sync_data().await?;
        }
        (true, false) => disk.remove(&path).await?,
        (true, true) | (false, false) => return Ok(()),
    }
    disk.sync_dir(dir).await
}
