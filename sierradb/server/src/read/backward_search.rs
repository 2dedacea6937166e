//! Finds the matches of one partition from the newest to the oldest.
//!
//! Searches only run forwards, so each step searches a span that ends where the previous one began. A span counts only
//! if one bounded search reaches its end. Spans grow while they have too few matches, and a span with too many matches
//! or too much work is bisected. If the index rules out the events in between, the number of steps is therefore
//! logarithmic in the distance to the next match.

use sierradb::internal::TimedEvent;
use sierradb::{EventRecord, Matches, ReadError, ReadRange, Search};
use sierradb_protocol::{PartitionId, Position};

use super::plan::ReadContext;
use crate::base::limits::{SPAN_GROWTH, SPAN_SPARE_EVENTS};
use crate::data::positions::position_of;

pub(super) struct BackwardSearch<'a> {
    reader: &'a ReadContext,
    search: &'a Search,
    partition: PartitionId,
    /// The lowest sequence that has been searched.
    searched: u64,
    /// The matches from `searched` on that are not on the page yet, oldest first. An event that exceeds the partition's
    /// share of memory is dropped, and read again in its turn.
    matches: Vec<(Position, Option<EventRecord>)>,
    /// The length of the next span, or `None` before the first.
    span: Option<u64>,
    /// The start of the last span that one search could not finish.
    dense_from: u64,
    /// The number of trimmed events in the finished spans.
    trimmed: u64,
}

impl<'a> BackwardSearch<'a> {
    /// Starts before the sequence `end`, up to which all events must be committed.
    pub(super) fn new(
        reader: &'a ReadContext,
        search: &'a Search,
        partition: PartitionId,
        end: u64,
    ) -> Self {
        Self {
            reader,
            search,
            partition,
            searched: end,
            matches: Vec::new(),
            span: None,
            dense_from: end,
            trimmed: 0,
        }
    }

    pub(super) fn peek_position(&self) -> Option<Position> {
        self.matches.last().map(|it| it.0)
    }

    /// Returns the sequence before which a later request continues.
    pub(super) fn resume_sequence(&self) -> u64 {
        self.peek_position().map_or(self.searched, |it| it.sequence + 1)
    }

    /// Searches one span for about `wanted` matches. There must be no head, and `resume_sequence` must not be 0.
    pub(super) async fn search_next_span(
        &mut self,
        wanted: usize,
        max_bytes: usize,
    ) -> Result<(), ReadError> {
        let (max_events, wanted) = (2 * wanted + SPAN_SPARE_EVENTS, wanted as u64);
        let (end, len) = (self.searched, self.span.unwrap_or(wanted).clamp(1, self.searched));
        let start = end - len;
        let range = ReadRange { end: end - 1, max_bytes, ..ReadRange::from(start, max_events) };
        let found = match self.search_range(range).await {
            Ok(found) if found.next >= end => found,
            // Bisection also finds the readable events that are newer than a corrupt one.
            Ok(_) | Err(ReadError::Damaged { .. }) if len > 1 => {
                (self.dense_from, self.span) = (start, Some(len / 2));
                return Ok(());
            }
            Ok(_) => return Err(self.reader.database.log_replaced_error(self.partition)),
            Err(error) => return Err(error),
        };
        let longest = match start.saturating_sub(self.dense_from) {
            0 => len.saturating_mul(SPAN_GROWTH),
            left => (left / 2).max(len.min(wanted)),
        };
        let enough = len.saturating_mul(wanted).checked_div(found.events.len() as u64);
        (self.searched, self.span) = (start, Some(enough.map_or(longest, |it| it.min(longest))));
        self.trimmed += found.trimmed;
        let hold =
            |it: TimedEvent| (position_of(&it), (it.1.data_len() <= max_bytes).then_some(it.1));
        self.matches.extend(found.append_times_ns.into_iter().zip(found.events).map(hold));
        Ok(())
    }

    /// Returns the event at the head, or `None` if it had to be read again and a removal has hidden it meanwhile.
    pub(super) async fn peek_event(&mut self) -> Result<Option<EventRecord>, ReadError> {
        let sequence = match self.matches.last_mut() {
            Some((position, None)) => position.sequence,
            held => return Ok(held.and_then(|it| it.1.take())),
        };
        let mut found =
            self.search_range(ReadRange { end: sequence, ..ReadRange::from(sequence, 1) }).await?;
        self.trimmed += found.trimmed;
        Ok(found.events.pop())
    }

    pub(super) fn advance(&mut self) {
        self.matches.pop();
    }

    /// Returns the number of trimmed events between `resume_sequence` and the start of the read.
    pub(super) async fn count_trimmed(&self) -> Result<u64, ReadError> {
        if self.trimmed == 0 {
            return Ok(0);
        }
        let sequences = self.searched..self.resume_sequence();
        let left = self.reader.database.count_trimmed(self.partition, self.search, sequences);
        Ok(self.trimmed.saturating_sub(left.await?))
    }

    async fn search_range(&self, range: ReadRange) -> Result<Matches, ReadError> {
        let store = &self.reader.database;
        let found = Box::pin(store.search(self.partition, self.search, range)).await?;
        if !found.has_more && found.next <= range.end {
            return Err(store.log_replaced_error(self.partition));
        }
        Ok(found)
    }
}
