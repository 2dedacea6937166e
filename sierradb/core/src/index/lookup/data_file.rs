//! The shared handle through which readers access a segment file.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use sierradb_io::File;
use tokio::sync::{Mutex, MutexGuard};

use crate::cache::block_cache::BlockCache;
use crate::cache::cached_file::CachedFile;
use crate::segment::view::SegmentView;

pub(crate) struct DataFile {
    pub(crate) number: u64,
    /// The file behind the block cache, for reading events.
    pub(crate) data: CachedFile,
    /// The uncached file, for scanning, truncating and verifying it.
    pub(crate) raw: Arc<dyn File>,
    /// The same file as `raw`, with the operations for redaction and compaction.
    pub(crate) view: Arc<SegmentView>,
    /// Whether the file is a compacted segment in which one of the two copies of its header or block table is corrupt.
    pub(crate) lacks_copy: AtomicBool,
    rewrite_lock: Mutex<()>,
    has_waiter: AtomicBool,
}

impl DataFile {
    /// Creates the handle for segment `number`. Only its first `stable_end` bytes are final and may be cached.
    pub(crate) fn new(
        number: u64,
        view: Arc<SegmentView>,
        cache: Arc<BlockCache>,
        stable_end: u64,
    ) -> Arc<Self> {
        let raw: Arc<dyn File> = view.clone();
        let data = CachedFile::new(Arc::clone(&view), cache, stable_end);
        Arc::new(Self {
            number,
            data,
            raw,
            view,
            lacks_copy: AtomicBool::new(false),
            rewrite_lock: Mutex::new(()),
            has_waiter: AtomicBool::new(false),
        })
    }

    /// Takes the lock for changing committed frames, which redaction, compaction and repair need. Reads and appends
    /// never wait for it.
    pub(crate) async fn lock_for_rewrite(&self) -> MutexGuard<'_, ()> {
        self.has_waiter.store(true, Ordering::Release);
        let turn = self.rewrite_lock.lock().await;
        self.has_waiter.store(false, Ordering::Release);
        turn
    }

    /// Whether another task has requested the rewrite lock since it was last acquired.
    pub(crate) fn has_rewrite_waiter(&self) -> bool {
        self.has_waiter.load(Ordering::Acquire)
    }
}

impl fmt::Debug for DataFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DataFile").field("number", &self.number).finish_non_exhaustive()
    }
}
