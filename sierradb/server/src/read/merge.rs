//! Merges the events of all partitions in order of append time, partition and sequence. It does no I/O itself, but
//! returns the reads that the caller must perform.
//!
//! An event is returned only when the next event of every partition is known, so the order does not depend on the size
//! of reads or pages. With a filter, only matching events are merged. Positions also advance past non-matching and
//! trimmed events.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use sierradb::internal::{Horizon, TimedEvent};
use sierradb::{EventRecord, ReadRange};
use sierradb_protocol::PartitionId;

use crate::base::knobs::SUBSCRIPTION_BATCH_EVENTS;

/// The state of one `EALL ORDERED` read, which merges the events of all partitions by append time.
pub(super) struct Merge {
    /// Events appended after this time are left for a later read.
    horizon_ns: u64,
    partitions: Vec<PartitionBuffer>,
    /// A min-heap of `(append time, partition id)` for the next event of each partition. A partition is absent if its
    /// next event is not known yet or was appended after `horizon_ns`.
    heads: BinaryHeap<Reverse<(u64, u16)>>,
    /// The partitions that must be read before another event can be returned.
    unread: Vec<u16>,
    /// The number of event bytes that each partition may buffer.
    share_bytes: usize,
}

struct PartitionBuffer {
    /// The sequence of the next event to return, or `read_to` if that event is not known yet.
    next: u64,
    /// The sequence at which the last read ended.
    read_to: u64,
    end: u64,
    /// The events that have been read but not yet returned, starting at sequence `next`.
    events: VecDeque<TimedEvent>,
    /// The number of events that the last read of this partition requested.
    requested: usize,
    /// Whether the next event, or the next transaction of a read with `WHOLE`, is larger than `share_bytes`. If so, only
    /// its append time is buffered, and it is read again when it is next in the merged order.
    is_large: bool,
}

/// The outcome of one merge step: an event, reads to perform, or the end.
#[expect(clippy::large_enum_variant, reason = "a box would cost an allocation per event")]
pub(super) enum Step {
    Event(TimedEvent),
    /// The caller must perform these reads and pass the results to [`Merge::add`].
    Read(Vec<(PartitionId, ReadRange)>),
    End,
}

impl Merge {
    /// Creates a merge that starts at the sequences `next` and buffers at most about `max_bytes` of events.
    pub(super) fn new(
        horizon: &Horizon,
        next: impl Iterator<Item = u64>,
        max_bytes: usize,
    ) -> Self {
        let begin = |(next, &end)| PartitionBuffer {
            next,
            read_to: next,
            end,
            events: VecDeque::new(),
            requested: 0,
            is_large: false,
        };
        let partitions: Vec<_> = next.zip(&horizon.ends).map(begin).collect();
        let unread = (0..=u16::MAX).zip(&partitions).filter(|(_, it)| it.next < it.end);
        let unread: Vec<u16> = unread.map(|(id, _)| id).collect();
        let share_bytes = (max_bytes / unread.len().max(1)).max(1);
        let heads = BinaryHeap::new();
        Self { horizon_ns: horizon.time_ns, partitions, heads, unread, share_bytes }
    }

    /// Returns the next event in merged order, the partition reads that are required first, or `Step::End`. `wanted` is
    /// the number of events that the caller still wants, and determines the size of the reads.
    pub(super) fn step(&mut self, wanted: usize) -> Step {
        if !self.unread.is_empty() {
            // Read slightly more than an equal share of `wanted` from each partition, so that most partitions need no
            // second read.
            let even = wanted / (self.unread.len() + self.heads.len());
            let first = even.saturating_add(even / 8 + 2);
            let unread = std::mem::take(&mut self.unread).into_iter();
            return Step::Read(unread.map(|id| self.plan_read(id, first, wanted)).collect());
        }
        let Some(Reverse((_, id))) = self.heads.pop() else { return Step::End };
        let partition = self.partition(id);
        let Some(event) = partition.events.pop_front() else {
            return Step::Read(vec![self.plan_read(id, 1, 1)]);
        };
        let head = partition.events.front();
        partition.next = head.map_or(partition.read_to, |(_, event)| event.partition_sequence);
        match head {
            Some(&(time_ns, _)) => self.add_head(id, time_ns),
            None if partition.next < partition.end => self.unread.push(id),
            None => {}
        }
        Step::Event(event)
    }

    fn plan_read(&mut self, id: u16, count: usize, wanted: usize) -> (PartitionId, ReadRange) {
        let max_bytes = self.share_bytes;
        let partition = self.partition(id);
        // Double the read size each time, because a partition that has to be read again is supplying more than an
        // average share of the merged events.
        partition.requested =
            count.max(2 * partition.requested).min(wanted).min(SUBSCRIPTION_BATCH_EVENTS.get());
        let range = ReadRange::from(partition.next, partition.requested);
        (PartitionId::new(id), ReadRange { end: partition.end - 1, max_bytes, ..range })
    }

    /// Adds the `events` that the caller has read from `partition`. `read_to` is the first sequence that the read did
    /// not examine.
    pub(super) fn add(&mut self, partition: PartitionId, events: Vec<TimedEvent>, read_to: u64) {
        let (id, share_bytes) = (partition.get(), self.share_bytes);
        let partition = self.partition(id);
        partition.read_to = read_to;
        let Some(&(time_ns, ref first)) = events.first() else {
            partition.next = read_to;
            if read_to < partition.end {
                self.unread.push(id);
            }
            return;
        };
        partition.next = first.partition_sequence;
        let transaction =
            events.iter().take_while(|it| it.1.transaction_id == first.transaction_id);
        let bytes: usize = transaction.map(|it| it.1.data_len()).sum();
        partition.is_large = !partition.is_large && bytes > share_bytes;
        if !partition.is_large {
            partition.events = events.into();
        }
        self.add_head(id, time_ns);
    }

    fn add_head(&mut self, id: u16, time_ns: u64) {
        if time_ns <= self.horizon_ns {
            self.heads.push(Reverse((time_ns, id)));
        }
    }

    fn partition(&mut self, id: u16) -> &mut PartitionBuffer {
        self.partitions.get_mut(usize::from(id)).expect("the partition id is in range")
    }

    /// Returns the number and the bytes of the buffered events that continue the transaction of the last event that
    /// `step` returned. The next steps return them without a read.
    pub(super) fn rest_of_transaction(&mut self, (time_ns, last): &TimedEvent) -> (usize, usize) {
        let events = self.partition(last.partition_id.get()).events.iter();
        let rest =
            events.take_while(|it| it.0 == *time_ns && it.1.transaction_id == last.transaction_id);
        rest.fold((0, 0), |(count, bytes), it| (count + 1, bytes + it.1.data_len()))
    }

    /// Puts back `event`, the last event that `step` returned, so that the next page starts with it. Do not call `step`
    /// afterwards.
    pub(super) fn put_back(&mut self, event: &EventRecord) {
        self.partition(event.partition_id.get()).next = event.partition_sequence;
    }

    /// Returns the next sequence of each partition.
    pub(super) fn finish(self) -> Vec<u64> {
        self.partitions.iter().map(|it| it.next).collect()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;

    pub(crate) fn event(partition: PartitionId, sequence: u64, len: usize) -> EventRecord {
        EventRecord {
            event_id: Uuid::nil(),
            partition_key: Uuid::nil(),
            partition_id: partition,
            transaction_id: Uuid::from_u128(sequence.into()),
            partition_sequence: sequence,
            stream_version: 0,
            timestamp_ns: 0,
            stream_id: Bytes::new(),
            event_name: Bytes::new(),
            metadata: Bytes::new(),
            payload: vec![0; len].into(),
            extensions: Bytes::new(),
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn merge_returns_matching_events_in_time_order_for_any_page_size(
            mut logs in prop::collection::vec(prop::collection::vec((0..40_u64, 0..900_usize), 0..30), 1..6),
            (time_ns, page, max_bytes) in (0..45_u64, 1..20_usize, 1..4_000_usize),
            (min_len, work) in (prop_oneof![Just(0), 0..900_usize], 1..40_usize),
        ) {
            logs.iter_mut().for_each(|log| log.sort_unstable());
            let mut wanted = Vec::new();
            for (id, log) in (0_u16..).zip(&logs) {
                wanted.extend((0_u64..).zip(log).filter(|(_, it)| it.1 >= min_len).map(|(sequence, (time, _))| (*time, id, sequence)));
            }
            wanted.retain(|(time, ..)| *time <= time_ns);
            wanted.sort_unstable();
            let horizon = Horizon { time_ns, ends: logs.iter().map(|it| it.len() as u64).collect() };
            let (mut next, mut found) = (vec![0; logs.len()], Vec::new());
            loop {
                let (mut merge, before) = (Merge::new(&horizon, next.into_iter(), max_bytes), found.len());
                while found.len() < before + page {
                    match merge.step(before + page - found.len()) {
                        Step::Event((_, event)) => found.push((event.partition_id.get(), event.partition_sequence)),
                        Step::Read(reads) => for (id, range) in reads {
                            let all = (0_u64..).zip(&logs[usize::from(id.get())]);
                            let (mut read, mut read_to) = (Vec::new(), range.start);
                            for (sequence, (time, len)) in all.filter(|it| it.0 >= range.start).take(work) {
                                if read.len() < range.max_events {
                                    read.extend((*len >= min_len).then(|| (*time, event(id, sequence, *len))));
                                    read_to = sequence + 1;
                                }
                            }
                            merge.add(id, read, read_to);
                        },
                        Step::End => break,
                    }
                }
                next = merge.finish();
                if found.len() == before {
                    break;
                }
            }
            prop_assert_eq!(found, wanted.iter().map(|it| (it.1, it.2)).collect::<Vec<_>>());
        }
    }
}
