//! Searches a partition for a filtered read or a condition, and waits for the rebuild of an index file that it needs.

use sierradb_io::site;
use sierradb_protocol::PartitionId;

use super::running::Bucket;
use crate::append::planner::conditions::{SearchNeed, Searched};
use crate::base::error::ReadError;
use crate::base::event::ReadRange;
use crate::base::limits::CONDITION_WORK;
use crate::base::search::{Matches, Search};
use crate::read;
use crate::read::visibility::Showing;

impl Bucket {
    /// As [`read::search::search`].
    pub(crate) async fn search(
        &self,
        (partition, showing): (PartitionId, Showing),
        search: &Search,
        range: ReadRange,
        work: u64,
    ) -> Result<Matches, ReadError> {
        let (visibility, mut attempts) = (self.visibility(partition, showing).await?, 0);
        loop {
            match read::search::search(
                &self.segment_set,
                (partition, &visibility),
                search,
                range,
                work,
            )
            .await
            {
                Err(error) if self.is_mended(&error, &mut attempts).await => {}
                outcome => return outcome,
            }
        }
    }

    /// Looks for the first event that breaks a condition, with a bounded amount of work.
    pub(super) async fn search_for_condition(
        &self,
        partition: PartitionId,
        need: &SearchNeed,
    ) -> Result<Searched, ReadError> {
        let work = self.io.knob(site!("search.condition_work"), CONDITION_WORK, 16);
        let found = self
            .search(
                (partition, Showing::Visible),
                &need.search,
                ReadRange::from(need.start, 1),
                work,
            )
            .await?;
        let first = found.events.first().map(|event| event.partition_sequence);
        Ok(first.map_or(Searched::ClearUntil(found.next), Searched::Match))
    }
}
