//! Checks the reports that `repair` gives before it changes a corrupt directory, and checks how startup handles that
//! directory.

use std::collections::BTreeMap;

use sierradb::repair::{
    HoleLoss, LostFrame, LostPartition, RepairError, TailLoss, accept_hole, accept_tail_loss,
    find_hole_loss, find_holes, find_tail_loss,
};
use sierradb::{OpenError, PartitionId, ReadRange};

use super::check::{ensure, ensure_eq, ensure_err, ensure_items_eq, ensure_ok};
use super::corruption_case::{CorruptionCase, FrameOutcome, StopPosition};
use super::database;
use super::directory::{PAGE, clamped_slice, to_u64};
use super::formats::{Frame, ManifestSizes, recorded_end};
use super::test_bench::{TestBench, dir};
use crate::violation::CheckResult;

/// Checks the three repair previews (tail loss, holes, hole loss) on corruption that cannot be mistaken for a torn
/// write. Also checks that a repair rejects a modified preview report.
pub(super) async fn check(bench: &mut TestBench, case: CorruptionCase<'_>) -> CheckResult {
    let (io, bucket, stop) = (bench.io.clone(), case.log.bucket, case.stop_position());
    let is_sound = |error: &RepairError| match error {
        RepairError::LogSound { bucket_id } => *bucket_id == bucket,
        _ => false,
    };
    let is_changed = |error: &RepairError| matches!(error, RepairError::Changed);
    let tail = find_tail_loss(&io, dir(), bucket).await;
    if let Some(stop) = stop {
        let loss = ensure_ok("preview/tail", tail)?;
        check_tail(case, stop, &loss)?;
        if bench.rng.chance(1, 4) {
            let other = TailLoss { unnamed_bytes: loss.unnamed_bytes + 8, ..loss };
            ensure_err("preview/altered", accept_tail_loss(&io, dir(), &other).await, is_changed)?;
        }
    } else {
        ensure_err("preview/tail", tail, is_sound)?;
    }

    let holes = ensure_ok("preview/holes", find_holes(&io, dir(), bucket).await)?;
    let passed = holes_before(case, stop.map_or(u64::MAX, |stop| stop.last_index));
    let place = |hole: &[Frame]| {
        let (first, last) = (hole.first()?, hole.last()?);
        Some((first.segment, first.offset, first.index, last.index))
    };
    let expected: Vec<_> = passed.iter().filter_map(|hole| place(hole)).collect();
    let found = holes.holes.iter().map(|it| (it.segment, it.offset, it.first_index, it.last_index));
    ensure_items_eq("preview/holes", &found.collect::<Vec<_>>(), &expected)?;
    let count = to_u64(expected.len());
    ensure_eq("preview/holes", (holes.bucket_id, holes.hole_count), (bucket, count))?;
    let lost = passed.into_iter().flatten().map(|frame| (frame, false));
    ensure_items_eq("preview/hole-partitions", &holes.partitions, &losses_by_partition(lost))?;

    let first_hole = expected.first().map(|(segment, offset, ..)| (*segment, *offset));
    match find_hole_loss(&io, dir(), bucket).await {
        found if stop.is_none() && first_hole.is_none() => {
            ensure_err("preview/hole", found, is_sound)
        }
        Err(error) if lacks_index(case, &error) => Ok(()),
        found => {
            let loss = ensure_ok("preview/hole", found)?;
            let places = [stop.map(|stop| (stop.segment, stop.offset)), first_hole];
            let is_placed = places.contains(&Some((loss.segment, loss.offset)));
            ensure!(is_placed, "preview/hole-place", "{loss:?} is at none of {places:?}");
            check_hole(case, stop, &loss)?;
            if bench.rng.chance(3, 4) {
                return Ok(());
            }
            let other = HoleLoss { kept_events: loss.kept_events + 1, ..loss };
            ensure_err("preview/altered", accept_hole(&io, dir(), &other).await, is_changed)
        }
    }
}

pub(super) fn lacks_index(case: CorruptionCase<'_>, error: &RepairError) -> bool {
    let is_unusable = |segment| {
        let name = case.file_name(segment, "idx");
        !case.is_sealed(segment) || case.is_changed(&name)
    };
    match error {
        RepairError::Unindexed { segment, .. } => is_unusable(*segment),
        RepairError::Read(_) => (1..case.log.last_segment()).any(is_unusable),
        _ => false,
    }
}

/// Returns each group of consecutive corrupt frames up to log index `last_index`. A group never spans two segments.
fn holes_before<'a>(case: CorruptionCase<'a>, last_index: u64) -> Vec<&'a [Frame]> {
    let frames = &case.log.frames;
    let (read, _) = frames.split_at(frames.partition_point(|frame| frame.index <= last_index));
    let segments = read.chunk_by(|one, other| one.segment == other.segment);
    let holes = segments.flat_map(|frames| frames.split(move |frame| case.is_intact(frame)));
    holes.filter(|hole| !hole.is_empty()).collect()
}

/// Summarises the events of `frames` by partition. Each frame is paired with a flag that says whether it is readable.
fn losses_by_partition<'a>(frames: impl Iterator<Item = (&'a Frame, bool)>) -> Vec<LostPartition> {
    let mut partitions = BTreeMap::new();
    for (frame, is_readable) in frames {
        for event in &frame.events {
            let lost = partitions.entry(event.partition).or_insert(LostPartition {
                partition_id: event.partition,
                first_sequence: event.sequence,
                last_sequence: 0,
                events: 0,
                readable_events: 0,
            });
            lost.last_sequence = event.sequence;
            lost.events += 1;
            lost.readable_events += u64::from(is_readable);
        }
    }
    partitions.into_values().collect()
}

fn check_tail(case: CorruptionCase<'_>, stop: StopPosition, loss: &TailLoss) -> CheckResult {
    let found =
        StopPosition { segment: loss.segment, offset: loss.offset, last_index: loss.last_index };
    ensure_eq("preview/tail-place", (loss.bucket_id, found), (case.log.bucket, stop))?;
    let later: Vec<u64> = case.segments().into_iter().filter(|it| *it > stop.segment).collect();
    ensure_eq("preview/later-segments", &loss.later_segments, &later)?;
    // A frame whose header has one flipped bit is listed only if the checksum chain confirms the correction.
    let is_named = |frame: &&Frame| match case.header_flips(frame) {
        1 => loss.frames.iter().any(|it| it.index == frame.index),
        flips => flips == 0,
    };
    let lost = case.log.frames.iter().filter(|frame| frame.index > stop.last_index);
    let named: Vec<&Frame> = lost.filter(is_named).collect();
    // Readability depends only on the body, because a flipped bit in the header may have been corrected.
    let is_readable = |frame: &Frame| case.is_body_intact(frame);
    let expected = named.iter().map(|frame| LostFrame {
        segment: frame.segment,
        offset: frame.offset,
        index: frame.index,
        partition_id: frame.position().0,
        first_sequence: frame.position().1,
        events: u16::try_from(frame.events.len()).unwrap_or(u16::MAX),
        is_readable: is_readable(frame),
    });
    ensure_items_eq("preview/tail-frames", &loss.frames, &expected.collect::<Vec<_>>())?;
    ensure_eq("preview/tail-frames", loss.frame_count, to_u64(named.len()))?;
    let partitions = losses_by_partition(named.iter().map(|frame| (*frame, is_readable(frame))));
    ensure_items_eq("preview/tail-partitions", &loss.partitions, &partitions)?;

    let written =
        |bytes: &[u8]| 8 * bytes.chunks(8).filter(|it| it.iter().any(|b| *b != 0)).count();
    let mut unnamed = 0;
    for segment in [stop.segment].into_iter().chain(later) {
        let file = case.file(segment);
        let mut offset = if segment == stop.segment { stop.offset.max(PAGE) } else { PAGE };
        for frame in named.iter().filter(|frame| frame.segment == segment) {
            unnamed += written(clamped_slice(file, offset, frame.offset.saturating_sub(offset)));
            offset = frame.end();
        }
        unnamed += written(clamped_slice(file, offset, u64::MAX));
    }
    ensure_eq("preview/unnamed-bytes", loss.unnamed_bytes, to_u64(unnamed))
}

fn check_hole(
    case: CorruptionCase<'_>,
    stop: Option<StopPosition>,
    loss: &HoleLoss,
) -> CheckResult {
    let Some(fates) = case.frame_outcomes() else { return Ok(()) };
    let is_rewritten = |frame: &Frame| match stop.filter(|_| loss.offset == 0) {
        Some(stop) => frame.index > stop.last_index,
        None => frame.segment >= loss.segment,
    };
    let frames = || case.log.frames.iter().zip(&fates).filter(|(frame, _)| is_rewritten(frame));
    let kept =
        frames().filter(|(_, fate)| **fate == FrameOutcome::Kept).map(|(it, _)| it.events.len());
    let unnamed = frames().filter(|(_, fate)| **fate == FrameOutcome::Unidentified).count();
    let found = (loss.kept_events, loss.unnamed_frames, loss.refused_frames);
    ensure_eq("preview/hole-counts", found, (to_u64(kept.sum()), to_u64(unnamed), 0))?;
    // Lost events at the end of a partition are reported only if an index file or checkpoint still records them.
    let is_reported = |frame: &Frame| {
        let (partition, sequence) = frame.position();
        let mut losses = loss.partitions.iter();
        losses.any(|it| it.partition_id == partition && sequence <= it.last_sequence)
    };
    let lost = frames().filter(|(frame, fate)| match fate {
        FrameOutcome::Kept => false,
        FrameOutcome::Identified => true,
        FrameOutcome::Unidentified => case.knows_all_sequences() || is_reported(frame),
    });
    let expected = losses_by_partition(lost.map(|(frame, _)| (frame, false)));
    ensure_items_eq("preview/lost-partitions", &loss.partitions, &expected)
}

/// Opens the corrupt copy. The bucket must refuse appends if and only if startup reads the corrupt data, and must
/// return only intact events.
pub(super) async fn check_startup(bench: &mut TestBench, case: CorruptionCase<'_>) -> CheckResult {
    let (bucket, stop) = (case.log.bucket, case.stop_position());
    let opened = database::open(bench, ManifestSizes::read(case.original)).await;
    let end = recorded_end(case.copy, bucket);
    if end.is_some_and(|(segment, _)| !case.copy.has_file(&case.file_name(segment, "seg"))) {
        let is_incomplete = |error: &OpenError| matches!(error, OpenError::Incomplete { bucket_id, .. } if *bucket_id == bucket);
        ensure_err("startup/incomplete", opened, is_incomplete)?;
        return bench.require_unchanged("startup/changed", case.copy);
    }
    let database = ensure_ok("startup/failed", opened)?;
    let refusal = database.refusal(bucket);
    ensure!(refusal.is_some() == stop.is_some(), "startup/refusal", "{refusal:?} with {stop:?}");
    let any = (0..8).filter_map(|_| bench.rng.pick(&case.log.frames));
    let frames = any.chain(case.affected_frames().take(4));
    for frame in frames.filter(|it| !it.events.is_empty() && !it.is_note) {
        let (partition, sequence) = frame.position();
        let range = ReadRange::from(sequence, frame.events.len());
        let read = database.read_partition(PartitionId::new(partition), range).await;
        let found =
            read.ok().map(|it| it.events.into_iter().map(database::to_seen_event).collect());
        let is_served = case.is_intact(frame) && stop.is_none_or(|it| frame.index <= it.last_index);
        ensure_eq("startup/read", found, is_served.then(|| frame.events.clone()))?;
    }
    database.close().await;
    Ok(())
}
