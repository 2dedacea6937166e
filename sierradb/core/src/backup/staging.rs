//! Manages the target directory during a restore, so that no server can start in it until the database is complete.
//!
//! | Step | The directory then contains | A server started in it |
//! |---|---|---|
//! | 1 | the empty staging directory | refuses to create a database |
//! | 2 | a manifest that no version accepts | refuses the manifest |
//! | 3 | a database in the staging directory: copied, optionally repaired, and indexed | refuses the manifest |
//! | 4 | that database's buckets, moved out of the staging directory | refuses the manifest |
//! | 5 | the real manifest | starts with all events |
//! | 6 | no staging directory | starts with all events |
//!
//! If a restore is interrupted in steps 1 to 4, the retry starts over. After step 5, the retry only performs step 6.

use std::path::{Path, PathBuf};

use sierradb_io::{DirLock, DiskErrorKind, Io, mutant};

use super::error::BackupError;
use super::fork::Fork;
use super::target;
use crate::base::error::OpenError;
use crate::directory::data_dir::{BUCKETS_NAME, STAGING_NAME};
use crate::directory::log_ends::{ENDS_NAME, list_dir};
use crate::directory::manifest::{MANIFEST_NAME, Manifest};
use crate::store::folders::create_dirs;

/// The locked target directory of a restore in progress.
pub(super) struct StagingDir<'a> {
    io: &'a Io,
    target: &'a Path,
    pub(super) dir: PathBuf,
    _lock: DirLock,
}

impl<'a> StagingDir<'a> {
    /// Locks the target directory, creates the staging directory, and writes a manifest that keeps servers from
    /// starting. Also removes the leftovers of an interrupted restore.
    pub(super) async fn begin(
        io: &'a Io,
        target: &'a Path,
        manifest: &Manifest,
    ) -> Result<Self, BackupError> {
        reserve(io, target).await?;
        let dir = target.join(STAGING_NAME);
        let lock = target::lock(io, target).await?;
        require_unused(io, target).await?; // the previous holder of the lock may have filled it
        match mutant!(io, manifest_before_logs) {
            true => manifest.store(io, target).await?,
            false => Manifest::begin_restore(io, target).await?,
        }
        target::clear(io, &target.join(BUCKETS_NAME)).await?;
        io.remove_if_present(&target.join(BUCKETS_NAME)).await?;
        io.remove_if_present(&target.join(ENDS_NAME)).await?;
        target::clear(io, &dir).await?;
        manifest.store(io, &dir).await?;
        Ok(Self { io, target, dir, _lock: lock })
    }

    /// Moves the staged database, which must be closed, into the target directory and writes its real manifest. Durable
    /// on return.
    pub(super) async fn commit(
        self,
        manifest: &Manifest,
        fork: &Fork,
        snapshot: &[u64],
    ) -> Result<(), BackupError> {
        let (io, disk) = (self.io, self.io.disk());
        for entry in disk.list(&self.dir).await? {
            if [BUCKETS_NAME, ENDS_NAME].contains(&entry.name.as_str()) {
                disk.rename(&self.dir.join(&entry.name), &self.target.join(&entry.name)).await?;
            }
        }
        disk.sync_dir(self.target).await?;
        disk.sync_dir(&self.dir).await?;
        fork.store_restored(io, self.target, snapshot).await?;
        manifest.store(io, self.target).await?;
        finish(io, self.target).await;
        Ok(())
    }
}

/// Performs step 1, unless `target` is in use. Returns the directories that it has created, the innermost first.
pub(super) async fn reserve(io: &Io, target: &Path) -> Result<Vec<PathBuf>, BackupError> {
    require_unused(io, target).await?;
    let (dir, mut missing) = (target.join(STAGING_NAME), Vec::new());
    for path in dir.ancestors().filter(|it| !it.as_os_str().is_empty()) {
        if !io.disk().list(path).await.is_err_and(|it| it.kind == DiskErrorKind::NotFound) {
            break;
        }
        missing.push(path.to_owned());
    }
    // Make the parent directory durable even if it exists: an earlier restore may have created it and been killed
    // before syncing.
    if let Some(parent) = target.parent().filter(|parent| !parent.as_os_str().is_empty()) {
        create_dirs(io, parent).await?;
    }
    // Create the target and staging directories with no sync in between. While the target is empty, a server could
    // create a new database in it.
    ensure_dir(io, target).await?;
    ensure_dir(io, &dir).await?;
    Ok(missing)
}

/// Whether a restore into `target` has written the real manifest but not removed its staging directory.
pub(super) async fn is_committed(io: &Io, target: &Path) -> Result<bool, BackupError> {
    let has_staging = list_dir(io, target).await?.iter().any(|entry| entry.name == STAGING_NAME);
    Ok(has_staging && matches!(Manifest::load(io, target).await, Ok(Some(_))))
}

/// Removes the staging directory, as the last step of a restore. A failure is only logged.
pub(super) async fn finish(io: &Io, target: &Path) {
    let dir = target.join(STAGING_NAME);
    let removed = match target::clear(io, &dir).await {
        Ok(()) => io.remove_if_present(&dir).await,
        failed => failed,
    };
    // The database is complete, and a server ignores this directory once there is a manifest.
    if let Err(error) = removed {
        tracing::warn!(%error, dir = %dir.display(), "failed to remove the staging directory; the restore is complete, and you can delete the directory");
    }
}

/// Fails unless `target` is empty or holds a restore that was interrupted before it wrote the real manifest.
async fn require_unused(io: &Io, target: &Path) -> Result<(), BackupError> {
    if let Err(OpenError::Restoring { .. }) = Manifest::load(io, target).await {
        return Ok(());
    }
    target::require_empty(io, target, &[STAGING_NAME, &format!("{MANIFEST_NAME}.tmp")]).await?;
    target::require_empty(io, &target.join(STAGING_NAME), &[]).await
}

/// Creates a directory unless it exists, without a sync.
async fn ensure_dir(io: &Io, dir: &Path) -> Result<(), BackupError> {
    match io.disk().create_dir(dir).await {
        Err(error) if error.kind != DiskErrorKind::Exists => Err(error.into()),
        Ok(()) | Err(_) => Ok(()),
    }
}
