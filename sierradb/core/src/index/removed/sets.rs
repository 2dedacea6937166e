//! Sets of erased or trimmed events, stored as one bitmap of sequences per partition.

use std::collections::BTreeMap;
use std::ops::Range;

use roaring::RoaringTreemap;
use sierradb_protocol::PartitionId;

use crate::base::removal::Targets;
use crate::segment::event_codec::EventFlags;

/// A set of events, as a bitmap of sequences for each partition. Empty bitmaps are never stored.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct EventSet(pub(super) BTreeMap<u16, RoaringTreemap>);

impl EventSet {
    pub(crate) fn insert(&mut self, partition: u16, sequence: u64) {
        self.0.entry(partition).or_default().insert(sequence);
    }

    pub(crate) fn add(&mut self, targets: &Targets) {
        let partition = targets.partition.get();
        targets.sequences.iter().for_each(|sequence| self.insert(partition, *sequence));
    }

    pub(crate) fn contains(&self, partition: u16, sequence: u64) -> bool {
        self.0.get(&partition).is_some_and(|set| set.contains(sequence))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> u64 {
        self.0.values().map(RoaringTreemap::len).sum()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u16, u64)> {
        self.0.iter().flat_map(|(partition, set)| std::iter::repeat(*partition).zip(set))
    }

    /// Splits the set into lists of at most `capacity` events of one partition, so that each list fits in one removal
    /// log record.
    pub(crate) fn to_target_lists(&self, capacity: usize) -> impl Iterator<Item = Targets> {
        self.0.iter().flat_map(move |(partition, set)| {
            let (partition, mut left) = (PartitionId::new(*partition), set.iter());
            let next =
                move || Targets { partition, sequences: left.by_ref().take(capacity).collect() };
            std::iter::repeat_with(next).take_while(|it| !it.sequences.is_empty())
        })
    }

    pub(crate) fn merge(&mut self, other: Self) {
        for (partition, set) in other.0 {
            *self.0.entry(partition).or_default() |= set;
        }
    }

    /// Returns the events whose sequences lie in the range of their partition.
    pub(crate) fn within_ranges(&self, ranges: &BTreeMap<u16, Range<u64>>) -> Self {
        let part = |(partition, range): (&u16, &Range<u64>)| {
            let mut set = RoaringTreemap::new();
            set.insert_range(range.clone());
            set &= self.0.get(partition)?;
            (!set.is_empty()).then_some((*partition, set))
        };
        Self(ranges.iter().filter_map(part).collect())
    }

    /// Stores runs of consecutive sequences compactly.
    pub(crate) fn optimize(&mut self) {
        self.0.values_mut().for_each(|set| _ = set.optimize());
    }

    pub(crate) fn subtract(&mut self, other: &Self) {
        for (partition, removed) in &other.0 {
            let Some(set) = self.0.get_mut(partition) else { continue };
            *set -= removed;
            if set.is_empty() {
                self.0.remove(partition);
            }
        }
    }
}

/// The removed sequences of one partition.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RemovedEvents {
    pub(crate) erased: RoaringTreemap,
    pub(crate) trimmed: RoaringTreemap,
    /// The trimmed events that can still be restored.
    pub(crate) undoable: RoaringTreemap,
    /// Whether a stream's trimmed events might not form a prefix of the stream. That can happen after a removal log
    /// record was lost.
    pub(crate) is_scattered: bool,
}

impl RemovedEvents {
    pub(crate) fn erasure_flags(&self, sequence: u64) -> EventFlags {
        if self.erased.contains(sequence) { EventFlags::REDACTED } else { EventFlags::NONE }
    }

    /// Returns the flags to set on the event at `sequence`: `COMPACTED` if it is permanently trimmed, otherwise
    /// `REDACTED` if it is erased.
    pub(crate) fn permanent_flags(&self, sequence: u64) -> EventFlags {
        let is_final = self.trimmed.contains(sequence) && !self.undoable.contains(sequence);
        if is_final { EventFlags::COMPACTED } else { self.erasure_flags(sequence) }
    }

    /// Whether the event with this sequence is certainly trimmed, and all earlier events of its stream too.
    pub(crate) fn is_trimmed_through(&self, sequence: u64) -> bool {
        match self.is_scattered {
            true => self.trimmed.contains_range(0..=sequence),
            false => self.trimmed.contains(sequence),
        }
    }

    pub(crate) fn count_final_trims(&self, sequences: Range<u64>) -> u64 {
        self.trimmed.range_cardinality(sequences.clone())
            - self.undoable.range_cardinality(sequences)
    }

    /// Returns the first sequence in `start..end` that is not trimmed, or `end` if all are trimmed.
    pub(crate) fn skip_forward(&self, Range { start, end }: Range<u64>) -> u64 {
        start
            + longest_prefix(end.saturating_sub(start), |part| {
                self.trimmed.contains_range(start + part.start..start + part.end)
            })
    }

    /// Returns one past the last sequence in `start..end` that is not trimmed, or `start` if all are trimmed.
    pub(crate) fn skip_backward(&self, Range { start, end }: Range<u64>) -> u64 {
        end - longest_prefix(end.saturating_sub(start), |part| {
            self.trimmed.contains_range(end - part.end..end - part.start)
        })
    }
}

/// Returns the largest `len <= max` for which `is_covered` is true over all of `0..len`, using an exponential search.
fn longest_prefix(max: u64, is_covered: impl Fn(Range<u64>) -> bool) -> u64 {
    let (mut len, mut step, mut is_growing) = (0, 1, true);
    while step > 0 {
        if step <= max - len && is_covered(len..len + step) {
            len += step;
        } else {
            is_growing = false;
        }
        step = if is_growing { 2 * step } else { step / 2 };
    }
    len
}
