//! Runs a linearizable filtered read: locally if this node has a healthy replica, otherwise on a node that has one.
//!
//! An older release cannot search. It is asked for all events instead, and this node filters them.

use std::sync::Arc;

use sierradb::{
    Database, Direction, EventBatch, EventRef, EventVisitor, Matches, PartitionId, ReadError,
    ReadRange, Search,
};
use sierradb_io::site;

use super::ReadMode;
use super::router::{ReadRouter, all_failed_error};
use crate::base::knobs::{UNFILTERED_BYTES, UNFILTERED_EVENTS};
use crate::base::limits::{PEER_READ_TIME, SLOW_SEARCH_EVENTS};
use crate::message::{ReadReply, ReadRequest, WireRange, WireSearch};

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
            Some(ReadReply::Events { events, has_more }) => {
                self.cx.io.mark(site!("search.filtered_here"));
                let events = events.into_iter().map(Into::into).collect();
                Ok(filter_batch(&EventBatch { events, has_more }, search, range))
            }
            Some(ReadReply::Failed(cause)) => Err(all_failed_error(error, cause)),
            Some(_) | None => Err(error),
        }
    }

    /// Runs a search on behalf of another node. If the disk is too slow to finish before the caller's timeout, searches
    /// only the start of the range.
    pub(super) async fn search_for_peer(
        &self,
        database: &Database,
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

/// Returns the range of the unfiltered read that replaces a search of `range` on a node of an older release.
pub(super) fn unfiltered_range(range: WireRange) -> WireRange {
    let max_events = UNFILTERED_EVENTS.get();
    let max_bytes = UNFILTERED_BYTES.get();
    let range = ReadRange { direction: Direction::Forward, max_events, max_bytes, ..range.into() };
    range.into()
}

struct MatchCollector<'a> {
    search: &'a Search,
    range: ReadRange,
    matches: Matches,
    bytes: usize,
    is_full: bool,
}

impl EventVisitor for MatchCollector<'_> {
    fn expect(&mut self, _: usize) {}

    fn event(&mut self, event: &EventRef<'_>) {
        self.matches.scanned_bytes += event.data_len();
        if self.is_full {
            return;
        }
        if self.search.matches(event) {
            let (record, count) = (self.search.record(event), self.matches.events.len());
            self.bytes = self.bytes.saturating_add(record.data_len());
            // The first match is returned whatever its size.
            self.is_full =
                count >= self.range.max_events || count > 0 && self.bytes > self.range.max_bytes;
            if self.is_full {
                return;
            }
            self.matches.events.push(record);
            self.matches.append_times_ns.push(0);
        }
        self.matches.next = event.partition_sequence.saturating_add(1);
    }
}

/// Applies `search` locally to `batch`, the unfiltered events that another node returned for the start of `range`.
fn filter_batch(batch: &EventBatch, search: &Search, range: ReadRange) -> Matches {
    let mut matches = Matches::default();
    matches.next = range.start;
    let mut collector = MatchCollector { search, range, matches, bytes: 0, is_full: false };
    batch.show(&mut collector);
    collector.matches.has_more = collector.is_full || batch.has_more;
    collector.matches
}

#[cfg(test)]
mod tests {
    use sierradb::{EventRecord, Selector};

    use super::*;

    /// Filters events with the sequences 10 to 19, of which 12, 15 and 18 match. Returns the sequences found, the next
    /// position and `has_more`.
    fn found(range: ReadRange, has_more: bool) -> (Vec<u64>, u64, bool) {
        let event = |partition_sequence: u64| EventRecord {
            event_name: if partition_sequence.is_multiple_of(3) { "Paid" } else { "Seen" }.into(),
            ..crate::read::chunks::tests::event(partition_sequence)
        };
        let batch = EventBatch { events: (10..20).map(event).collect(), has_more };
        let matches = filter_batch(&batch, &Search::new(Selector::new().name("Paid")), range);
        let bytes = batch.events.iter().map(EventRecord::data_len).sum::<usize>();
        assert_eq!(matches.scanned_bytes, bytes);
        let sequences = matches.events.iter().map(|event| event.partition_sequence);
        (sequences.collect(), matches.next, matches.has_more)
    }

    #[test]
    fn the_next_position_never_skips_an_unreturned_match() {
        let all = ReadRange::from(10, usize::MAX);
        assert_eq!(found(all, false), (vec![12, 15, 18], 20, false));
        assert_eq!(found(all, true), (vec![12, 15, 18], 20, true));
        assert_eq!(found(ReadRange::from(10, 2), false), (vec![12, 15], 18, true));
        assert_eq!(found(ReadRange { max_bytes: 1, ..all }, false), (vec![12], 15, true));
    }
}
