//! The names of the files and folders in a data directory, and the directory lock.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use sierradb_io::{DirLock, DiskError, DiskErrorKind, Entry, EntryKind, Fut, Io};

use crate::base::error::OpenError;

pub(crate) const LOCK_NAME: &str = "LOCK";
pub(crate) const BUCKETS_NAME: &str = "buckets";

/// The marker file that exists while a repair replaces segments of its bucket.
pub(crate) const REPLACING_NAME: &str = "replacing";

/// The name that a replica's state file is given while its other files are being deleted.
pub(crate) const REMOVED_NAME: &str = "removed";

/// The name of a backup's catalog file. Its presence identifies a directory as a backup.
pub(crate) const CATALOG_NAME: &str = "backup";

pub(crate) const STAGING_NAME: &str = "restore.partial";

/// Whether `name` is an entry that file systems, storage appliances or file managers create, such as `lost+found`. A
/// directory with only such entries is treated as empty. All dotfiles match, because SierraDB creates none.
pub(crate) fn is_system_entry(name: &str) -> bool {
    const KNOWN: [&str; 9] = [
        "lost+found",
        "aquota.user",
        "aquota.group",
        "#recycle",
        "#snapshot",
        "$RECYCLE.BIN",
        "System Volume Information",
        "Thumbs.db",
        "desktop.ini",
    ];
    // These prefixes cover names such as `.snapshot`, `.zfs`, `.DS_Store`, `.nfs0001`, `@eaDir`, `@Recycle` and
    // `~snapshot`.
    name.starts_with(['.', '@', '~']) || KNOWN.iter().any(|it| it.eq_ignore_ascii_case(name))
}

/// Checks that a directory without a manifest is not a backup, which must not be repaired into a data directory.
///
/// # Errors
/// Fails with [`OpenError::Backup`] or a disk error.
pub(crate) async fn require_not_backup(io: &Io, dir: &Path) -> Result<(), OpenError> {
    let is_catalog = |entry: &Entry| entry.name == CATALOG_NAME && entry.kind == EntryKind::File;
    match io.disk().list(dir).await?.iter().any(is_catalog) {
        true => Err(OpenError::Backup { dir: dir.to_owned() }),
        false => Ok(()),
    }
}

pub(crate) fn bucket_dir(dir: &Path, bucket_id: u16) -> PathBuf {
    dir.join(BUCKETS_NAME).join(format!("{bucket_id:05}"))
}

/// Locks both the data directory `dir` and its lock file. Earlier releases check only the lock file, and the lock on
/// the directory still protects if that file is deleted.
///
/// # Errors
/// Fails with `Locked` if another process has the directory open.
pub(crate) async fn lock(io: &Io, dir: &Path) -> Result<DirLock, DiskError> {
    let held = io.disk().hold_dir(dir).await?;
    let lock = io.disk().lock(&dir.join(LOCK_NAME)).await?;
    Ok(DirLock::new(Box::new((held, lock))))
}

/// Extends `lock` to the `buckets` directory, because an operator may replace the contents of a data directory while
/// leaving the directory itself in place.
///
/// # Errors
/// Fails on a disk error.
pub(crate) async fn lock_buckets(io: &Io, dir: &Path, lock: DirLock) -> Result<DirLock, DiskError> {
    match io.disk().hold_dir(&dir.join(BUCKETS_NAME)).await {
        Ok(held) => Ok(DirLock::new(Box::new((held, lock)))),
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(lock), // this node has no buckets
        Err(error) => Err(error),
    }
}

/// Wraps a writing task so that it holds the directory lock until it ends, even if the store is dropped first.
pub(crate) fn holding_lock(
    lock: &Arc<DirLock>,
    work: impl Future<Output = ()> + Send + 'static,
) -> Fut<'static, ()> {
    let lock = Arc::clone(lock);
    Box::pin(async move {
        work.await;
        drop(lock);
    })
}
