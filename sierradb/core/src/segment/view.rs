//! Gives readers a consistent view of a segment while its file is redacted in place or replaced by a compacted file.
//!
//! # Invariant
//! A single read returns each frame either entirely before or entirely after a change. A frame assembled from several
//! reads can mix old and new bytes, so the reader must reread it in one piece before reporting corruption.

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};

use bytes::{Bytes, BytesMut};
use sierradb_io::{DiskError, DiskFut, File, Fut};

use super::compacted::CompactedFile;
use super::patch::{FramePatch, overlapping};

/// A segment file that is always read at its uncompacted offsets, even if it is compacted on disk.
pub(crate) struct SegmentView {
    state: RwLock<Arc<ViewState>>,
}

#[derive(Clone)]
struct ViewState {
    file: Arc<dyn File>,
    /// `file` as its concrete type, if the segment is compacted.
    compacted: Option<Arc<CompactedFile>>,
    /// Redaction patches that may not be fully written to the file yet, sorted by offset. Reads apply them in memory.
    patches: Arc<[FramePatch]>,
    /// A counter that is incremented whenever the file or the patches are replaced.
    generation: u64,
}

impl ViewState {
    fn patch(&self, bytes: &mut [u8], offset: u64) {
        for frame in overlapping(&self.patches, offset..offset.saturating_add(bytes.len() as u64)) {
            frame.apply(bytes, offset);
        }
    }
}

impl SegmentView {
    /// Creates a view of an uncompacted segment file.
    pub(crate) fn new(file: Arc<dyn File>) -> Arc<Self> {
        let state = ViewState { file, compacted: None, patches: Arc::default(), generation: 0 };
        Arc::new(Self { state: RwLock::new(Arc::new(state)) })
    }

    pub(crate) fn compacted(&self) -> Option<Arc<CompactedFile>> {
        self.state.read().unwrap_or_else(PoisonError::into_inner).compacted.clone()
    }

    /// Returns how many times the view's file or patches have been replaced.
    pub(crate) fn generation(&self) -> u64 {
        self.state.read().unwrap_or_else(PoisonError::into_inner).generation
    }

    /// Replaces the redaction patches that all later reads apply to the file's bytes.
    pub(crate) fn set_patches(&self, patches: Arc<[FramePatch]>) {
        self.update(|state| state.patches = patches);
    }

    pub(crate) fn switch_to_compacted(&self, file: Arc<CompactedFile>) {
        self.update(|state| (state.compacted, state.file) = (Some(Arc::clone(&file)), file));
    }

    pub(crate) fn switch_to_plain(&self, file: Arc<dyn File>) {
        self.update(|state| (state.compacted, state.file) = (None, file));
    }

    fn update(&self, change: impl FnOnce(&mut ViewState)) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        let mut new = ViewState { generation: state.generation + 1, ..ViewState::clone(&state) };
        change(&mut new);
        let old = std::mem::replace(&mut *state, Arc::new(new));
        drop(state);
        drop(old); // outside the lock, because closing a replaced file frees its blocks
    }

    fn state(&self) -> Arc<ViewState> {
        Arc::clone(&self.state.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl File for SegmentView {
    fn read_at(
        &self,
        mut buf: BytesMut,
        offset: u64,
    ) -> Fut<'_, (BytesMut, Result<usize, DiskError>)> {
        Box::pin(async move {
            let len = buf.len();
            // Retry if the file or the patches were replaced during the read. Retries are rare, because each
            // replacement waits for at least one sync.
            loop {
                let state = self.state();
                let (mut bytes, read) = state.file.read_at(buf, offset).await;
                if read.is_err() || state.generation == self.generation() {
                    state.patch(&mut bytes, offset);
                    return (bytes, read);
                }
                bytes.resize(len, 0);
                buf = bytes;
            }
        })
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> Result<Option<usize>, DiskError> {
        let state = self.state();
        let count = state.file.try_read_at(buf, offset)?;
        state.patch(buf, offset);
        Ok(count.filter(|_| state.generation == self.generation()))
    }

    fn write_all_at(&self, bufs: Vec<Bytes>, offset: u64) -> DiskFut<'_, ()> {
        Box::pin(async move { self.state().file.write_all_at(bufs, offset).await })
    }

    fn sync_data(&self) -> DiskFut<'_, ()> {
        Box::pin(async move { self.state().file.sync_data().await })
    }

    fn allocate(&self, len: u64) -> DiskFut<'_, ()> {
        Box::pin(async move { self.state().file.allocate(len).await })
    }

    fn zero_range(&self, offset: u64, len: u64) -> DiskFut<'_, ()> {
        Box::pin(async move { self.state().file.zero_range(offset, len).await })
    }

    fn len(&self) -> DiskFut<'_, u64> {
        Box::pin(async move { self.state().file.len().await })
    }

    fn set_len(&self, len: u64) -> DiskFut<'_, ()> {
        Box::pin(async move { self.state().file.set_len(len).await })
    }
}

impl fmt::Debug for SegmentView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SegmentView").finish_non_exhaustive()
    }
}
