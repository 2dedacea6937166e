//! Creates the folders of a data directory, making each durable before files are put in it.

use std::path::Path;

use sierradb_io::{DirLock, DiskErrorKind, Entry, Io};

use crate::base::error::OpenError;
use crate::base::features::Feature;
use crate::base::limits::{LOCK_RETRY_INTERVAL, LOCK_TIMEOUT};
use crate::base::note::count_with_hidden;
use crate::base::options::DatabaseOptions;
use crate::directory::data_dir::{self, BUCKETS_NAME, STAGING_NAME, bucket_dir, is_system_entry};
use crate::directory::log_ends::{self, ENDS_NAME};
use crate::directory::manifest::Manifest;

/// Creates a database in a directory that has no manifest. Fails if the directory has data from an earlier database, or
/// an unfinished restore.
pub(super) async fn create_database(
    io: &Io,
    dir: &Path,
    options: &DatabaseOptions,
    is_standalone: bool,
) -> Result<Manifest, OpenError> {
    let buckets = dir.join(BUCKETS_NAME);
    for entry in log_ends::list_dir(io, &buckets).await? {
        if is_system_entry(&entry.name) {
            continue;
        }
        let inside = io.disk().list(&buckets.join(&entry.name)).await?;
        let has_data =
            |it: &Entry| it.name.ends_with(".seg") && it.len > 0 && !is_system_entry(&it.name);
        if inside.iter().any(has_data) {
            data_dir::require_not_backup(io, dir).await?;
            let cause = format!("it is missing, but {}/{} has data", BUCKETS_NAME, entry.name);
            return Err(OpenError::Manifest { dir: dir.to_owned(), cause });
        }
    }
    if io.disk().list(dir).await?.iter().any(|entry| entry.name == STAGING_NAME) {
        return Err(OpenError::Restoring { dir: dir.to_owned() });
    }
    if log_ends::has_records(io, dir).await? {
        return Err(OpenError::Emptied { dir: dir.to_owned(), notes: dir.join(ENDS_NAME) });
    }
    make_dir(io, &buckets).await?;
    for bucket_id in 0..options.bucket_count {
        make_dir(io, &bucket_dir(dir, bucket_id)).await?;
    }
    io.disk().sync_dir(&buckets).await?;
    io.disk().sync_dir(dir).await?;
    let mut manifest = Manifest::create(io, options);
    // A new node may join a cluster with older streams.
    let has_hidden = count_with_hidden(options.partition_count, options.bucket_count).is_some();
    if is_standalone && has_hidden && options.partition_count > 1 {
        manifest.requires = Feature::UniqueIds.into();
    }
    manifest.store(io, dir).await?;
    Ok(manifest)
}

/// Recreates the missing folders of `buckets`. Their former contents can only be restored from other nodes.
///
/// # Errors
/// Fails on a disk error.
pub(super) async fn make_missing(io: &Io, dir: &Path, buckets: &[u16]) -> Result<(), OpenError> {
    for bucket_id in buckets {
        match io.disk().list(&bucket_dir(dir, *bucket_id)).await {
            Err(error) if error.kind == DiskErrorKind::NotFound => {
                // Tools that copy a directory may leave out folders without files.
                create_dirs(io, &bucket_dir(dir, *bucket_id)).await?;
            }
            listed => drop(listed?),
        }
    }
    Ok(())
}

async fn make_dir(io: &Io, dir: &Path) -> Result<(), OpenError> {
    match io.disk().create_dir(dir).await {
        Ok(()) => Ok(()),
        Err(error) if error.kind == DiskErrorKind::Exists => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Durably creates `dir` and its missing parents. Also syncs the entry of the deepest directory that already exists,
/// since the process that created it may have been killed before syncing. Higher directories need no sync, because each
/// level is synced before the next is created.
pub(crate) async fn create_dirs(io: &Io, dir: &Path) -> Result<(), OpenError> {
    let mut missing = Vec::new();
    let mut at = dir;
    let lowest = loop {
        match io.disk().create_dir(at).await {
            Ok(()) => {
                sync_parent(io, at).await?;
                break at.parent().unwrap_or(at);
            }
            Err(error) if error.kind == DiskErrorKind::Exists => break at,
            Err(error) if error.kind == DiskErrorKind::NotFound => {
                let Some(parent) = at.parent() else { return Err(error.into()) };
                missing.push(at);
                at = parent;
            }
            Err(error) => return Err(error.into()),
        }
    };
    match sync_parent(io, lowest).await {
        // If the parent is not readable, the server cannot have created this directory, so no sync is needed.
        Err(OpenError::Disk(error)) if error.kind == DiskErrorKind::ReadOnly => {}
        // The parent of a mount point may not support directory syncs. Ignoring that is safe: if `dir` does not support
        // them either, a later sync of `dir` fails.
        Err(OpenError::Disk(error)) if error.cannot_sync_directories() => {}
        other => other?,
    }
    for dir in missing.into_iter().rev() {
        make_dir(io, dir).await?;
        sync_parent(io, dir).await?;
    }
    Ok(())
}

async fn sync_parent(io: &Io, dir: &Path) -> Result<(), OpenError> {
    match dir.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => Ok(io.disk().sync_dir(parent).await?),
        Some(_) => Ok(io.disk().sync_dir(Path::new(".")).await?),
        None => Ok(()),
    }
}

/// Locks the directory. It retries briefly, because an instance that was just dropped or stopped may still hold the
/// lock.
///
/// # Errors
/// [`OpenError::Locked`], or a disk error.
pub(crate) async fn lock(io: &Io, dir: &Path) -> Result<DirLock, OpenError> {
    let latest = io.clock().now() + LOCK_TIMEOUT;
    loop {
        match data_dir::lock(io, dir).await {
            Ok(lock) => return Ok(lock),
            Err(error) if error.kind != DiskErrorKind::Locked => return Err(error.into()),
            Err(_) if io.clock().now() < latest => io.sleep(LOCK_RETRY_INTERVAL).await,
            Err(_) => return Err(OpenError::Locked { dir: dir.to_owned() }),
        }
    }
}
