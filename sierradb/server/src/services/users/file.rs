//! Reads and replaces the users file, which other nodes and people may change too.
//!
//! A replacement follows symbolic links, keeps the permissions, and is atomic. Servers that share the users file
//! serialise their writes with an adjacent lock file that has the same permissions. Text editors ignore that lock, so
//! the users file is checked for changes again just before it is replaced.

use std::path::{Path, PathBuf};

use bytes::BytesMut;
use sierradb_io::{DirLock, DiskErrorKind, Io, OpenOptions};

use crate::base::limits::{
    MAX_SYMLINKS, MAX_USERS_FILE_BYTES, USERS_LOCK_DENIED_TIMEOUT, USERS_LOCK_PAUSE,
    USERS_LOCK_TIMEOUT,
};
use crate::base::users_error::UsersError;

pub(super) async fn read(io: &Io, path: &Path) -> Result<String, UsersError> {
    let file = io.disk().open(path, OpenOptions::READ).await?;
    let len = usize::try_from(file.len().await?).ok().filter(|len| *len <= MAX_USERS_FILE_BYTES);
    let (bytes, read) = file.read_at(BytesMut::zeroed(len.ok_or(UsersError::TooMany)?), 0).await;
    read?;
    let text = std::str::from_utf8(&bytes).ok().filter(|text| !text.contains('\0'));
    text.map(str::to_owned).ok_or_else(|| UsersError::NotText { path: path.to_owned() })
}

pub(super) async fn read_if_present(io: &Io, path: &Path) -> Result<Option<String>, UsersError> {
    match read(io, path).await {
        Err(UsersError::Disk(error)) if error.kind == DiskErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// Follows symbolic links from `path`, and returns the final target, which need not exist.
pub(super) async fn follow_links(io: &Io, path: &Path) -> Result<PathBuf, UsersError> {
    let mut target = path.to_owned();
    for _ in 0..MAX_SYMLINKS {
        match io.disk().read_link(&target).await? {
            Some(next) => target = parent_dir(&target).join(next),
            None => return Ok(target),
        }
    }
    Err(UsersError::refused(format!("{} is a loop of symbolic links", path.display())))
}

/// Acquires the lock of the users file at `path`, waiting while another server holds it.
pub(super) async fn lock(io: &Io, path: &Path) -> Result<DirLock, UsersError> {
    let (name, begun) = (lock_path(path), io.clock().now());
    loop {
        let error = match io.disk().lock(&name).await {
            Ok(lock) => {
                sync_lock_permissions(io, path).await;
                return Ok(lock);
            }
            Err(error) => error,
        };
        let waited = io.clock().now().since(begun);
        match error.kind {
            DiskErrorKind::Locked if waited < USERS_LOCK_TIMEOUT => {}
            DiskErrorKind::Locked => return Err(UsersError::Busy { path: path.to_owned() }),
            // A server running as another Unix user may have just created the lock file and not yet set its
            // permissions.
            DiskErrorKind::ReadOnly if waited < USERS_LOCK_DENIED_TIMEOUT => {}
            _ => return Err(error.into()),
        }
        io.sleep(USERS_LOCK_PAUSE).await;
    }
}

/// Gives the lock file the permissions of the users file, so that the servers of other Unix users can take the lock.
pub(super) async fn sync_lock_permissions(io: &Io, path: &Path) {
    // Ignore errors: either a file is missing, or the lock file belongs to another Unix user, whose server sets the
    // permissions instead.
    drop(io.disk().copy_permissions(path, &lock_path(path)).await);
}

fn lock_path(path: &Path) -> PathBuf {
    path.with_added_extension("lock")
}

/// Atomically replaces the users file with `text`, if its content is still `old`. The new content is durable on return.
pub(super) async fn replace(
    io: &Io,
    path: &Path,
    old: Option<&str>,
    text: String,
) -> Result<(), UsersError> {
    let disk = io.disk();
    let temporary = io.write_temporary(path, text.into(), old.map(|_| path)).await?;
    if read_if_present(io, path).await?.as_deref() != old {
        disk.remove(&temporary).await?;
        return Err(UsersError::Busy { path: path.to_owned() });
    }
    disk.rename(&temporary, path).await?;
    Ok(disk.sync_dir(parent_dir(path)).await?)
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
