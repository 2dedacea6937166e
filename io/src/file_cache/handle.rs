//! A closable handle, which opens its file again when the cache has closed it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use bytes::{Bytes, BytesMut};

use super::FileCache;
use crate::limits::{REOPEN_ATTEMPTS, REOPEN_PAUSE};
use crate::{Disk, DiskError, DiskErrorKind, DiskFut, DiskOp, File, Fut, OpenMode, OpenOptions};

/// The part of a handle that it shares with the cache.
pub(super) struct Slot {
    pub(super) id: u64,
    pub(super) options: OpenOptions,
    state: Mutex<SlotState>,
}

#[derive(Default)]
pub(super) struct SlotState {
    pub(super) path: PathBuf,
    /// Whether `path` still refers to the file. If not, the file is neither closed nor opened again.
    pub(super) has_name: bool,
    pub(super) is_dropped: bool,
    file: Option<Arc<dyn File>>,
    /// The file after the cache has let go of it. It is still open if someone else holds it.
    released: Option<Weak<dyn File>>,
    can_write: bool,
    /// Whether the file was used since the clock hand last passed it.
    is_used: bool,
    /// The numbers of changes that have begun, that have ended, and that a sync has covered.
    begun: u64,
    ended: u64,
    synced: u64,
}

impl SlotState {
    pub(super) fn release(&mut self) -> Option<Arc<dyn File>> {
        self.file.take().inspect(|file| self.released = Some(Arc::downgrade(file)))
    }
}

impl Slot {
    pub(super) fn new(id: u64, path: &Path, options: OpenOptions) -> Self {
        let state = SlotState { path: path.to_owned(), has_name: true, ..SlotState::default() };
        Self { id, options, state: Mutex::new(state) }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, SlotState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the file out, unless it is pinned, has unsynced changes, or was used since the last call.
    pub(super) fn take_if_idle(&self) -> Option<Arc<dyn File>> {
        let mut state = self.state();
        if std::mem::take(&mut state.is_used) || !state.has_name || state.synced < state.begun {
            return None;
        }
        state.release()
    }

    fn file_if_open(&self, write: bool) -> Option<Arc<dyn File>> {
        let mut state = self.state();
        state.is_used = true;
        if write && !state.can_write {
            return None;
        }
        state.file.clone().or_else(|| state.released.as_ref()?.upgrade())
    }
}

impl FileCache {
    pub(super) async fn get_or_open(
        &self,
        slot: &Arc<Slot>,
        write: bool,
    ) -> Result<Arc<dyn File>, DiskError> {
        if let Some(file) = slot.file_if_open(write) {
            return Ok(file);
        }
        // A reader asks for no write access, because only a thread that may block can open a file for writing.
        let options = OpenOptions { mode: OpenMode::Existing, write, ..slot.options };
        let path = slot.state().path.clone();
        let opened = self.reopen(&path, options).await;
        // Hold the admitted file, because another thread may evict it at once.
        let _admitted = opened.as_ref().ok().and_then(|file| self.insert_file(slot, file, write));
        // The name may have been replaced meanwhile, so only the file in the slot is certainly the right one.
        slot.file_if_open(write).ok_or_else(|| {
            let (op, kind) = (DiskOp::Open, DiskErrorKind::NotFound);
            opened.err().unwrap_or(DiskError { op, path, offset: None, kind, errno: None })
        })
    }

    /// Opens a file. If the process is out of descriptors, it closes other files and waits.
    async fn reopen(&self, path: &Path, options: OpenOptions) -> Result<Arc<dyn File>, DiskError> {
        for _ in 1..REOPEN_ATTEMPTS {
            match self.open(path, options).await {
                Err(error) if error.lacks_handles() => {}
                opened => return opened,
            }
            self.clock.sleep_until(self.clock.now() + REOPEN_PAUSE).await;
        }
        self.open(path, options).await
    }

    /// Stores a file that was just opened in `slot`, unless the slot has lost its name or has a suitable file.
    /// Returns the file that the slot then has.
    pub(super) fn insert_file(
        &self,
        slot: &Arc<Slot>,
        file: &Arc<dyn File>,
        can_write: bool,
    ) -> Option<Arc<dyn File>> {
        let mut files = self.files();
        let mut closed = files.shrink_to(self.capacity - 1);
        let mut state = slot.state();
        let mut kept = state.file.take().or_else(|| state.released.as_ref()?.upgrade());
        if state.has_name && (kept.is_none() || (can_write && !state.can_write)) {
            closed.extend(kept.replace(Arc::clone(file)));
            state.can_write = can_write;
        }
        if kept.is_some() && !state.is_dropped {
            state.file.clone_from(&kept);
            files.open.insert(slot.id, Arc::clone(slot));
        }
        drop((state, files));
        kept
    }

    /// Takes the file of `slot` back into the cache, if it is still open.
    pub(super) fn reinsert_file(&self, slot: &Arc<Slot>) {
        let is_cached = slot.state().file.is_some();
        if !is_cached && let Some(file) = slot.file_if_open(false) {
            self.insert_file(slot, &file, false);
        }
    }
}

/// The [`File`] that the cache hands out.
pub(super) struct Handle {
    pub(super) cache: FileCache,
    pub(super) slot: Arc<Slot>,
}

impl Handle {
    /// Returns the file for a read. A failure to open it counts as a failure of that read.
    async fn file_for_read(&self) -> Result<Arc<dyn File>, DiskError> {
        let file = self.cache.get_or_open(&self.slot, false).await;
        file.map_err(|error| DiskError { op: DiskOp::Read, ..error })
    }

    fn modify(
        &self,
        change: impl for<'f> FnOnce(&'f dyn File) -> DiskFut<'f, ()> + Send + 'static,
    ) -> DiskFut<'_, ()> {
        Box::pin(async move {
            let file = self.cache.get_or_open(&self.slot, self.slot.options.write).await?;
            self.slot.state().begun += 1;
            self.cache.reinsert_file(&self.slot);
            let outcome = change(file.as_ref()).await;
            self.slot.state().ended += 1;
            outcome
        })
    }
}

impl File for Handle {
    fn read_at(
        &self,
        mut buf: BytesMut,
        offset: u64,
    ) -> Fut<'_, (BytesMut, Result<usize, DiskError>)> {
        Box::pin(async move {
            match self.file_for_read().await {
                Ok(file) => file.read_at(buf, offset).await,
                Err(error) => {
                    buf.clear();
                    (buf, Err(error))
                }
            }
        })
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> Result<Option<usize>, DiskError> {
        self.slot.file_if_open(false).map_or(Ok(None), |file| file.try_read_at(buf, offset))
    }

    fn write_all_at(&self, bufs: Vec<Bytes>, offset: u64) -> DiskFut<'_, ()> {
        self.modify(move |file| file.write_all_at(bufs, offset))
    }

    fn sync_data(&self) -> DiskFut<'_, ()> {
        Box::pin(async move {
            let ended = self.slot.state().ended;
            self.cache.get_or_open(&self.slot, self.slot.options.write).await?.sync_data().await?;
            let mut state = self.slot.state();
            state.synced = state.synced.max(ended);
            Ok(())
        })
    }

    fn allocate(&self, len: u64) -> DiskFut<'_, ()> {
        self.modify(move |file| file.allocate(len))
    }

    fn zero_range(&self, offset: u64, len: u64) -> DiskFut<'_, ()> {
        self.modify(move |file| file.zero_range(offset, len))
    }

    fn len(&self) -> DiskFut<'_, u64> {
        Box::pin(async move { self.file_for_read().await?.len().await })
    }

    fn set_len(&self, len: u64) -> DiskFut<'_, ()> {
        self.modify(move |file| file.set_len(len))
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        let mut files = self.cache.files();
        files.set_path(&self.slot, None);
        files.unnamed -= 1;
        files.open.swap_remove(&self.slot.id);
        self.slot.state().is_dropped = true; // the file closes with the slot, after the lock is released
    }
}
