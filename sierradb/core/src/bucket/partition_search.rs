//! Searches a partition for filtered reads and append conditions. A search that hits a corrupt index file is retried
//! after the file is rebuilt.

use std::collections::BTreeMap;

use sierradb_io::site;
use sierradb_protocol::PartitionId;

use super::state::Bucket;
use crate::append::planner::conditions::{ConditionSearch, SearchOutcome};
use crate::base::error::ReadError;
use crate::base::event::{EventRecord, ReadRange};
use crate::base::limits::CONDITION_WORK;
use crate::base::search_query::{Matches, Search};
use crate::read;
use crate::read::visibility::ReadMode;

impl Bucket {
    /// Runs [`read::filtered_scan::search`] on a partition, and retries after a corrupt index file has been rebuilt.
    pub(crate) async fn search(
        &self,
        partition: PartitionId,
        showing: ReadMode,
        search: &Search,
        range: ReadRange,
        work: u64,
    ) -> Result<Matches, ReadError> {
        let (visibility, mut attempts) = (self.visibility(partition, showing).await?, 0);
        loop {
            match read::filtered_scan::search(
                &self.segment_set,
                partition,
                &visibility,
                search,
                range,
                work,
            )
            .await
            {
                Err(error) if Box::pin(self.await_rebuild(&error, &mut attempts)).await => {}
                outcome => return outcome,
            }
        }
    }

    /// Finds the first event that violates any condition of a transaction, in one pass with bounded work. `needs` and
    /// the returned map are keyed by each condition's index in the transaction.
    pub(super) async fn search_for_conditions(
        &self,
        partition: PartitionId,
        needs: &BTreeMap<usize, ConditionSearch>,
    ) -> Result<BTreeMap<usize, SearchOutcome>, ReadError> {
        let Some(earliest) = needs.values().min_by_key(|need| need.start) else {
            return Ok(BTreeMap::new());
        };
        let search =
            Search::for_conditions(needs.values().map(|it| (it.selector.clone(), it.start)));
        let search = search.with_key(earliest.key.clone());
        let work = self.io.knob(site!("search.condition_work"), CONDITION_WORK, 16);
        let range = ReadRange::from(earliest.start, 1);
        // A trim does not undo an event, so it must not free a unique name.
        let found = self.search(partition, ReadMode::WithTrimmed, &search, range, work).await?;
        let result = |need: &ConditionSearch| match found.events.first() {
            Some(event) if violates_condition(event, need) => {
                SearchOutcome::Match(event.partition_sequence)
            }
            Some(event) => SearchOutcome::ClearUntil(need.start.max(event.partition_sequence)),
            None => SearchOutcome::ClearUntil(need.start.max(found.next)),
        };
        Ok(needs.iter().map(|(nth, need)| (*nth, result(need))).collect())
    }
}

/// Whether `event`, which must have the transaction's partition key, violates the condition of `need`.
fn violates_condition(event: &EventRecord, need: &ConditionSearch) -> bool {
    let has_tag = |tag: &[u8]| event.tags().any(|it| it == tag);
    event.partition_sequence >= need.start
        && need.selector.matches(&event.stream_id, &event.event_name, has_tag)
}
