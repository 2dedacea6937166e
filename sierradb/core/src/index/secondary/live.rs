//! The secondary index of an unsealed segment, which commits extend.

use std::sync::Arc;

use super::memory::MemoryIndex;
use super::purge::RemovedTags;
use super::terms::Terms;
use crate::base::limits::SECONDARY_SAVE_GROWTH;

/// The secondary index of an unsealed segment. It either covers the segment from its first frame, or is absent.
#[derive(Debug)]
pub(crate) struct LiveSecondary {
    /// `None` from startup until a background task has restored it, because a checkpoint does not contain it.
    index: Option<Arc<MemoryIndex>>,
    /// The transactions that were committed while the index is being restored or saved. The segment limits their number.
    deferred: Option<Vec<(u16, u64, Terms)>>,
    /// The length of the segment when the index was last saved.
    saved_len: u64,
}

impl LiveSecondary {
    /// The index of a segment without frames.
    pub(crate) fn empty() -> Self {
        Self { index: Some(Arc::default()), ..Self::missing() }
    }

    /// Creates an absent index, for a segment whose first frames were loaded from a checkpoint.
    pub(crate) fn missing() -> Self {
        Self { index: None, deferred: None, saved_len: 0 }
    }

    /// The index, which lacks the transactions since [`Self::defer`].
    pub(crate) fn index(&self) -> Option<&Arc<MemoryIndex>> {
        self.index.as_ref()
    }

    /// Adds a committed transaction.
    pub(crate) fn push(&mut self, partition: u16, first_sequence: u64, terms: &Terms) {
        if let Some(deferred) = &mut self.deferred {
            deferred.push((partition, first_sequence, terms.clone()));
        } else if let Some(index) = &mut self.index {
            Arc::make_mut(index).push(partition, first_sequence, terms);
        }
    }

    /// Removes tags from the index, whose saved copy is deleted. Returns `false` if it does not have all commits.
    pub(super) fn try_remove(&mut self, tags: RemovedTags) -> bool {
        let Some(index) = self.index.as_mut().filter(|_| self.deferred.is_none()) else {
            return false;
        };
        Arc::make_mut(index).remove(tags);
        self.saved_len = 0;
        true
    }

    /// Sets commits aside until [`Self::resume`], so that the index can be built or read without the lock.
    pub(crate) fn defer(&mut self) {
        self.deferred.get_or_insert_default();
    }

    /// Adds the deferred commits to the index, if there is one.
    pub(crate) fn resume(&mut self) {
        for (partition, first_sequence, terms) in self.deferred.take().unwrap_or_default() {
            self.push(partition, first_sequence, &terms);
        }
    }

    /// Installs an index that ends where the deferred commits begin. Its saved copy covers `saved_len` bytes of the
    /// segment.
    pub(crate) fn restore(&mut self, index: MemoryIndex, saved_len: u64) {
        (self.index, self.saved_len) = (Some(Arc::new(index)), saved_len);
    }

    /// Begins to save the index of a segment of `used_len` bytes, if it has grown enough since the last attempt.
    pub(crate) fn begin_save(
        &mut self,
        used_len: u64,
        min_growth: u64,
    ) -> Option<Arc<MemoryIndex>> {
        let index = self.index.clone().filter(|_| used_len - self.saved_len >= min_growth)?;
        self.saved_len = used_len;
        self.defer();
        Some(index)
    }

    /// The growth of the segment after which its index is saved again. It rises, so that the total work stays linear.
    pub(crate) fn save_interval(&self, min_bytes: u64) -> u64 {
        min_bytes.max(self.saved_len / SECONDARY_SAVE_GROWTH)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.index.as_ref().map_or(0, |index| index.memory_bytes())
    }
}
