//! Implements `Disk` on the real file system.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{
    AtFlags, FileType, FlockOperation, Gid, Mode, OFlags, Uid, chownat, flock, mkdirat, openat,
    renameat, statat, statvfs, unlinkat,
};
use rustix::io::Errno;

use super::errno::{disk_error, rejection_error};
use super::file::{OpenedFile, OsFile};
use super::locked_dirs::{AnchoredPath, LockedDirGuard, LockedDirs};
use super::permissions::copy_permissions;
use super::poison::{FileId, PoisonSet};
use super::task;
use super::thread_pools::{InFlightWrites, ThreadPools};
use crate::{
    DirLock, Disk, DiskError, DiskErrorKind, DiskFut, DiskOp, Entry, EntryKind, File, OpenMode,
    OpenOptions, Space, limits,
};

/// The mode of new files. Only the owner may access new files and directories, whatever the umask, because they contain
/// events and keys. Existing files and directories keep their mode.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 0o700;

/// The real file system.
///
/// Creating an `OsDisk` is cheap, because its reader threads are started on demand.
pub struct OsDisk {
    poison: Arc<PoisonSet>,
    pools: Arc<ThreadPools>,
    locked_dirs: Arc<LockedDirs>,
}

impl OsDisk {
    /// Creates a disk with at most [`limits::READ_THREADS`] reader threads.
    pub fn new() -> Self {
        Self::with_read_threads(limits::READ_THREADS)
    }

    /// Creates a disk that uses up to `threads` threads (at least 1) for blocking reads.
    pub fn with_read_threads(threads: usize) -> Self {
        let pools = Arc::new(ThreadPools::new(threads));
        Self { poison: Arc::default(), pools, locked_dirs: Arc::default() }
    }

    /// Poisons the file, as a failed sync would.
    #[cfg(test)]
    pub(super) fn poison_for_tests(&self, id: FileId) {
        self.poison.insert(id);
    }

    /// Runs a read-only operation on `path`: inline if this thread may block, or else on a reader thread.
    async fn run_read_only<T: Send + 'static>(
        &self,
        op: DiskOp,
        path: &Path,
        work: impl FnOnce(&Path) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, DiskError> {
        let (held_dirs, path) = (Arc::clone(&self.locked_dirs), path.to_owned());
        let work = move || held_dirs.check_in_place(op, &path).and_then(|()| work(&path));
        if task::may_block() { work() } else { self.pools.readers.run(work).await }
    }

    /// Runs an operation that modifies `path`. Panics if this thread must not block.
    fn modify(
        &self,
        op: DiskOp,
        path: &Path,
        work: impl FnOnce(&AnchoredPath<'_>) -> io::Result<()>,
    ) -> Result<(), DiskError> {
        assert_may_block(op, path);
        self.locked_dirs.check_in_place(op, path)?;
        work(&self.locked_dirs.anchor(path)).map_err(|cause| disk_error(op, path, None, &cause))
    }
}

impl Default for OsDisk {
    fn default() -> Self {
        Self::new()
    }
}

impl Disk for OsDisk {
    fn open<'a>(&'a self, path: &'a Path, options: OpenOptions) -> DiskFut<'a, Arc<dyn File>> {
        Box::pin(async move {
            let opened = if options.mode == OpenMode::Existing && !options.write {
                let dirs = Arc::clone(&self.locked_dirs);
                self.run_read_only(DiskOp::Open, path, move |path| open(&dirs, path, options))
                    .await?
            } else {
                assert_may_block(DiskOp::Open, path);
                self.locked_dirs.check_in_place(DiskOp::Open, path)?;
                open(&self.locked_dirs, path, options)?
            };
            if opened.is_new {
                self.poison.remove(opened.file.id);
            }
            let (poison, pools) = (Arc::clone(&self.poison), Arc::clone(&self.pools));
            let file: Arc<dyn File> = Arc::new(OsFile::new(opened.file, poison, pools));
            Ok(file)
        })
    }

    fn list<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, Vec<Entry>> {
        Box::pin(async move {
            let listed =
                |dir: &Path| list(dir).map_err(|e| disk_error(DiskOp::List, dir, None, &e));
            self.run_read_only(DiskOp::List, dir, listed).await
        })
    }

    fn create_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()> {
        Box::pin(async move {
            self.modify(DiskOp::CreateDir, dir, |at| {
                mkdirat(at.dir(), at.rest, Mode::from(DIR_MODE))?;
                inherit_dir_owner(dir, |owner, group| {
                    let (owner, group) = (owner.map(Uid::from_raw), group.map(Gid::from_raw));
                    Ok(chownat(at.dir(), at.rest, owner, group, AtFlags::SYMLINK_NOFOLLOW)?)
                })
            })
        })
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()> {
        Box::pin(async move { self.modify(DiskOp::SyncDir, dir, sync_dir) })
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFut<'a, ()> {
        Box::pin(async move {
            let to = self.locked_dirs.anchor(to);
            self.modify(DiskOp::Rename, from, |from| {
                Ok(renameat(from.dir(), from.rest, to.dir(), to.rest)?)
            })
        })
    }

    fn remove<'a>(&'a self, path: &'a Path) -> DiskFut<'a, ()> {
        Box::pin(async move { self.modify(DiskOp::Remove, path, remove) })
    }

    fn space<'a>(&'a self, path: &'a Path) -> DiskFut<'a, Space> {
        Box::pin(async move { self.run_read_only(DiskOp::Space, path, space).await })
    }

    fn read_link<'a>(&'a self, path: &'a Path) -> DiskFut<'a, Option<PathBuf>> {
        let read = |path: &Path| match path.is_symlink().then(|| fs::read_link(path)).transpose() {
            Ok(target) => Ok(target),
            Err(cause) => Err(disk_error(DiskOp::Open, path, None, &cause)),
        };
        Box::pin(self.run_read_only(DiskOp::Open, path, read))
    }

    fn copy_permissions<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFut<'a, ()> {
        Box::pin(async move { self.modify(DiskOp::Write, to, |_| copy_permissions(from, to)) })
    }

    fn lock<'a>(&'a self, path: &'a Path) -> DiskFut<'a, DirLock> {
        Box::pin(async move {
            assert_may_block(DiskOp::Lock, path);
            let held = lock(&self.locked_dirs, path)
                .map_err(|e| disk_error(DiskOp::Lock, path, None, &e))?;
            let writes = Arc::clone(&self.pools.writes);
            Ok(DirLock::new(Box::new(LockGuard { file: Some(held), writes, _hold: None })))
        })
    }

    fn hold_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, DirLock> {
        Box::pin(async move {
            assert_may_block(DiskOp::Lock, dir);
            let (held, hold) = self.locked_dirs.lock_dir(dir)?;
            let writes = Arc::clone(&self.pools.writes);
            Ok(DirLock::new(Box::new(LockGuard { file: Some(held), writes, _hold: Some(hold) })))
        })
    }
}

/// A lock guard. The lock is released only after this disk's in-flight durable writes have finished.
struct LockGuard {
    /// The locked file. It is `None` only during `drop`.
    file: Option<fs::File>,
    writes: Arc<InFlightWrites>,
    _hold: Option<LockedDirGuard>,
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            self.writes.unlock_when_idle(file);
        }
    }
}

pub(super) fn assert_may_block(op: DiskOp, path: &Path) {
    assert!(
        task::may_block(),
        "{op} {} would stall a shared runtime thread: run it in a dedicated task or inside os::wait",
        path.display()
    );
}

struct OpenOutcome {
    file: OpenedFile,
    is_new: bool,
}

fn open(dirs: &LockedDirs, path: &Path, options: OpenOptions) -> Result<OpenOutcome, DiskError> {
    let (file, is_new) = open_file(dirs, path, options)
        .map_err(|cause| disk_error(DiskOp::Open, path, None, &cause))?;
    let metadata = file.metadata().map_err(|e| disk_error(DiskOp::Open, path, None, &e))?;
    if metadata.is_dir() {
        return Err(rejection_error(DiskOp::Open, path, DiskErrorKind::Other, Errno::ISDIR));
    }
    let id: FileId = (metadata.dev(), metadata.ino());
    let can_write = options.write || options.mode != OpenMode::Existing;
    let is_direct = options.direct;
    let file = OpenedFile { file, path: path.to_owned(), id, can_write, is_direct };
    Ok(OpenOutcome { file, is_new })
}

/// Opens or creates a file, and returns whether it was created. Plain `O_CREAT` is avoided, because it does not report
/// whether the file already existed.
fn open_file(dirs: &LockedDirs, path: &Path, options: OpenOptions) -> io::Result<(fs::File, bool)> {
    let at = &dirs.anchor(path);
    let existing = || open_at(at, if options.write { OFlags::RDWR } else { OFlags::RDONLY });
    let new = || {
        let file = open_at(at, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)?;
        inherit_dir_owner(path, |owner, group| fchown(&file, owner, group))?;
        Ok(file)
    };
    match options.mode {
        OpenMode::Existing => existing().map(|file| (file, false)),
        OpenMode::CreateNew => new().map(|file| (file, true)),
        OpenMode::OpenOrCreate => loop {
            let found = open_at(at, OFlags::RDWR);
            if !has_error_kind(&found, io::ErrorKind::NotFound) {
                return found.map(|file| (file, false));
            }
            let made = new();
            if !has_error_kind(&made, io::ErrorKind::AlreadyExists) {
                return made.map(|file| (file, true));
            }
            // Another process created the file in the meantime, so retry opening it.
        },
    }
}

fn open_at(at: &AnchoredPath<'_>, flags: OFlags) -> io::Result<fs::File> {
    let open = || openat(at.dir(), at.rest, flags | OFlags::CLOEXEC, Mode::from(FILE_MODE));
    Ok(rustix::io::retry_on_intr(open)?.into())
}

/// When running as root, changes the owner of the new `path` to the owner of its directory. Otherwise a tool run by
/// root would lock the server's user out of its own data.
fn inherit_dir_owner(
    path: &Path,
    give: impl FnOnce(Option<u32>, Option<u32>) -> io::Result<()>,
) -> io::Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    let parent = fs::metadata(parent.unwrap_or(Path::new(".")))?;
    if parent.uid() == 0 {
        return Ok(());
    }
    match give(Some(parent.uid()), Some(parent.gid())) {
        // Ignore a denied `chown`, which happens to root in a user namespace and on file systems without file owners.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        given => given,
    }
}

fn has_error_kind<T>(outcome: &io::Result<T>, kind: io::ErrorKind) -> bool {
    outcome.as_ref().is_err_and(|error| error.kind() == kind)
}

fn list(dir: &Path) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let metadata = match entry.metadata() {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue, // removed meanwhile
            Err(error) => return Err(error),
        };
        // SierraDB's file names are valid UTF-8. Any invalid name is still listed, with replacement characters.
        let name = entry.file_name().to_string_lossy().into_owned();
        let (kind, len) =
            if metadata.is_dir() { (EntryKind::Dir, 0) } else { (EntryKind::File, metadata.len()) };
        entries.push(Entry { name, kind, len });
    }
    entries.sort_unstable_by(|a, b| a.name.as_bytes().cmp(b.name.as_bytes()));
    Ok(entries)
}

fn sync_dir(at: &AnchoredPath<'_>) -> io::Result<()> {
    open_at(at, OFlags::RDONLY | OFlags::DIRECTORY)?.sync_all()
}

fn remove(at: &AnchoredPath<'_>) -> io::Result<()> {
    let found = statat(at.dir(), at.rest, AtFlags::SYMLINK_NOFOLLOW)?;
    let is_dir = FileType::from_raw_mode(found.st_mode).is_dir();
    Ok(unlinkat(at.dir(), at.rest, if is_dir { AtFlags::REMOVEDIR } else { AtFlags::empty() })?)
}

fn space(path: &Path) -> Result<Space, DiskError> {
    let found =
        statvfs(path).map_err(|errno| disk_error(DiskOp::Space, path, None, &errno.into()))?;
    Ok(Space {
        free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
        total_bytes: found.f_blocks.saturating_mul(found.f_frsize),
    })
}

/// Locks `path` with `flock`. The lock is released when the file is closed, even if the process crashes.
fn lock(dirs: &LockedDirs, path: &Path) -> io::Result<fs::File> {
    let file = match open_file(dirs, path, OpenOptions::OPEN_OR_CREATE) {
        Ok((file, _)) => file,
        // The file may belong to another user, so fall back to opening it read-only. On a local file system, that is
        // enough to lock it.
        Err(denied) if denied.kind() == io::ErrorKind::PermissionDenied => {
            fs::File::open(path).map_err(|_| denied)?
        }
        Err(error) => return Err(error),
    };
    rustix::io::retry_on_intr(|| flock(&file, FlockOperation::NonBlockingLockExclusive))?;
    Ok(file)
}

#[cfg(test)]
mod tests;
