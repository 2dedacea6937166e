//! Keeps erasures and trims in effect when a repair loses some of the notes that record them in the log.
//!
//! The file `removals` still has the effect of the lost notes, but backups and new replicas do not get that file. So
//! the repair writes the effect back into the log: each lost note that was applied to the file is replaced by a note
//! without targets, and new notes at the end of the log redo the removals. Any other lost note becomes a placeholder
//! and is reported to the operator.

use std::cmp::Reverse;

use sierradb_io::Io;
use sierradb_protocol::PartitionId;

use super::gaps::{Gap, LostRun};
use super::new_log::unknown_run;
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
    /// The number of lost erase and trim notes whose effect the repair recovers from the file `removals`.
    pub recovered_notes: u64,
    /// The number of lost erase and trim notes that cannot be recovered. The events that they removed become visible
    /// again, unless their content has already been destroyed.
    pub lost_notes: u64,
    /// The number of additional trimmed events that become visible again, because an unrecoverable note may have undone
    /// their trim.
    pub undone_events: u64,
}

/// Replays a log's surviving removal notes into four states, which differ in their starting point and in how they treat
/// lost notes.
pub(super) struct Replays<'a> {
    manifest: &'a Manifest,
    /// The number of notes that had been applied to the file `removals`.
    saved_notes: u64,
    /// Two states that start from the file `removals`. Lost notes that are newer than that file are treated as
    /// placeholders in `goal`, and are ignored in `unharmed`.
    goal: RemovalState,
    unharmed: RemovalState,
    /// Two states that start empty. `blanked` ignores the lost notes that had been applied to the file `removals`, and
    /// `plain` treats all lost notes as placeholders.
    blanked: RemovalState,
    plain: RemovalState,
}

/// The removal notes that a repair adds to the new log, and the repair's effect on erasures and trims.
#[derive(Default)]
pub(super) struct Plan {
    pub(super) loss: RemovalLoss,
    /// The notes to append to the new log. Their stream versions start at `first_version`.
    pub(super) notes: Vec<Removal>,
    pub(super) first_version: u64,
}

impl<'a> Replays<'a> {
    /// Creates the initial states. `saved` is the content of the file `removals`, or empty if that file is unusable.
    pub(super) fn new(manifest: &'a Manifest, saved: RemovalState) -> Self {
        let (blanked, plain) = Default::default();
        Self {
            manifest,
            saved_notes: saved.notes,
            unharmed: saved.clone(),
            goal: saved,
            blanked,
            plain,
        }
    }

    /// Returns the four states, each with the note version below which that state ignores lost notes.
    fn each(&mut self) -> [(&mut RemovalState, u64); 4] {
        let Self { goal, unharmed, blanked, plain, saved_notes, .. } = self;
        [(goal, 0), (unharmed, u64::MAX), (blanked, *saved_notes), (plain, 0)]
    }

    /// Applies the removal notes of the next kept frame to all four states.
    pub(super) fn add(&mut self, frame: &Frame) {
        let partition_count = self.manifest.partition_count.into();
        for (state, blank_below) in self.each() {
            state.replay(frame, partition_count, blank_below);
        }
    }

    /// Chooses the replacements for the lost events and notes of `gaps`, and the notes to append to the log.
    pub(super) fn finish(mut self, io: &Io, bucket_id: u16, gaps: &mut [Gap]) -> Plan {
        let (manifest, stream_id) = (self.manifest, NoteStream::Removals.id());
        let is_hidden = |gap: &Gap| gap.partition >= manifest.partition_count;
        let is_of_removals = |run: &LostRun| run.stream_id == stream_id.as_bytes();
        let runs = gaps.iter().filter(|it| is_hidden(it)).flat_map(|it| &it.runs);
        let mut loss = RemovalLoss::default();
        for run in runs.filter(|it| is_of_removals(it)) {
            let recovered = self.saved_notes.saturating_sub(run.first_version).min(run.count);
            loss.recovered_notes += recovered;
            loss.lost_notes += run.count - recovered;
            for (state, blank_below) in self.each() {
                state.lose_notes_before(run.first_version + run.count, blank_below);
            }
        }
        let mut undone = self.unharmed.select(|it| it.trimmed.clone());
        undone.subtract(&self.goal.select(|it| it.trimmed.clone()));
        loss.undone_events = undone.len();
        // If a lost note undid a trim, ignoring that note may make the trim final by mistake, which no later note can
        // correct.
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
        let trimmed = self.goal.select(|it| it.trimmed.clone());
        for gap in gaps.iter_mut() {
            if !is_hidden(gap) {
                loss.trimmed_events += arrange(io, gap, &trimmed);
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
            true => notes_between(replayed, &self.goal, capacity(manifest)),
            false => Vec::new(),
        };
        Plan { loss, notes, first_version: replayed.notes }
    }
}

fn final_trims(state: &RemovalState) -> EventSet {
    state.select(|it| &it.trimmed - &it.undoable)
}

/// Returns the maximum number of sequences that one removal note can list, at up to 10 bytes per sequence.
fn capacity(manifest: &Manifest) -> usize {
    let fitting = manifest.max_transaction_bytes.saturating_sub(NOTE_RESERVE_BYTES) / 10;
    usize::try_from(fitting).unwrap_or(usize::MAX).clamp(1, MAX_NOTE_TARGETS)
}

/// The notes that turn the state `from` into `to`. Trims that are not final begin their grace period again.
fn notes_between(from: &RemovalState, to: &RemovalState, capacity: usize) -> Vec<Removal> {
    let mut erased = to.select(|it| it.erased.clone());
    erased.subtract(&from.select(|it| it.erased.clone()));
    let mut notes: Vec<_> = erased.targets(capacity).map(Removal::Erase).collect();
    let mut finals = final_trims(to);
    finals.subtract(&final_trims(from));
    let [old, new] = [from, to].map(|state| state.select(|it| it.undoable.clone()));
    if !finals.is_empty() || old != new {
        // A grace period of zero makes all pending trims final. So undo the trims that must remain undoable first, and
        // redo them afterwards.
        notes.extend(old.targets(capacity).map(Removal::Restore));
        notes.extend(finals.targets(capacity).map(Removal::Trim));
        notes.push(Removal::Elapsed { elapsed_ms: 0, grace_ms: 0 });
        notes.extend(new.targets(capacity).map(Removal::Trim));
    }
    notes
}

/// Assigns the trimmed sequences of `gap` to the streams that were trimmed, and returns the number of those sequences.
/// Otherwise placeholders could be hidden in untrimmed streams and visible in trimmed streams.
fn arrange(io: &Io, gap: &mut Gap, trimmed: &EventSet) -> u64 {
    let (partition, mut sequences) =
        (gap.partition, gap.first_sequence..gap.first_sequence + gap.count);
    let count = trimmed.count_in(partition, sequences.clone());
    if count == 0 || count == gap.count {
        return count;
    }
    let mut left = std::mem::take(&mut gap.runs);
    left.push(unknown_run(io, partition, std::mem::take(&mut gap.unknown)));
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
