//! Filtered reads of a partition.

use sierradb_io::site;
use sierradb_protocol::PartitionId;

use super::database::Database;
use crate::base::error::ReadError;
use crate::base::event::ReadRange;
use crate::base::limits::SEARCH_WORK;
use crate::base::search_query::{Matches, Search};

impl Database {
    /// Reads the events of a partition that `search` looks for, oldest first. The direction of `range` is ignored.
    ///
    /// Each call does a bounded amount of work. Continue from [`Matches::next`] until [`Matches::has_more`] is false.
    ///
    /// # Errors
    /// [`ReadError`] if the search cannot get past the start of the range. If it meets corruption later, the page ends there
    /// and has `has_more` set.
    pub async fn search(
        &self,
        partition: PartitionId,
        search: &Search,
        range: ReadRange,
    ) -> Result<Matches, ReadError> {
        let work = self.store.io.knob(site!("search.work"), SEARCH_WORK, 4);
        self.bucket_or_error(partition)?.search(partition, self.showing, search, range, work).await
    }
}
