//! Keeps erasures and trims in effect when a repair loses some of the log records (notes) that describe them.
//!
//! The `removals` file still reflects the lost notes, but backups and new replicas do not get that file. So the repair
//! writes their effect back into the log: it replaces each lost note that the file reflects with a no-op note, and
//! appends new notes that redo the removals. Any other lost note becomes a placeholder event and is reported to the
//! operator.
//!
//! If a lost note may have been a removal note, its placeholder in that stream undoes all trims that are not final,
//! because the note may have undone them. A repair deletes the file `removals`, so startup applies all remaining notes
//! again.

use std::cmp::Reverse;

use sierradb_io::Io;
use sierradb_protocol::PartitionId;

use super::gaps::{Gap, LostRun};
use super::new_log::unknown_stream_run;
use crate::base::features::Feature;
use crate::base::limits::{MAX_NOTE_TARGETS, NOTE_RESERVE_BYTES};
use crate::base::note::NoteStream;
use crate::base::removal::{Removal, Targets};
use crate::directory::manifest::Manifest;
use crate::index::removed::{EventSet, RemovalState};
use crate::segment::frame::Frame;

/// The effect of a repair on the erasures and trims of its bucket.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemovalLoss {
    /// The number of lost events that had been trimmed. Their placeholders are trimmed too.
    pub trimmed_events: u64,
    /// The number of lost erase and trim log records whose effect the repair recovers from the `removals` file.
    pub recovered_notes: u64,
    /// The number of lost erase and trim log records that cannot be recovered. The events that they removed become
    /// visible again, unless their content has already been destroyed. It is at least 1 if a lost record of an unknown
    /// kind may have been one of them.
    pub lost_notes: u64,
    /// The number of additional trimmed events that become visible again, because an unrecoverable log record may have
    /// undone their trim.
    pub undone_events: u64,
}

/// Replays a log's surviving erase and trim records into four `RemovalState`s, which differ in their starting point and
/// in how they treat lost records. Comparing the states shows which records the repair must add.
pub(super) struct RemovalReplay<'a> {
    manifest: &'a Manifest,
    /// The number of removal log records that the `removals` file reflects.
    saved_notes: u64,
    /// The state that the repaired log must produce: the `removals` file plus the later log records, with placeholders
    /// for lost records. `lossless` is the same, except that it ignores lost records.
    goal: RemovalState,
    lossless: RemovalState,
    /// The state replayed from the log alone, treating the lost records that the `removals` file reflects as no-ops.
    /// `plain` is the same, except that it treats all lost records as placeholders.
    blanked: RemovalState,
    plain: RemovalState,
}

/// The removal records that a repair adds to the new log, and the repair's effect on erasures and trims.
#[derive(Default)]
pub(super) struct RemovalPlan {
    pub(super) loss: RemovalLoss,
    /// The removal records to append to the new log. Their stream versions start at `first_version`.
    pub(super) notes: Vec<Removal>,
    pub(super) first_version: u64,
}

impl<'a> RemovalReplay<'a> {
    /// Creates the initial states. `saved` is the content of the file `removals`, or empty if that file is unusable.
    pub(super) fn new(manifest: &'a Manifest, saved: RemovalState) -> Self {
        let (blanked, plain) = Default::default();
        let saved_notes = saved.notes;
        Self { manifest, saved_notes, lossless: saved.clone(), goal: saved, blanked, plain }
    }

    /// Returns the four removal states, each with the stream version below which it treats lost log records as no-ops.
    fn states_mut(&mut self) -> [(&mut RemovalState, u64); 4] {
        let Self { goal, lossless, blanked, plain, saved_notes, .. } = self;
        [(goal, 0), (lossless, u64::MAX), (blanked, *saved_notes), (plain, 0)]
    }

    /// Applies the erase and trim records of the next surviving frame to all four removal states.
    pub(super) fn add(&mut self, frame: &Frame) {
        let partition_count = self.manifest.partition_count.into();
        for (state, blank_below) in self.states_mut() {
            state.replay(frame, partition_count, blank_below);
        }
    }

    /// Decides what the repair writes in place of the lost events and log records in `gaps`, and which removal records
    /// it appends to the log.
    pub(super) fn finish(mut self, io: &Io, bucket_id: u16, gaps: &mut [Gap]) -> RemovalPlan {
        let (manifest, stream_id) = (self.manifest, NoteStream::Removals.id());
        let is_hidden = |gap: &Gap| gap.partition >= manifest.partition_count;
        let is_of_removals = |run: &LostRun| run.stream_id == stream_id.as_bytes();
        let runs = gaps.iter().filter(|it| is_hidden(it)).flat_map(|it| &it.runs);
        let mut loss = RemovalLoss::default();
        for run in runs.filter(|it| is_of_removals(it)) {
            let recovered = self.saved_notes.saturating_sub(run.first_version).min(run.count);
            loss.recovered_notes += recovered;
            loss.lost_notes += run.count - recovered;
            for (state, blank_below) in self.states_mut() {
                state.skip_lost_notes(run.first_version + run.count, blank_below);
            }
        }
        let mut undone = self.lossless.collect_events(|it| it.trimmed.clone());
        undone.subtract(&self.goal.collect_events(|it| it.trimmed.clone()));
        loss.undone_events = undone.len();
        // If a lost record undid a trim, replacing that record with a no-op could wrongly make the trim permanent,
        // which no later record can correct. Use placeholders instead in that case.
        let mut wrongly_final = final_trims(&self.blanked);
        wrongly_final.subtract(&final_trims(&self.goal));
        let (replayed, blank_below) = match wrongly_final.is_empty() {
            true => (&self.blanked, self.saved_notes),
            false => (&self.plain, 0),
        };
        let nothing = Targets { partition: PartitionId::new(bucket_id), sequences: Vec::new() };
        let blank = match manifest.requires.contains(Feature::Trim) {
            true => Removal::Restore(nothing),
            false => Removal::Erase(nothing),
        };
        let trimmed = self.goal.collect_events(|it| it.trimmed.clone());
        for gap in gaps.iter_mut() {
            if !is_hidden(gap) {
                loss.trimmed_events += reorder_placeholders(io, gap, &trimmed);
                continue;
            }
            for mut run in std::mem::take(&mut gap.runs) {
                let count = blank_below.saturating_sub(run.first_version).min(run.count);
                if is_of_removals(&run) && count > 0 {
                    gap.runs
                        .push(LostRun { note: Some(blank.clone()), ..run.split_off_first(count) });
                }
                gap.runs.push(run);
            }
        }
        let notes = match gaps.iter().any(is_hidden) {
            true => notes_between(replayed, &self.goal, note_capacity(manifest)),
            false => Vec::new(),
        };
        RemovalPlan { loss, notes, first_version: replayed.notes }
    }
}

fn final_trims(state: &RemovalState) -> EventSet {
    state.collect_events(|it| &it.trimmed - &it.undoable)
}

/// Returns the maximum number of sequences that one removal log record can list, at up to 10 bytes per sequence.
fn note_capacity(manifest: &Manifest) -> usize {
    let fitting = manifest.max_transaction_bytes.saturating_sub(NOTE_RESERVE_BYTES) / 10;
    usize::try_from(fitting).unwrap_or(usize::MAX).clamp(1, MAX_NOTE_TARGETS)
}

/// Returns the removal log records that turn the state `from` into `to`. Applying them restarts the grace period of
/// trims that can still be undone.
fn notes_between(from: &RemovalState, to: &RemovalState, capacity: usize) -> Vec<Removal> {
    let mut erased = to.collect_events(|it| it.erased.clone());
    erased.subtract(&from.collect_events(|it| it.erased.clone()));
    let mut notes: Vec<_> = erased.to_target_lists(capacity).map(Removal::Erase).collect();
    let mut finals = final_trims(to);
    finals.subtract(&final_trims(from));
    let [old, new] = [from, to].map(|state| state.collect_events(|it| it.undoable.clone()));
    if !finals.is_empty() || old != new {
        // A grace period of zero makes all pending trims final. So undo the trims that must remain undoable first, and
        // redo them afterwards.
        notes.extend(old.to_target_lists(capacity).map(Removal::Restore));
        notes.extend(finals.to_target_lists(capacity).map(Removal::Trim));
        notes.push(Removal::Elapsed { elapsed_ms: 0, grace_ms: 0 });
        notes.extend(new.to_target_lists(capacity).map(Removal::Trim));
    }
    notes
}

/// Reorders the placeholders in `gap` so that trimmed sequences go to streams that were trimmed. Otherwise placeholders
/// could be hidden in untrimmed streams and visible in trimmed streams. Returns the number of trimmed sequences in
/// `gap`.
fn reorder_placeholders(io: &Io, gap: &mut Gap, trimmed: &EventSet) -> u64 {
    let (partition, mut sequences) =
        (gap.partition, gap.first_sequence..gap.first_sequence + gap.count);
    let count = trimmed.count_in(partition, sequences.clone());
    if count == 0 || count == gap.count {
        return count;
    }
    let mut left = std::mem::take(&mut gap.runs);
    left.push(unknown_stream_run(io, partition, std::mem::take(&mut gap.unknown)));
    let visibility = |run: &LostRun| match run.next_sequence {
        Some(next) if trimmed.contains(partition, next) => 0,
        None => 1,
        Some(_) => 2,
    };
    loop {
        let is_trimmed = trimmed.contains(partition, sequences.start);
        let candidates = left.iter_mut().filter(|it| it.count > 0);
        let run = match is_trimmed {
            true => candidates.min_by_key(|it| visibility(it)),
            false => candidates.min_by_key(|it| Reverse(visibility(it))),
        };
        let Some(run) = run else { return count };
        let end = sequences.start + run.count;
        let other =
            (sequences.start..end).find(|it| trimmed.contains(partition, *it) != is_trimmed);
        let len = other.unwrap_or(end) - sequences.start;
        gap.runs.push(run.split_off_first(len));
        sequences.start += len;
    }
}
