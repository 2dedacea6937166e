//! Checks the result of `restore --accept-hole` on a corrupt snapshot.
//!
//! Every readable event of the snapshot must keep its position, and a single flipped bit in a small transaction must be
//! corrected. All other restored events must be placeholders, no event may be newer than the snapshot, and the output
//! must state the losses exactly.

use std::collections::BTreeMap;

use indicatif::HumanCount;
use sierradb::repair::LOST_EVENT_NAME;

use super::console::Output;
use super::reference::{FRAME_HEADER_LEN, Frame, Log, ReferenceLogs};
use super::restore::RestoreJob;
use crate::history::SeenEvent;
use crate::oracle::notes::{Flags, needed_flags};
use crate::roles::files::{DirView, byte_range};
use crate::roles::to_usize;
use crate::violation::{CheckResult, require};

/// A flipped bit is corrected in frames whose body has at most this size.
const MAX_CORRECTED_BYTES: u64 = 4 << 10;

pub(super) struct LostEvents {
    /// The next sequence of each partition.
    pub(super) next_sequences: Vec<u64>,
    /// The sequences of the placeholder events, by partition.
    placeholders: BTreeMap<u16, Vec<u64>>,
    /// The number of lost events without a placeholder.
    missing: u64,
    /// The feature flags required by the internal log records that survived the restore.
    pub(super) flags: Flags,
}

impl LostEvents {
    pub(super) fn none(job: &RestoreJob<'_>, reference: &ReferenceLogs) -> Self {
        let mut next_sequences = vec![0; to_usize(job.catalog.number("partition_count"))];
        for seen in reference.events(&job.snapshot.events) {
            next_sequences.get_mut(usize::from(seen.partition)).into_iter().for_each(|it| *it += 1);
        }
        let is_kept = |it: &&SeenEvent| job.args.buckets.is_none() || it.stream != "ticks";
        let flags = needed_flags(reference.notes(&job.snapshot.events).filter(is_kept));
        Self { next_sequences, placeholders: BTreeMap::new(), missing: 0, flags }
    }

    /// Checks the output `lines` that list the lost events. Returns the expected suffix of the summary line.
    pub(super) fn check_output(&self, lines: &str, output: &Output) -> CheckResult<String> {
        let (mut expected, mut lost) = (Vec::new(), self.missing);
        for (partition, sequences) in &self.placeholders {
            let (first, last) = (sequences.first().unwrap_or(&0), sequences.last().unwrap_or(&0));
            let (count, is_visible) =
                (sequences.len(), usize::from(*partition) < self.next_sequences.len());
            lost += if is_visible { count as u64 } else { 0 };
            expected.push(match is_visible {
true => format!("partition {partition} has lost {count} events between sequences {first} and {last};"),
false => format!("{count} internal records of the server are affected"),
});
        }
        if self.missing > 0 {
            expected
                .push(format!("{} events at the ends of their partitions are lost", self.missing));
        }
        let is_loss = |line: &&str| {
            line.starts_with("partition ")
                || line.contains("at the ends")
                || line.contains("internal records")
        };
        let is_exact = lines.lines().filter(is_loss).count() == expected.len()
            && expected.iter().all(|text| lines.lines().any(|line| line.starts_with(text)));
        output.require(is_exact, "output/losses", || format!("{expected:?}"))?;
        Ok(if lost == 0 {
            String::new()
        } else {
            format!(", of which {} are lost", HumanCount(lost))
        })
    }
}

/// Returns whether corruption may prevent the restore from finding where the chosen snapshot ends. This cannot happen
/// for the newest snapshot, whose end the catalog records.
pub(super) fn may_lack_snapshot_end(job: &RestoreJob<'_>, reference: &ReferenceLogs) -> bool {
    let ends = job.catalog.logs.iter().zip(&job.snapshot.events);
    (0..).zip(ends).any(|(bucket, (end, events))| {
        let corrupt: Vec<_> =
            job.health.corrupt.iter().filter(|it| it.file.0 == bucket).cloned().collect();
        *events < end.events
            && reference.blocking_corruption(&corrupt, &job.snapshot.events).is_some()
    })
}

/// Compares the restored logs with the snapshot and with what was readable in the mirror.
pub(super) fn check(
    job: &RestoreJob<'_>,
    mirror: &DirView,
    target: &DirView,
    reference: &ReferenceLogs,
) -> CheckResult<LostEvents> {
    let originals = reference.frames(&job.snapshot.events).flat_map(|it| &it.events);
    let originals: BTreeMap<_, _> = originals.map(|it| (it.position(), it)).collect();
    let mut loss = LostEvents::none(job, reference);
    // Also track each bucket's hidden partition of internal log records, whose losses are replaced and reported like
    // lost events. These entries are dropped below, because the `history` file omits hidden partitions.
    let partitions = loss.next_sequences.len();
    loss.next_sequences = vec![0; partitions + reference.logs.len()];
    let mut notes = Vec::new();
    let context = || format!("{:?} with {:?}", job.snapshot, job.health.corrupt);
    for ((bucket, log), events) in (0..).zip(&reference.logs).zip(&job.snapshot.events) {
        for seen in target.events(bucket) {
            let (original, is_placeholder) =
                (originals.get(&seen.position()), seen.name == LOST_EVENT_NAME);
            let next = loss.next_sequences.get_mut(usize::from(seen.partition));
            let is_next = next
                .is_some_and(|next| std::mem::replace(next, seen.sequence + 1) == seen.sequence);
            let is_genuine =
                is_next && original.is_some_and(|it| is_placeholder || it.is_copy_of(&seen));
            require(is_genuine, "backup", "salvage/invented", || {
                format!("the event at {:?} is not in {}", seen.position(), context())
            })?;
            if is_placeholder {
                loss.placeholders.entry(seen.partition).or_default().push(seen.sequence);
            }
            notes.extend((usize::from(seen.partition) >= partitions).then_some(seen));
        }
        let is_kept = |seen: &SeenEvent| {
            let next = loss.next_sequences.get(usize::from(seen.partition));
            let lost = loss.placeholders.get(&seen.partition);
            next.is_some_and(|next| seen.sequence < *next)
                && lost.is_none_or(|it| !it.contains(&seen.sequence))
        };
        let readable = readable_frames(log, &mirror.bucket(bucket), *events);
        let dropped = readable.iter().find(|frame| !frame.events.iter().all(is_kept));
        require(dropped.is_none(), "backup", "salvage/dropped", || {
            let at = dropped.map(|it| it.at);
            format!("the readable frame at {at:?} of bucket {bucket} is lost from {}", context())
        })?;
    }
    loss.missing = job.snapshot.total_events() - loss.next_sequences.iter().sum::<u64>();
    loss.next_sequences.truncate(partitions);
    // The restore compresses the segments of a compressed snapshot, so it needs that flag even if its note is lost.
    let compression =
        reference.notes(&job.snapshot.events).filter(|it| it.name == "enabled-compression");
    loss.flags = needed_flags(notes.iter().chain(compression));
    Ok(loss)
}

/// Returns the frames of a snapshot that are intact in the backup, or have one flipped bit that a restore can correct.
fn readable_frames<'a>(log: &'a Log, mirror: &DirView, events: u64) -> Vec<&'a Frame> {
    let (mut files, mut readable, mut follows_intact) = (BTreeMap::new(), Vec::new(), true);
    for frame in log.frames_up_to(events) {
        let number = frame.at.segment;
        let read = || log.read_normalised(mirror, number).unwrap_or_default();
        let file = files.entry(number).or_insert_with(read);
        let found = byte_range(file, frame.at.start, frame.len());
        let is_intact = found == Some(log.bytes_of(frame));
        let has_one_flip = || {
            let pairs = found.unwrap_or_default().iter().zip(log.bytes_of(frame));
            pairs.map(|(one, other)| (one ^ other).count_ones()).sum::<u32>() == 1
        };
        let is_small = frame.len() <= FRAME_HEADER_LEN + MAX_CORRECTED_BYTES;
        if is_intact || (follows_intact && is_small && has_one_flip()) {
            readable.push(frame);
        }
        follows_intact = is_intact;
    }
    readable
}
