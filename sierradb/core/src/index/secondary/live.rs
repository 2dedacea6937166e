//! The secondary index of an unsealed segment, which commits extend.

use std::sync::Arc;

use super::memory::MemoryIndex;
use super::purge::RemovedTags;
use super::terms::IndexTerms;
use crate::base::limits::SECONDARY_SAVE_GROWTH;

/// The secondary index of an unsealed segment. It either covers the segment from its first frame, or is absent.
#[derive(Debug)]
pub(crate) struct LiveSecondary {
    /// The in-memory index. Checkpoints do not include it, so after startup it is `None` until a background task has
    /// restored it.
    index: Option<Arc<MemoryIndex>>,
    /// Transactions that were committed while the index was being restored or saved, queued until `resume_updates`
    /// indexes them. The segment size bounds the queue's length.
    deferred: Option<Vec<(u16, u64, IndexTerms)>>,
    /// The length of the segment when the index was last saved, or `None` if nothing is known about the file yet.
    saved_len: Option<u64>,
}

impl LiveSecondary {
    pub(crate) fn empty() -> Self {
        Self { index: Some(Arc::default()), ..Self::missing() }
    }

    /// Creates an absent index, for a segment whose first frames were loaded from a checkpoint.
    pub(crate) fn missing() -> Self {
        Self { index: None, deferred: None, saved_len: None }
    }

    /// Returns the index, if it is loaded. It excludes the transactions queued since [`Self::defer_updates`].
    pub(crate) fn index(&self) -> Option<&Arc<MemoryIndex>> {
        self.index.as_ref()
    }

    /// Adds a committed transaction.
    pub(crate) fn push(&mut self, partition: u16, first_sequence: u64, terms: &IndexTerms) {
        if let Some(deferred) = &mut self.deferred {
            deferred.push((partition, first_sequence, terms.clone()));
        } else if let Some(index) = &mut self.index {
            Arc::make_mut(index).push(partition, first_sequence, terms);
        }
    }

    /// Records that the saved copy of the index is deleted.
    pub(super) fn mark_unsaved(&mut self) {
        self.saved_len = Some(0);
    }

    /// Removes erased tags from the index. Returns `false` without changes if the index is not loaded or updates are
    /// deferred.
    pub(super) fn try_remove(&mut self, tags: RemovedTags) -> bool {
        let Some(index) = self.index.as_mut().filter(|_| self.deferred.is_none()) else {
            return false;
        };
        Arc::make_mut(index).remove(tags);
        true
    }

    /// Queues index updates until [`Self::resume_updates`], so that the index can be rebuilt or saved without holding
    /// the segment lock.
    pub(crate) fn defer_updates(&mut self) {
        self.deferred.get_or_insert_default();
    }

    /// Stops queueing index updates, and applies the queued transactions if the index is loaded.
    pub(crate) fn resume_updates(&mut self) {
        for (partition, first_sequence, terms) in self.deferred.take().unwrap_or_default() {
            self.push(partition, first_sequence, &terms);
        }
    }

    /// Installs a restored index, which must cover all transactions before the deferred ones. `saved_len` is the
    /// segment length that the copy on disk covers, unless it was deleted during the restore.
    pub(crate) fn restore(&mut self, index: MemoryIndex, saved_len: u64) {
        self.index = Some(Arc::new(index));
        self.saved_len.get_or_insert(saved_len);
    }

    /// If the segment, now `used_len` bytes long, has grown by `min_growth` since the last save attempt, defers index
    /// updates and returns the index to save.
    pub(crate) fn begin_save(
        &mut self,
        used_len: u64,
        min_growth: u64,
    ) -> Option<Arc<MemoryIndex>> {
        let saved_len = self.saved_len.unwrap_or(0);
        let index = self.index.clone().filter(|_| used_len - saved_len >= min_growth)?;
        self.saved_len = Some(used_len);
        self.defer_updates();
        Some(index)
    }

    /// Returns how many bytes the segment must grow before its index is saved again. The interval increases with the
    /// segment, so that the total cost of saving stays linear.
    pub(crate) fn save_interval(&self, min_bytes: u64) -> u64 {
        min_bytes.max(self.saved_len.unwrap_or(0) / SECONDARY_SAVE_GROWTH)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.index.as_ref().map_or(0, |index| index.memory_bytes())
    }
}
