//! Supports a search by partition key: finds the sequences of the stream whose default key is the searched key. The
//! secondary index does not list that stream's events under the key.

use std::collections::VecDeque;

use sierradb_protocol::{PartitionId, StreamId};

use super::candidates::{ScanStep, WorkBudget};
use super::scan::visit_stream;
use super::visibility::Visibility;
use crate::base::error::ReadError;
use crate::base::event::{Direction, EventRef, EventVisitor, ReadRange};
use crate::base::knobs::SEARCH_OWN_STREAM_EVENTS;
use crate::index::lookup::SegmentSet;

/// A cursor over the partition sequences of one stream's events.
pub(super) struct StreamCursor<'a> {
    segment_set: &'a SegmentSet,
    partition: PartitionId,
    stream_id: &'a StreamId,
    /// The partition sequences of the stream's next events, buffered until the search moves past them.
    ahead: VecDeque<u64>,
    /// The stream version at which the next lookup continues.
    next_version: u64,
    /// The value that `next_step` returns once `ahead` is empty and cannot be refilled: `Skip` if the stream has ended,
    /// or `Read` if the stream is unreadable.
    rest: Option<ScanStep>,
}

/// A visitor that collects the stream version and partition sequence of each event.
struct PositionCollector(Vec<(u64, u64)>);

impl EventVisitor for PositionCollector {
    fn expect(&mut self, events: usize) {
        self.0.reserve(events);
    }

    fn event(&mut self, event: &EventRef<'_>) {
        self.0.push((event.stream_version, event.partition_sequence));
    }
}

impl<'a> StreamCursor<'a> {
    pub(super) fn new(
        segment_set: &'a SegmentSet,
        partition: PartitionId,
        stream_id: &'a StreamId,
    ) -> Self {
        let ahead = VecDeque::new();
        Self { segment_set, partition, stream_id, ahead, next_version: 0, rest: None }
    }

    /// Returns `Read` if the event at sequence `position` may belong to the stream, and otherwise `Skip` up to the
    /// stream's next event. Only valid for events committed before the first call.
    pub(super) async fn next_step(&mut self, position: u64, work: &mut WorkBudget) -> ScanStep {
        loop {
            while self.ahead.pop_front_if(|sequence| *sequence < position).is_some() {}
            match (self.ahead.front(), self.rest) {
                (Some(&next), _) if next == position => return ScanStep::Read(next + 1),
                (Some(&next), _) => return ScanStep::Skip(next),
                (None, Some(rest)) => return rest,
                (None, None) => {}
            }
            // If the stream cannot be read, treat every remaining event as a candidate. The search then reports the
            // corruption only if it reaches it.
            self.rest =
                self.read_from(position, work).await.unwrap_or(Some(ScanStep::Read(u64::MAX)));
        }
    }

    /// Loads the stream's next sequences at or after `position` into `ahead`. If there are none, returns the `ScanStep`
    /// that applies to the rest of the partition.
    async fn read_from(
        &mut self,
        position: u64,
        work: &mut WorkBudget,
    ) -> Result<Option<ScanStep>, ReadError> {
        let newest = ReadRange { direction: Direction::Backward, ..ReadRange::from(0, 1) };
        let newest = self.read(newest, work).await?.pop();
        let Some((mut high, _)) = newest.filter(|(_, sequence)| *sequence >= position) else {
            return Ok(Some(ScanStep::Skip(u64::MAX)));
        };
        // Binary-search for the first version at or after sequence `position`. Probe `next_version` first, because a
        // sequential search usually continues there.
        let (mut low, mut tried) = (self.next_version, self.next_version);
        while low < high {
            match self.read(ReadRange::from(tried, 1), work).await?.pop() {
                Some((_, sequence)) if sequence < position => low = tried + 1,
                Some(_) | None => high = tried,
            }
            tried = low.midpoint(high);
        }
        let numbers = self.read(ReadRange::from(low, SEARCH_OWN_STREAM_EVENTS.get()), work).await?;
        self.next_version = low + numbers.len() as u64;
        self.ahead.extend(numbers.iter().map(|(_, sequence)| sequence));
        Ok(numbers.is_empty().then_some(ScanStep::Read(u64::MAX)))
    }

    async fn read(
        &self,
        range: ReadRange,
        work: &mut WorkBudget,
    ) -> Result<Vec<(u64, u64)>, ReadError> {
        let mut numbers = PositionCollector(Vec::new());
        let Self { segment_set, partition, stream_id, .. } = *self;
        let visibility = &Visibility::POSITIONS;
        let visit =
            visit_stream(segment_set, partition, stream_id, range, visibility, &mut numbers);
        Box::pin(visit).await?;
        work.spend(numbers.0.len() as u64).await;
        Ok(numbers.0)
    }
}
