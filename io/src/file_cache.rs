//! A disk wrapper that bounds the number of open files, however many handles exist.
//!
//! A [closable](Disk::closable) handle remembers its path. The cache closes idle files in CLOCK order, and a handle
//! opens its file again at its next use. Other handles pass through unchanged.
//!
//! # Invariants
//! - A handle never switches to another file. Before its name is replaced or removed, the file is *pinned*: it stays
//!   open until the handle is dropped.
//! - A file with unsynced changes stays open, so that its sync reports any failed writeback.
//! - No lock is held during I/O, which includes closing a file.

mod handle;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use self::handle::{Handle, Slot};
use crate::limits::{MIN_CLOSABLE_FILES, PINNED_FILES};
use crate::{
    Clock, DirLock, Disk, DiskError, DiskErrorKind, DiskFut, Entry, File, Map, OpenOptions, Space,
    map,
};

/// Implements [`Disk::closable`] on top of another disk.
#[derive(Clone)]
pub(crate) struct FileCache {
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    capacity: usize,
    files: Arc<Mutex<FileTable>>,
}

/// The handles of a cache. This is locked before any slot.
struct FileTable {
    next_id: u64,
    /// The handles whose files still have their names, by path and id.
    named: BTreeMap<(PathBuf, u64), Arc<Slot>>,
    /// The handles whose files are open, by id.
    open: Map<u64, Arc<Slot>>,
    hand: usize,
    /// The number of handles whose files have lost their names.
    unnamed: usize,
    /// The paths that are being replaced or removed.
    changing: Vec<PathBuf>,
}

impl FileTable {
    fn slots_at(&self, path: &Path) -> Vec<Arc<Slot>> {
        let all = (path.to_owned(), 0)..=(path.to_owned(), u64::MAX);
        self.named.range(all).map(|(_, slot)| Arc::clone(slot)).collect()
    }

    fn set_path(&mut self, slot: &Arc<Slot>, path: Option<&Path>) {
        let mut state = slot.state();
        if state.is_dropped {
            return;
        }
        self.unnamed -= usize::from(self.named.remove(&(state.path.clone(), slot.id)).is_none());
        state.has_name = path.is_some();
        match path {
            Some(path) => {
                path.clone_into(&mut state.path);
                self.named.insert((path.to_owned(), slot.id), Arc::clone(slot));
            }
            None => self.unnamed += 1,
        }
    }

    /// Takes idle files out until `count` are left. The caller drops them once it has released the lock.
    fn shrink_to(&mut self, count: usize) -> Vec<Arc<dyn File>> {
        let mut closed = Vec::new();
        for _ in 0..2 * self.open.len() {
            if self.open.len() <= count {
                break;
            }
            self.hand = (self.hand + 1) % self.open.len();
            if let Some(file) = self.open.get_index(self.hand).and_then(|it| it.1.take_if_idle()) {
                self.open.swap_remove_index(self.hand);
                closed.push(file);
            }
        }
        closed
    }
}

/// Lists a path in [`FileTable::changing`] until it is dropped.
struct PathChangeGuard<'a>(&'a FileCache, &'a Path);

impl Drop for PathChangeGuard<'_> {
    fn drop(&mut self) {
        let changing = &mut self.0.files().changing;
        if let Some(at) = changing.iter().position(|it| it == self.1) {
            changing.swap_remove(at);
        }
    }
}

impl FileCache {
    /// Creates a cache that keeps up to `capacity` closable files of `disk` open.
    pub(crate) fn new(disk: Arc<dyn Disk>, clock: Arc<dyn Clock>, capacity: u64) -> Self {
        let (named, changing) = Default::default();
        let files = FileTable { next_id: 0, named, open: map(0), hand: 0, unnamed: 0, changing };
        let capacity = usize::try_from(capacity.max(MIN_CLOSABLE_FILES)).unwrap_or(usize::MAX);
        Self { disk, clock, capacity, files: Arc::new(Mutex::new(files)) }
    }

    fn files(&self) -> MutexGuard<'_, FileTable> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates a handle whose file is not open yet. Returns `None` while `path` is being replaced or removed, because
    /// the handle would miss its pin.
    fn register(&self, path: &Path, options: OpenOptions) -> Option<Handle> {
        let mut files = self.files();
        if files.changing.iter().any(|it| it == path) {
            return None;
        }
        files.next_id += 1;
        let slot = Arc::new(Slot::new(files.next_id, path, options));
        files.named.insert((path.to_owned(), slot.id), Arc::clone(&slot));
        Some(Handle { cache: self.clone(), slot })
    }

    /// Pins the file at `path` in all its handles, and then runs `change`, which replaces or removes that name.
    ///
    /// A removal must not fail for lack of descriptors, and may affect all files of a directory. So with `is_removal`,
    /// a file is pinned only if that is possible within [`PINNED_FILES`]. Otherwise its handle stops working.
    async fn unlink(
        &self,
        path: &Path,
        is_removal: bool,
        change: DiskFut<'_, ()>,
    ) -> Result<(), DiskError> {
        self.files().changing.push(path.to_owned());
        let (_changing, slots) = (PathChangeGuard(self, path), self.files().slots_at(path));
        let mut opened = Vec::new();
        let is_wanted = !is_removal || self.files().unnamed < PINNED_FILES.max(self.capacity / 2);
        for slot in slots.iter().filter(|_| is_wanted) {
            // The handle stays in use if a replacement fails, so it keeps its write access.
            match self.get_or_open(slot, slot.options.write && !is_removal).await {
                Ok(file) => opened.push(file),
                Err(error) if is_removal || error.kind == DiskErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        for slot in &slots {
            self.files().set_path(slot, None);
            if is_wanted {
                self.reinsert_file(slot); // the cache may have let go of the file, but `opened` still holds it
            } else {
                self.files().open.swap_remove(&slot.id);
                opened.extend(slot.state().release());
            }
        }
        let outcome = change.await;
        // After a device error, the name may refer to either file.
        if outcome.as_ref().is_err_and(|error| error.kind != DiskErrorKind::Io) {
            slots.iter().for_each(|slot| self.files().set_path(slot, Some(path)));
        }
        outcome
    }
}

impl Disk for FileCache {
    fn open_closable<'a>(
        &'a self,
        path: &'a Path,
        options: OpenOptions,
    ) -> DiskFut<'a, Arc<dyn File>> {
        Box::pin(async move {
            let Some(handle) = self.register(path, options) else {
                return self.open(path, options).await;
            };
            let file = self.open(path, options).await?;
            self.insert_file(&handle.slot, &file, options.write);
            Ok(if handle.slot.state().has_name { Arc::new(handle) } else { file })
        })
    }

    fn closable(&self, file: Arc<dyn File>, path: &Path) -> Arc<dyn File> {
        let Some(handle) = self.register(path, OpenOptions::WRITE) else { return file };
        self.insert_file(&handle.slot, &file, true);
        Arc::new(handle)
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFut<'a, ()> {
        Box::pin(async move {
            self.unlink(to, false, self.disk.rename(from, to)).await?;
            let mut files = self.files();
            files.slots_at(from).iter().for_each(|slot| files.set_path(slot, Some(to)));
            Ok(())
        })
    }

    fn remove<'a>(&'a self, path: &'a Path) -> DiskFut<'a, ()> {
        Box::pin(self.unlink(path, true, self.disk.remove(path)))
    }

    fn open<'a>(&'a self, path: &'a Path, options: OpenOptions) -> DiskFut<'a, Arc<dyn File>> {
        Box::pin(async move {
            let opened = self.disk.open(path, options).await;
            // Idle files must not keep a log from opening its next segment, so make room for the caller's retry.
            if opened.as_ref().is_err_and(DiskError::lacks_handles) {
                let half = self.files().open.len() / 2;
                let closed = self.files().shrink_to(half);
                drop(closed);
            }
            opened
        })
    }

    fn list<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, Vec<Entry>> {
        self.disk.list(dir)
    }

    fn create_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()> {
        self.disk.create_dir(dir)
    }

    fn sync_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, ()> {
        self.disk.sync_dir(dir)
    }

    fn space<'a>(&'a self, path: &'a Path) -> DiskFut<'a, Space> {
        self.disk.space(path)
    }

    fn lock<'a>(&'a self, path: &'a Path) -> DiskFut<'a, DirLock> {
        self.disk.lock(path)
    }

    fn hold_dir<'a>(&'a self, dir: &'a Path) -> DiskFut<'a, DirLock> {
        self.disk.hold_dir(dir)
    }

    fn read_link<'a>(&'a self, path: &'a Path) -> DiskFut<'a, Option<PathBuf>> {
        self.disk.read_link(path)
    }

    fn copy_permissions<'a>(&'a self, from: &'a Path, to: &'a Path) -> DiskFut<'a, ()> {
        self.disk.copy_permissions(from, to)
    }
}
