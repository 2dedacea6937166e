//! Counts the trimmed events that a filtered, ordered read has skipped.
//!
//! A search reports one trimmed count for the whole range that it examined, but the page may end in the middle of that
//! range. The consumed part of the range is then searched again to get its own count, so that the next page does not
//! count the same events twice.

use std::collections::BTreeMap;
use std::ops::Range;

use sierradb::{ReadError, Search};
use sierradb_protocol::PartitionId;

use crate::data::store::Store;

#[derive(Default)]
pub(super) struct TrimCounter {
    /// The number of trimmed events before the merge's current positions.
    pub(super) trimmed: u64,
    /// For each partition whose last search skipped trimmed events: the searched range of sequences, and the number of
    /// trimmed events in it.
    searched: BTreeMap<PartitionId, (Range<u64>, u64)>,
}

impl TrimCounter {
    /// Records that a search of `sequences` skipped `trimmed` events. Call [`count_up_to`](Self::count_up_to) for the partition's
    /// previous search first.
    pub(super) fn add(&mut self, partition: PartitionId, sequences: Range<u64>, trimmed: u64) {
        if trimmed > 0 {
            self.searched.insert(partition, (sequences, trimmed));
        }
    }

    /// Adds to `self.trimmed` the trimmed events that the partition's last search skipped before sequence `next`. On
    /// error, the state is unchanged.
    pub(super) async fn count_up_to(
        &mut self,
        store: &Store,
        search: &Search,
        partition: PartitionId,
        next: u64,
    ) -> Result<(), ReadError> {
        let Some((sequences, trimmed)) = self.searched.get(&partition) else { return Ok(()) };
        let trimmed = match next >= sequences.end {
            true => *trimmed,
            false => store.count_trimmed(partition, search, sequences.start..next).await?,
        };
        self.searched.remove(&partition);
        self.trimmed += trimmed;
        Ok(())
    }
}
