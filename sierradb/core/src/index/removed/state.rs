//! Applies erasure and trim log records to a bucket's bitmaps of removed events. This needs no clock and no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::sets::{EventSet, RemovedEvents};
use crate::base::limits::{GRACE_SAVE_INTERVAL, GRACE_STEPS, MAX_TRIM_BATCHES};
use crate::base::removal::{Removal, RemovalStatus, Targets};

/// The erased and trimmed events of a bucket. `notes` is the number of removal log records that have been applied.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct RemovalState {
    pub(crate) notes: u64,
    /// The partition sequence that follows the last applied removal log record.
    pub(crate) next_sequence: u64,
    /// The removed sequences by partition. A reader holds its partition's `Arc` for the whole read.
    pub(crate) partitions: BTreeMap<u16, Arc<RemovedEvents>>,
    /// The erased events whose content may still be in a file of this replica.
    pub(crate) unredacted: EventSet,
    /// The undoable trims in their grace period, oldest first, each batch with its age in milliseconds.
    pub(super) batches: VecDeque<(u64, EventSet)>,
    /// The trimmed events whose grace period has not started yet. It starts with the next `elapsed` log record.
    pub(super) newest: EventSet,
    /// Whether a removal log record was lost to corruption, and replaced with a placeholder by a repair.
    pub(super) has_lost_note: bool,
}

impl RemovalState {
    /// Applies `note`, the next removal log record, whose partition sequence is `sequence`. `note` is `None` if the
    /// record was lost.
    pub(crate) fn apply(&mut self, note: Option<&Removal>, sequence: u64) {
        (self.notes, self.next_sequence) = (self.notes + 1, sequence + 1);
        let mut restored = EventSet::default();
        match note {
            Some(Removal::Erase(targets)) => {
                self.partition_mut(targets.partition.get()).erased.extend(&targets.sequences);
                self.unredacted.add(targets);
            }
            Some(Removal::Trim(targets)) => self.trim(targets),
            Some(Removal::Restore(targets)) => restored.add(targets),
            Some(Removal::Elapsed { elapsed_ms, grace_ms }) => {
                self.advance_grace(*elapsed_ms, *grace_ms)
            }
            // The lost record might have undone any trim, so undo all trims that are still in their grace period.
            None => {
                self.has_lost_note = true;
                restored.merge(self.newest.clone());
                self.batches.iter().for_each(|(_, batch)| restored.merge(batch.clone()));
            }
        }
        if !restored.is_empty() {
            self.restore(&restored);
        }
    }

    fn partition_mut(&mut self, partition: u16) -> &mut RemovedEvents {
        Arc::make_mut(self.partitions.entry(partition).or_default())
    }

    fn trim(&mut self, Targets { partition, sequences }: &Targets) {
        let removed = Arc::make_mut(self.partitions.entry(partition.get()).or_default());
        removed.is_scattered |= self.has_lost_note;
        for &sequence in sequences {
            if removed.trimmed.insert(sequence) {
                removed.undoable.insert(sequence);
                self.newest.insert(partition.get(), sequence);
            }
        }
    }

    fn restore(&mut self, events: &EventSet) {
        for (partition, sequences) in &events.0 {
            let removed = self.partition_mut(*partition);
            let restored = sequences & &removed.undoable;
            removed.undoable -= &restored;
            removed.trimmed -= &restored;
        }
        self.newest.subtract(events);
        self.batches.iter_mut().for_each(|(_, batch)| batch.subtract(events));
        self.batches.retain(|(_, batch)| !batch.is_empty());
    }

    fn advance_grace(&mut self, elapsed_ms: u64, grace_ms: u64) {
        self.batches.iter_mut().for_each(|(age_ms, _)| *age_ms = age_ms.saturating_add(elapsed_ms));
        if !self.newest.is_empty() {
            let is_full = self.batches.len() >= MAX_TRIM_BATCHES;
            let (_, mut batch) = self.batches.pop_back_if(|_| is_full).unwrap_or_default();
            batch.merge(std::mem::take(&mut self.newest));
            batch.0.values_mut().for_each(|set| _ = set.optimize());
            self.batches.push_back((0, batch));
        }
        while let Some((_, batch)) = self.batches.pop_front_if(|(age_ms, _)| *age_ms >= grace_ms) {
            for (partition, sequences) in batch.0 {
                let removed = self.partition_mut(partition);
                removed.undoable -= sequences;
                removed.trimmed.optimize();
            }
        }
    }

    /// Returns true if it is time to write another `elapsed` log record, which advances the trim grace period. The
    /// `elapsed` argument is the time since the previous such record.
    pub(crate) fn is_grace_note_due(&self, elapsed: Duration, grace: Duration) -> bool {
        let oldest = self.batches.front();
        let left = oldest.map(|(age_ms, _)| grace.saturating_sub(Duration::from_millis(*age_ms)));
        // A crash loses the grace period's progress since the last `elapsed` record. So while any trim can still be
        // undone, write such a record at least every `grace / GRACE_STEPS`.
        let step = grace / GRACE_STEPS;
        left.is_some_and(|left| elapsed >= left.min(step).min(GRACE_SAVE_INTERVAL))
            || (!self.newest.is_empty() && elapsed >= step)
    }

    pub(crate) fn status(&self) -> RemovalStatus {
        let sum = |count: fn(&Arc<RemovedEvents>) -> u64| self.partitions.values().map(count).sum();
        RemovalStatus {
            notes: self.notes,
            erased: sum(|it| it.erased.len()),
            unredacted: self.unredacted.len(),
            trimmed: sum(|it| it.trimmed.len()),
            undoable: sum(|it| it.undoable.len()),
        }
    }
}
