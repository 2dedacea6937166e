//! The file system traits and their errors. The `Disk` trait documents the durability contract.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rustix::io::Errno;

use crate::Fut;

/// Future of a disk operation.
pub type DiskFut<'a, T> = Fut<'a, Result<T, DiskError>>;

/// The callbacks of a combined write and sync. They may run on another thread, and must not wait for the disk or for
/// another task. The implementing value is dropped before the write's future completes.
pub trait DurableWrite: Send {
    /// Produces the buffers to write. Called once, before anything is written.
    fn make(&mut self) -> Vec<Bytes>;

    /// Called once all buffers are durable. Not called after a failure.
    fn stored(&mut self) {}
}

impl<Make: FnMut() -> Vec<Bytes> + Send> DurableWrite for Make {
    fn make(&mut self) -> Vec<Bytes> {
        self()
    }
}

/// The file system of one machine.
///
/// # Contract
/// These rules apply to `Disk` and to every `File` that it opens.
///
/// - **Visibility.** A completed operation is visible to every later call on the same machine. `rename` replaces its
///   target atomically.
/// - **Durability.** Bytes and the file length are durable once a `sync_data` that was *called after the write
///   completed* returns `Ok`. A file name is durable once `sync_dir` on its parent returns `Ok`. Nothing else is
///   durable. Other changes survive a crash fully, partly (per sector and per name) or not at all, in any order.
/// - **Errors.** An error keeps its errno. After a failed write, the bytes in its range are undefined and all others
///   are intact.
/// - **Poisoning.** A failed `sync_data`, or a write that fails with [`DiskErrorKind::Io`], *poisons* the file. Later
///   writes and syncs through any handle return [`DiskErrorKind::Poisoned`] until the process restarts. Reads still
///   work. A failed sync is never retried.
/// - **Cancellation.** A future that is dropped before its first poll has no effect, except that `begin_durable_write`
///   may start when it is called. After the first poll, the effect of a dropped future is unknown. Buffers are owned,
///   so dropping is memory-safe.
pub trait Disk: Send + Sync {
    /// Opens or creates a file. A created name is durable after [`Disk::sync_dir`] of its parent.
    fn open<'a>(&'a self, path: &'a Path, options: OpenOptions) -> DiskFut<'a, Arc<dyn File>>;

    /// Like [`Disk::open`], but returns a [closable](Disk::closable) handle.
    fn open_closable<'a>(
        &'a self,
        path: &'a Path,
        options: OpenOptions,
    ) -> DiskFut<'a, Arc<dyn File>> {
        self.open(path, options)
    }

    /// Returns a handle to the writable `file` at `path` that needs no descriptor while it is idle. Use it for files
    /// whose number grows with the data. The file must be renamed and removed only through this disk, and its
    /// directory not at all. If very many such files are removed, their handles may fail with `NotFound`.
    fn closable(&self, file: Arc<dyn File>, _path: &Path) -> Arc<dyn File> {
        file
    }

    /// Returns the entries of `dir`, sorted bytewise by name.
    fn list<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, Vec<Entry>>;

    /// Creates one directory, whose parent must exist. Fails with `Exists` if the name is taken.
    fn create_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()>;

    /// Makes all names inside `dir` durable.
    fn sync_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()>;

    /// Renames a file or directory, replacing a file at `to` atomically. Durable after `sync_dir` of both parents.
    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFut<'a, ()>;

    /// Removes a file, or an empty directory. Open handles stay usable.
    fn remove<'a>(&'a self, path: &'a Path) -> DiskFut<'a, ()>;

    /// Returns the free and total bytes of the file system that contains `path`.
    fn space<'a>(&'a self, path: &'a Path) -> DiskFut<'a, Space>;

    /// Takes an exclusive lock on the file at `path`, which is created if it is missing. Fails with `Locked` if the
    /// lock is held. The lock is released when it is dropped or its process ends.
    fn lock<'a>(&'a self, path: &'a Path) -> DiskFut<'a, DirLock>;

    /// Locks the directory `dir` itself, so that deleting files in it does not affect the lock. Fails with `Locked` if
    /// it is already held. If `dir` is moved or replaced while the lock is held, every operation on a path below it
    /// fails; see [`DiskError::is_stale`].
    ///
    /// The default does nothing, which suits disks that no other process can change, as in a simulation.
    fn hold_dir<'a>(&'a self, _dir: &'a Path) -> DiskFut<'a, DirLock> {
        Box::pin(async { Ok(DirLock::new(Box::new(()))) })
    }

    /// Returns the unresolved target of the symbolic link at `path`, or `None` if `path` is missing or not a link.
    fn read_link<'a>(&'a self, _path: &'a Path) -> DiskFut<'a, Option<PathBuf>> {
        Box::pin(async { Ok(None) })
    }

    /// Copies the mode and POSIX ACL of `from` to the file `to`, and also the owner and group if this process is
    /// permitted to.
    ///
    /// Does nothing on disks without file modes, such as the simulated disk.
    fn copy_permissions<'a>(&'a self, _from: &'a Path, _to: &'a Path) -> DiskFut<'a, ()> {
        Box::pin(async { Ok(()) })
    }
}

/// An open file. A handle refers to the file rather than its name, so it stays valid after a rename or removal.
///
/// The contract of `Disk` defines visibility, durability, poisoning and cancellation for these methods.
#[expect(clippy::len_without_is_empty, reason = "`len` is async, and no caller needs `is_empty`")]
pub trait File: Send + Sync {
    /// Reads `buf.len()` bytes at `offset`. Returns the buffer, truncated to the bytes read, and their count. A read is
    /// short only at the end of the file.
    fn read_at(&self, buf: BytesMut, offset: u64) -> Fut<'_, (BytesMut, Result<usize, DiskError>)>;

    /// Reads from the page cache and never waits. Returns `Ok(None)` if the data would have to come from the device. A
    /// read is short only at the end of the file.
    ///
    /// # Errors
    /// Fails in the same cases as `read_at`.
    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> Result<Option<usize>, DiskError>;

    /// Writes all of `bufs` contiguously at `offset`. After an error, the bytes in that range are undefined and all
    /// others are intact. An error of kind `Io` poisons the file.
    fn write_all_at(&self, bufs: Vec<Bytes>, offset: u64) -> DiskFut<'_, ()>;

    /// Makes the file length, and every write that completed before this call, durable (fdatasync). A failure poisons
    /// the file and is never retried.
    fn sync_data(&self) -> DiskFut<'_, ()>;

    /// Starts a [`File::write_all_at`] followed by a [`File::sync_data`], so that the caller can do other work before
    /// awaiting the result. The I/O may start at this call or at the first poll. If the future is dropped early, some
    /// or all of the I/O may still happen, but never after a [`DirLock`] of this disk is released.
    fn begin_durable_write(&self, write: Box<dyn DurableWrite>, offset: u64) -> DiskFut<'_, ()> {
        Box::pin(async move {
            let mut write = write;
            self.write_all_at(write.make(), offset).await?;
            self.sync_data().await?;
            write.stored();
            Ok(())
        })
    }

    /// Reserves space up to `len` and extends the file with zeros; never shrinks.
    fn allocate(&self, len: u64) -> DiskFut<'_, ()>;

    /// Makes `len` bytes at `offset` read as zeros; extends the file if the range ends beyond it.
    fn zero_range(&self, offset: u64, len: u64) -> DiskFut<'_, ()>;

    /// Returns the file's length in bytes.
    fn len(&self) -> DiskFut<'_, u64>;

    /// Truncates the file to `len` bytes, or extends it with zeros.
    fn set_len(&self, len: u64) -> DiskFut<'_, ()>;
}

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenOptions {
    /// Whether the file must already exist, must be new, or is created if it is missing.
    pub mode: OpenMode,
    /// Whether writes are allowed.
    pub write: bool,
    /// Whether reads should bypass the page cache. This is only a hint: reads may still return data that a failed sync
    /// left in memory only, so correctness must not depend on it.
    pub direct: bool,
}

impl OpenOptions {
    /// Opens an existing file for reading.
    pub const READ: Self = Self { mode: OpenMode::Existing, write: false, direct: false };
    /// Opens an existing file for reading and writing.
    pub const WRITE: Self = Self { mode: OpenMode::Existing, write: true, direct: false };
    /// Creates a file that must not exist yet.
    pub const CREATE_NEW: Self = Self { mode: OpenMode::CreateNew, write: true, direct: false };
    /// Opens a file for reading and writing, and creates it if it is missing.
    pub const OPEN_OR_CREATE: Self =
        Self { mode: OpenMode::OpenOrCreate, write: true, direct: false };
}

/// Whether `open` requires an existing file or creates one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// Fails with `NotFound` if the file is missing.
    Existing,
    /// Creates the file, and fails with `Exists` if it already exists.
    CreateNew,
    /// Creates the file if it is missing.
    OpenOrCreate,
}

/// A directory entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// File name without its directory.
    pub name: String,
    /// Whether the entry is a file or a directory.
    pub kind: EntryKind,
    /// Length in bytes; 0 for directories.
    pub len: u64,
}

/// The type of a directory entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    /// A regular file.
    File,
    /// A directory.
    Dir,
}

/// Size of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// Bytes an unprivileged process may still use.
    pub free_bytes: u64,
    /// The total capacity in bytes.
    pub total_bytes: u64,
}

/// An exclusive lock, which is released when it is dropped or its process ends.
pub struct DirLock {
    _held: Box<dyn Send + Sync>,
}

impl DirLock {
    /// Wraps a guard that releases the lock when it is dropped.
    pub fn new(held: Box<dyn Send + Sync>) -> Self {
        Self { _held: held }
    }
}

impl fmt::Debug for DirLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DirLock")
    }
}

/// A failed disk operation, with its path and its errno, if any.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{op} {path}{at}: {cause}", path = path.display(), at = display_offset(*offset), cause = display_cause(*op, *kind, *errno))]
pub struct DiskError {
    /// The operation that failed.
    pub op: DiskOp,
    /// The affected file or directory.
    pub path: PathBuf,
    /// The byte offset, for operations that have one.
    pub offset: Option<u64>,
    /// The category of the error.
    pub kind: DiskErrorKind,
    /// The system's error number.
    pub errno: Option<i32>,
}

impl DiskError {
    /// Returns whether a read failed with a device error, which may be transient or permanent.
    pub fn is_unreadable(&self) -> bool {
        self.op == DiskOp::Read && self.kind == DiskErrorKind::Io
    }

    /// Returns whether the process or the system is out of file descriptors. The operation had no effect, and can
    /// succeed once other files are closed.
    pub fn lacks_handles(&self) -> bool {
        const ENFILE: i32 = 23;
        const EMFILE: i32 = 24;
        matches!(self.errno, Some(ENFILE | EMFILE))
    }

    /// Returns whether the locked directory was moved or replaced. The operation had no effect.
    pub fn is_stale(&self) -> bool {
        const ESTALE: i32 = 116;
        self.errno == Some(ESTALE)
    }

    /// Returns whether the file would exceed the process's file size limit. The operation had no effect, and retrying
    /// does not help.
    pub fn exceeds_file_size(&self) -> bool {
        const EFBIG: i32 = 27;
        self.errno == Some(EFBIG)
    }

    /// Returns whether the file system does not support syncing directories, like some network and FUSE mounts.
    /// Retrying does not help.
    pub fn cannot_sync_directories(&self) -> bool {
        is_dir_sync_unsupported(self.op, self.errno)
    }
}

fn is_dir_sync_unsupported(op: DiskOp, errno: Option<i32>) -> bool {
    let unsupported = [Errno::INVAL, Errno::NOTSUP, Errno::OPNOTSUPP, Errno::NOSYS];
    op == DiskOp::SyncDir && unsupported.iter().any(|it| errno == Some(it.raw_os_error()))
}

fn display_offset(offset: Option<u64>) -> String {
    offset.map(|at| format!(" at offset {at}")).unwrap_or_default()
}

fn display_cause(op: DiskOp, kind: DiskErrorKind, errno: Option<i32>) -> String {
    match (kind, errno) {
        (_, Some(n)) if is_dir_sync_unsupported(op, errno) => format!(
            "this file system cannot sync directories (os error {n}), so a power loss could lose new files; use a directory \
             on a local file system such as ext4 or XFS"
        ),
        (DiskErrorKind::ReadOnly, Some(n)) if matches!(op, DiskOp::Lock | DiskOp::CreateDir) => {
            format!(
                "{kind} (os error {n}); check that this user may write to the directory, and that its disk is not mounted \
                 read-only"
            )
        }
        // Use the system's message, such as "Not a directory", because `Other` only prints "failed".
        (DiskErrorKind::Other, Some(n)) => std::io::Error::from_raw_os_error(n).to_string(),
        (_, Some(n)) => format!("{kind} (os error {n})"),
        (_, None) => kind.to_string(),
    }
}

/// A disk operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "each is the name of a method of Disk or File")]
pub enum DiskOp {
    Open,
    List,
    CreateDir,
    SyncDir,
    Rename,
    Remove,
    Space,
    Lock,
    Read,
    Write,
    Sync,
    Allocate,
    Zero,
    Len,
    SetLen,
}

impl fmt::Display for DiskOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Open => "open",
            Self::List => "list",
            Self::CreateDir => "create directory",
            Self::SyncDir => "sync directory",
            Self::Rename => "rename",
            Self::Remove => "remove",
            Self::Space => "get free space of",
            Self::Lock => "lock",
            Self::Read => "read",
            Self::Write => "write",
            Self::Sync => "sync",
            Self::Allocate => "allocate",
            Self::Zero => "zero",
            Self::Len => "get length of",
            Self::SetLen => "set length of",
        })
    }
}

/// Class of a disk error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskErrorKind {
    /// The file or directory does not exist.
    NotFound,
    /// The file or directory already exists.
    Exists,
    /// The file system, or the quota, is full.
    NoSpace,
    /// The device failed.
    Io,
    /// Mounted or opened read-only, or not permitted.
    ReadOnly,
    /// Another process holds the lock.
    Locked,
    /// An earlier write or sync of this file failed. Further writes and syncs fail until the process restarts.
    Poisoned,
    /// Anything else; see the errno.
    Other,
}

impl fmt::Display for DiskErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotFound => "not found",
            Self::Exists => "already exists",
            Self::NoSpace => "no space left",
            Self::Io => "input/output error",
            Self::ReadOnly => "read-only or not permitted",
            Self::Locked => "in use by another process",
            Self::Poisoned => "an earlier write or sync failed",
            Self::Other => "failed",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unclassified_errors_display_the_os_message() {
        let text = |kind, errno| {
            let path = PathBuf::from("d/LOCK");
            DiskError { op: DiskOp::Lock, path, offset: None, kind, errno }.to_string()
        };
        let not_a_directory = text(DiskErrorKind::Other, Some(20));
        assert_eq!(not_a_directory, "lock d/LOCK: Not a directory (os error 20)");
        assert_eq!(
            text(DiskErrorKind::NoSpace, Some(28)),
            "lock d/LOCK: no space left (os error 28)"
        );
        assert_eq!(text(DiskErrorKind::Locked, None), "lock d/LOCK: in use by another process");
        assert!(text(DiskErrorKind::ReadOnly, Some(13)).contains("this user may write"));
    }
}
