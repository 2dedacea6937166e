//! The files in the data directory that record a fact about the users. Only the existence of such a file counts.

use std::path::Path;

use sierradb_io::{DiskError, DiskErrorKind, Io, OpenOptions};

/// The name and explanatory text of a marker file.
pub(super) struct Marker {
    name: &'static str,
    text: &'static str,
}

/// Marks that the server requires a login. Without it, a server that has lost its users would look like an
/// intentionally open one at startup.
pub(super) const REQUIRED: Marker = Marker {
    name: "users.required",
    text: "This server requires a login. While this file exists, the server refuses to start if losing its users would give everyone access.\n",
};

/// Marks a new database that will share its users without `ACL SHARE`, but has not started to yet.
pub(super) const NEW: Marker = Marker {
    name: "users.new",
    text: "This database will store its users in its log. Delete this file while the server is stopped to prevent that.\n",
};

impl Marker {
    pub(super) async fn exists(&self, io: &Io, dir: &Path) -> Result<bool, DiskError> {
        match io.disk().open(&dir.join(self.name), OpenOptions::READ).await {
            Err(error) if error.kind == DiskErrorKind::NotFound => Ok(false),
            opened => opened.map(|_| true),
        }
    }

    /// Creates or removes the marker. Durable on return.
    pub(super) async fn set(&self, io: &Io, dir: &Path, is_set: bool) -> Result<(), DiskError> {
        let (disk, path) = (io.disk(), dir.join(self.name));
        match (self.exists(io, dir).await?, is_set) {
            (false, true) => {
                let file = disk.open(&path, OpenOptions::OPEN_OR_CREATE).await?;
                file.write_all_at(vec![self.text.into()], 0).await?;
                file.sync_data().await?;
            }
            (true, false) => disk.remove(&path).await?,
            (true, true) | (false, false) => return Ok(()),
        }
        disk.sync_dir(dir).await
    }
}
