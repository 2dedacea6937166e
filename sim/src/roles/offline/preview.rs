//! Checks a corrupt directory before its repair: the losses that `repair` announces, and what a server would serve.

use sierradb::repair::{RepairError, find_holes, find_tail_loss};
use sierradb::{OpenError, PartitionId, ReadRange};

use super::check::{ensure, ensure_eq, ensure_err, ensure_ok};
use super::corruption_case::CorruptionCase;
use super::database;
use super::directory::to_u64;
use super::formats::{ManifestSizes, recorded_end};
use super::test_bench::{TestBench, dir};
use crate::violation::CheckResult;

/// Checks that a truncation would keep all that a server can read, and that each corrupt event before it is announced.
pub(super) async fn check(bench: &TestBench, case: CorruptionCase<'_>) -> CheckResult {
    let (bucket, kept) = (case.log.bucket, case.stop_position().map(|it| it.last_index));
    let found = match find_tail_loss(&bench.io, dir(), bucket).await {
        Err(RepairError::LogSound { .. }) => None,
        loss => Some(ensure_ok("preview/tail", loss)?.last_index),
    };
    ensure_eq("preview/tail-place", found, kept)?;
    let holes = ensure_ok("preview/holes", find_holes(&bench.io, dir(), bucket).await)?;
    let read = case.log.frames.iter().filter(|it| kept.is_none_or(|last| it.index <= last));
    let lost = read.filter(|it| !case.is_intact(it)).map(|it| it.events.len()).sum();
    let announced: u64 = holes.partitions.iter().map(|it| it.events).sum();
    ensure_eq("preview/hole-partitions", announced, to_u64(lost))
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
