//! A disk wrapper that counts the bytes read during recovery and tracks which files have failed.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::{Bytes, BytesMut};
use sierradb_io::{
    DirLock, Disk, DiskError, DiskFut, DurableWrite, Entry, File, Fut, Io, OpenOptions, Space,
};

use crate::oracle::poison::PoisonedFiles;
use crate::violation::{CheckResult, Violation};

#[derive(Debug, Default)]
struct DiskActivity {
    poison: PoisonedFiles,
    segment_bytes_read: u64,
    violation: Option<Violation>,
}

/// An observer of the disk operations of one boot. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct DiskObserver {
    activity: Arc<Mutex<DiskActivity>>,
}

impl DiskObserver {
    /// Returns a copy of `io` whose disk operations are observed.
    pub fn wrap_io(&self, io: &Io) -> Io {
        let disk = ObservedDisk { world: io.clone(), watch: self.clone() };
        io.clone().with_disk(Arc::new(disk))
    }

    /// Returns the number of bytes read from segment files so far.
    pub fn segment_bytes_read(&self) -> u64 {
        self.activity().segment_bytes_read
    }

    /// Returns whether a write or sync of one of the bucket's segments has failed.
    pub fn is_poisoned(&self, bucket: u16) -> bool {
        self.activity().poison.has_segment_of(bucket)
    }

    /// Checks the disk operations observed so far.
    ///
    /// # Errors
    /// Returns the first violation since the last call.
    pub fn check(&self) -> CheckResult {
        self.activity().violation.take().map_or(Ok(()), Err)
    }

    fn activity(&self) -> MutexGuard<'_, DiskActivity> {
        self.activity.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn before_change(&self, path: &Path, op: &str) {
        let mut heard = self.activity();
        if let Err(violation) = heard.poison.check_writable(path, op) {
            heard.violation.get_or_insert(violation);
        }
    }

    fn after_change(&self, path: &Path, result: &Result<(), DiskError>) {
        if let Err(error) = result
            && error.kind != sierradb_io::DiskErrorKind::NoSpace
            && affects_durability(path)
        {
            self.activity().poison.insert(path);
        }
    }

    fn record_read(&self, path: &Path, bytes: usize) {
        if path.extension().is_some_and(|ext| ext == "seg") {
            self.activity().segment_bytes_read += bytes as u64;
        }
    }
}

/// Returns whether the durability of events depends on this file, which is true for all but index and checkpoint files.
fn affects_durability(path: &Path) -> bool {
    path.extension().is_none_or(|ext| ext != "idx" && ext != "sdx" && ext != "ckp")
}

struct ObservedDisk {
    world: Io,
    watch: DiskObserver,
}

impl Disk for ObservedDisk {
    fn open<'a>(&'a self, path: &'a Path, options: OpenOptions) -> DiskFut<'a, Arc<dyn File>> {
        Box::pin(async move {
            let file = self.world.disk().open(path, options).await?;
            let watched = ObservedFile { file, path: path.to_owned(), watch: self.watch.clone() };
            Ok(Arc::new(watched) as Arc<dyn File>)
        })
    }

    fn list<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, Vec<Entry>> {
        self.world.disk().list(dir)
    }

    fn create_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()> {
        self.world.disk().create_dir(dir)
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()> {
        self.world.disk().sync_dir(dir)
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFut<'a, ()> {
        self.world.disk().rename(from, to)
    }

    fn remove<'a>(&'a self, path: &'a Path) -> DiskFut<'a, ()> {
        self.watch.activity().poison.remove(path);
        self.world.disk().remove(path)
    }

    fn space<'a>(&'a self, path: &'a Path) -> DiskFut<'a, Space> {
        self.world.disk().space(path)
    }

    fn lock<'a>(&'a self, path: &'a Path) -> DiskFut<'a, DirLock> {
        self.world.disk().lock(path)
    }
}

struct ObservedFile {
    file: Arc<dyn File>,
    path: PathBuf,
    watch: DiskObserver,
}

impl ObservedFile {
    fn observe_change<'a>(&'a self, op: &'static str, inner: DiskFut<'a, ()>) -> DiskFut<'a, ()> {
        Box::pin(async move {
            self.watch.before_change(&self.path, op);
            let result = inner.await;
            self.watch.after_change(&self.path, &result);
            result
        })
    }
}

impl File for ObservedFile {
    fn read_at(&self, buf: BytesMut, offset: u64) -> Fut<'_, (BytesMut, Result<usize, DiskError>)> {
        Box::pin(async move {
            let (buf, result) = self.file.read_at(buf, offset).await;
            self.watch.record_read(&self.path, result.as_ref().copied().unwrap_or(0));
            (buf, result)
        })
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> Result<Option<usize>, DiskError> {
        let result = self.file.try_read_at(buf, offset);
        self.watch.record_read(&self.path, result.as_ref().ok().copied().flatten().unwrap_or(0));
        result
    }

    fn write_all_at(&self, bufs: Vec<Bytes>, offset: u64) -> DiskFut<'_, ()> {
        self.observe_change("write", self.file.write_all_at(bufs, offset))
    }

    fn sync_data(&self) -> DiskFut<'_, ()> {
        self.observe_change("sync", self.file.sync_data())
    }

    /// The store cannot call off the sync if another task's sync fails meanwhile, so the file itself must refuse it.
    fn begin_durable_write(
        &self,
        mut write: Box<dyn DurableWrite>,
        offset: u64,
    ) -> DiskFut<'_, ()> {
        Box::pin(async move {
            self.write_all_at(write.make(), offset).await?;
            let allowed = self.watch.activity().poison.check_writable(&self.path, "sync");
            let synced = self.file.sync_data().await;
            if let (Err(violation), Ok(())) = (allowed, &synced) {
                self.watch.activity().violation.get_or_insert(violation);
            }
            self.watch.after_change(&self.path, &synced);
            synced.map(|()| write.stored())
        })
    }

    fn allocate(&self, len: u64) -> DiskFut<'_, ()> {
        self.file.allocate(len)
    }

    fn zero_range(&self, offset: u64, len: u64) -> DiskFut<'_, ()> {
        self.observe_change("zero", self.file.zero_range(offset, len))
    }

    fn len(&self) -> DiskFut<'_, u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> DiskFut<'_, ()> {
        self.file.set_len(len)
    }
}
