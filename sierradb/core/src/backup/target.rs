//! The directory that a backup or a restore writes to.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sierradb_io::{
    DirLock, Disk, DiskError, DiskFut, Entry, EntryKind, File, Io, OpenOptions, Space,
};

use super::error::BackupError;
use super::report::{OnReport, Report};
use crate::base::error::OpenError;
use crate::directory::data_dir::{LOCK_NAME, is_system_entry};
use crate::directory::log_ends::list_dir;
use crate::store::folders::{self, create_dirs};

/// A disk wrapper that tolerates file systems which cannot sync directories, such as some network and FUSE mounts.
///
/// This is safe for a backup: if a file is lost in a power failure, the next backup run notices and fetches it again.
/// It is not safe for a server, which never uses this wrapper.
pub(super) struct TargetDisk {
    io: Io,
    has_skipped_sync: AtomicBool,
}

impl TargetDisk {
    /// Wraps the disk of `io`. Returns the wrapper and a copy of `io` that uses it.
    pub(super) fn wrap(io: &Io) -> (Arc<Self>, Io) {
        let disk = Arc::new(Self { io: io.clone(), has_skipped_sync: AtomicBool::new(false) });
        (Arc::clone(&disk), io.clone().with_disk(disk))
    }

    /// Returns whether a power loss could still undo a rename.
    pub(super) fn has_skipped_sync(&self) -> bool {
        self.has_skipped_sync.load(Ordering::Relaxed)
    }

    pub(super) fn report_skipped_sync(&self, on_report: OnReport<'_>) {
        if self.has_skipped_sync() {
            on_report(Report::DirectoriesNotSynced);
        }
    }
}

impl Disk for TargetDisk {
    fn sync_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()> {
        Box::pin(async move {
            match self.io.disk().sync_dir(dir).await {
                Err(error) if error.cannot_sync_directories() => {
                    self.has_skipped_sync.store(true, Ordering::Relaxed);
                    Ok(())
                }
                synced => synced,
            }
        })
    }

    fn open<'a>(&'a self, path: &'a Path, options: OpenOptions) -> DiskFut<'a, Arc<dyn File>> {
        self.io.disk().open(path, options)
    }

    fn open_closable<'a>(
        &'a self,
        path: &'a Path,
        options: OpenOptions,
    ) -> DiskFut<'a, Arc<dyn File>> {
        self.io.disk().open_closable(path, options)
    }

    fn closable(&self, file: Arc<dyn File>, path: &Path) -> Arc<dyn File> {
        self.io.disk().closable(file, path)
    }

    fn list<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, Vec<Entry>> {
        self.io.disk().list(dir)
    }

    fn create_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()> {
        self.io.disk().create_dir(dir)
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFut<'a, ()> {
        self.io.disk().rename(from, to)
    }

    fn remove<'a>(&'a self, path: &'a Path) -> DiskFut<'a, ()> {
        self.io.disk().remove(path)
    }

    fn space<'a>(&'a self, path: &'a Path) -> DiskFut<'a, Space> {
        self.io.disk().space(path)
    }

    fn lock<'a>(&'a self, path: &'a Path) -> DiskFut<'a, DirLock> {
        self.io.disk().lock(path)
    }

    fn hold_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, DirLock> {
        self.io.disk().hold_dir(dir)
    }
}

/// Creates `dir` if it is missing, and locks it.
pub(super) async fn lock(io: &Io, dir: &Path) -> Result<DirLock, BackupError> {
    create_dirs(io, dir).await?;
    folders::lock(io, dir).await.map_err(|error| match error {
        OpenError::Locked { dir } => BackupError::InUse { dir },
        error => error.into(),
    })
}

/// Fails if `dir` contains anything other than a lock file, the names in `allowed`, and file system metadata such as
/// `lost+found`.
pub(super) async fn require_empty(
    io: &Io,
    dir: &Path,
    allowed: &[&str],
) -> Result<(), BackupError> {
    let is_harmless =
        |name: &str| name == LOCK_NAME || allowed.contains(&name) || is_system_entry(name);
    match list_dir(io, dir).await?.into_iter().find(|entry| !is_harmless(&entry.name)) {
        Some(entry) => Err(BackupError::NotEmpty { dir: dir.to_owned(), name: entry.name }),
        None => Ok(()),
    }
}

/// Removes everything in `dir`. Directories of the file system itself, such as `.snapshot`, are left alone.
pub(super) async fn clear(io: &Io, dir: &Path) -> Result<(), DiskError> {
    let (mut unlisted, mut emptied) = (vec![dir.to_owned()], Vec::new());
    while let Some(parent) = unlisted.pop() {
        for entry in list_dir(io, &parent).await? {
            let path = parent.join(&entry.name);
            match entry.kind {
                EntryKind::Dir if is_system_entry(&entry.name) => {}
                EntryKind::Dir => {
                    unlisted.push(path.clone());
                    emptied.push(path);
                }
                EntryKind::File => io.remove_if_present(&path).await?,
            }
        }
    }
    while let Some(path) = emptied.pop() {
        io.remove_if_present(&path).await?;
    }
    Ok(())
}
