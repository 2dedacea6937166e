//! Runs a linearizable filtered read: locally if this node has a healthy replica, otherwise on a node that has one.

use std::sync::Arc;

use sierradb::internal::Engine;
use sierradb::{Matches, PartitionId, ReadError, ReadRange, Search};
use sierradb_io::site;

use super::ReadMode;
use super::router::{ReadRouter, all_failed_error};
use crate::base::limits::{PEER_READ_TIME, SLOW_SEARCH_EVENTS};
use crate::message::{ReadReply, ReadRequest, WireSearch};

impl ReadRouter {
    pub(crate) async fn search(
        self: &Arc<Self>,
        mode: ReadMode,
        partition: PartitionId,
        search: &Search,
        range: ReadRange,
        shows_trimmed: bool,
    ) -> Result<Matches, ReadError> {
        let with_trimmed = shows_trimmed.then(|| self.cx.database.with_trimmed());
        let database = with_trimmed.as_ref().unwrap_or(&self.cx.database);
        let here = match self.catch_up(mode, partition).await {
            Ok(()) => database.search(partition, search, range).await,
            Err(error) => Err(error),
        };
        let Err(error) = here else { return here };
        let question = {
            let (partition, search, range) = (partition.get(), search.into(), range.into());
            match shows_trimmed {
                true => ReadRequest::SearchWithTrimmed { partition, search, range },
                false => ReadRequest::Search { partition, search, range },
            }
        };
        match self.forward_read(partition, question).await {
            Some(ReadReply::Matches(matches)) => Ok(matches.into()),
            Some(ReadReply::CountedMatches { matches, scanned_bytes }) => {
                let mut matches = Matches::from(matches);
                matches.scanned_bytes = scanned_bytes as usize;
                Ok(matches)
            }
            Some(ReadReply::Failed(cause)) => Err(all_failed_error(error, cause)),
            Some(_) | None => Err(error),
        }
    }

    /// Runs a search on behalf of another node. If the disk is too slow to finish before the caller's timeout, searches
    /// only the start of the range.
    pub(super) async fn search_for_peer(
        &self,
        database: &Engine,
        partition: PartitionId,
        search: WireSearch,
        range: ReadRange,
        is_counted: bool,
    ) -> Result<ReadReply, ReadError> {
        let Some(search) = search.into_search() else {
            return Ok(ReadReply::Failed("the search exceeds a limit".to_owned()));
        };
        self.await_read_index(partition, false).await?;
        let whole = database.search(partition, &search, range);
        let matches = match self.cx.io.timeout(PEER_READ_TIME, whole).await {
            Some(matches) => matches?,
            None => {
                self.cx.io.mark(site!("search.cut_by_time"));
                let end = range.end.min(range.start.saturating_add(SLOW_SEARCH_EVENTS - 1));
                let start = ReadRange { end, ..range };
                let mut matches = database.search(partition, &search, start).await?;
                matches.has_more |= end < range.end && matches.next > end;
                matches
            }
        };
        let scanned_bytes = u32::try_from(matches.scanned_bytes).unwrap_or(u32::MAX);
        Ok(match is_counted {
            true => ReadReply::CountedMatches { matches: matches.into(), scanned_bytes },
            false => ReadReply::Matches(matches.into()),
        })
    }
}
