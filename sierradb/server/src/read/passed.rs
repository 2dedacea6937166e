//! Counts the trimmed events that an ordered read with a filter has passed.
//!
//! A search reports one count for all that it has examined, but the merge may use only its first matches. That part is
//! then searched again, so that the next page does not count the same events a second time.

use std::collections::BTreeMap;
use std::ops::Range;

use sierradb::{ReadError, ReadRange, Search};
use sierradb_protocol::PartitionId;

use crate::base::limits::{SUBSCRIPTION_BATCH_BYTES, SUBSCRIPTION_BATCH_EVENTS};
use crate::data::store::Store;

/// The trimmed events of one merge.
#[derive(Default)]
pub(super) struct Passed {
    /// The number of trimmed events before the merge's current positions.
    pub(super) trimmed: u64,
    /// The sequences and the count of the last search in each partition, if it met trimmed events.
    searched: BTreeMap<PartitionId, (Range<u64>, u64)>,
}

impl Passed {
    /// Records a search. The previous one of the partition must have been [settled](Self::settle).
    pub(super) fn add(&mut self, partition: PartitionId, sequences: Range<u64>, trimmed: u64) {
        if trimmed > 0 {
            self.searched.insert(partition, (sequences, trimmed));
        }
    }

    /// Counts the part of the last search that lies before `next`. An error changes nothing.
    pub(super) async fn settle(
        &mut self,
        store: &Store,
        search: &Search,
        partition: PartitionId,
        next: u64,
    ) -> Result<(), ReadError> {
        let Some((sequences, trimmed)) = self.searched.get(&partition) else { return Ok(()) };
        let (mut start, mut trimmed) =
            if next >= sequences.end { (next, *trimmed) } else { (sequences.start, 0) };
        while start < next {
            let range = ReadRange::from(start, SUBSCRIPTION_BATCH_EVENTS);
            let range = ReadRange { end: next - 1, max_bytes: SUBSCRIPTION_BATCH_BYTES, ..range };
            let found = Box::pin(store.search(partition, search, range)).await?;
            trimmed += found.trimmed;
            start = if found.has_more { found.next } else { next };
        }
        self.searched.remove(&partition);
        self.trimmed += trimmed;
        Ok(())
    }
}
