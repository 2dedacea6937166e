//! Repairs a corrupt bucket as an operator would, and checks the result.
//!
//! Every intact event keeps its position, unless the operator has truncated the log before it. Placeholder events
//! replace only lost events, and match the repair's report. Removed bytes are saved in `damaged/`. A finished repair
//! survives a power loss. After an interrupted repair, the directory either refuses to open or is unchanged.

use std::collections::{BTreeMap, BTreeSet};

use sierradb::internal::Engine;
use sierradb::repair::{
    HoleLoss, LOST_EVENT_NAME, LOST_STREAM_PREFIX, RepairError, accept_hole, accept_tail_loss,
    find_hole_effects, find_tail_loss, finish_repair,
};
use sierradb::{OpenError, Problem, VerifyOptions};
use sierradb_io::Io;

use super::check::{ensure, ensure_eq, ensure_err, ensure_ok, violation};
use super::corruption_case::{CorruptionCase, FrameOutcome};
use super::directory::{Directory, bucket_file, clamped_slice, segment_file, used_len};
use super::formats::{Frame, Log, ManifestSizes, without_pointer_state};
use super::test_bench::{DIR, TestBench, dir};
use super::{database, verify};
use crate::history::SeenEvent;
use crate::violation::CheckResult;

/// The maximum number of times that `repair` is run on a bucket. Several may be needed, because one repair can uncover
/// corruption that an index file or a checkpoint was hiding.
const MAX_REPAIRS: usize = 12;

/// An operator who repairs one bucket, and the losses that were accepted so far.
#[derive(Debug, Default)]
pub(super) struct Operator {
    bucket: u16,
    sizes: ManifestSizes,
    cuts_tail: bool,
    /// The index of the last frame that `--accept-tail-loss` has kept.
    cut: Option<u64>,
    holes: Vec<HoleLoss>,
    /// The number of erasures and trims that the repairs have reported as lost.
    pub(super) lost_removals: u64,
    has_started_server: bool,
    is_interrupted: bool,
}

impl Operator {
    pub(super) fn new(bucket: u16, sizes: ManifestSizes, cuts_tail: bool) -> Self {
        Self { bucket, sizes, cuts_tail, ..Self::default() }
    }

    /// Repeats `sierradb repair` until it finds no corruption. Returns false if that takes more than `MAX_REPAIRS`
    /// attempts.
    pub(super) async fn repair(&mut self, io: &Io) -> Result<bool, RepairError> {
        finish_repair(io, dir(), self.bucket).await?;
        for _ in 0..MAX_REPAIRS {
            if self.cuts_tail && self.holes.is_empty() {
                match find_tail_loss(io, dir(), self.bucket).await {
                    Err(RepairError::LogSound { .. }) => {}
                    found => {
                        let loss = found?;
                        self.cut = Some(loss.last_index.min(self.cut.unwrap_or(u64::MAX)));
                        accept_tail_loss(io, dir(), &loss).await?;
                        continue;
                    }
                }
            }
            match find_hole_effects(io, dir(), self.bucket).await {
                Err(RepairError::LogSound { .. }) => return Ok(true),
                Err(RepairError::Unindexed { .. } | RepairError::Read(_)) => {
                    self.rebuild_indexes(io).await?;
                }
                found => {
                    let (loss, removals) = found?;
                    self.lost_removals += removals.lost_notes;
                    self.holes.push(loss.clone());
                    accept_hole(io, dir(), &loss).await?;
                }
            }
        }
        Ok(false)
    }

    /// Follows the advice of the tools: deletes unusable index files, and starts the server once.
    async fn rebuild_indexes(&mut self, io: &Io) -> Result<(), RepairError> {
        let options = VerifyOptions { bucket_id: Some(self.bucket), ..Default::default() };
        let report = sierradb::verify(io, dir(), options, &mut |_| {}).await;
        for finding in report.iter().flat_map(|report| &report.findings) {
            if let (Problem::Index { .. }, Some(segment)) = (&finding.problem, finding.segment) {
                let name = segment_file(self.bucket, segment, "idx");
                io.remove_if_present(&dir().join(name)).await?;
            }
        }
        self.has_started_server = true;
        match Engine::open_with(io.clone(), dir(), database::options(self.sizes)).await {
            Err(OpenError::Incomplete { .. }) => self.cuts_tail = true,
            opened => opened?.close().await,
        }
        Ok(())
    }
}

/// Repairs the corrupted directory loaded on `bench`, and returns the result. Sometimes reloads the corrupted directory
/// and repeats the repair, interrupting it with a power loss or disk error.
pub(super) async fn test_repair(
    bench: &mut TestBench,
    case: CorruptionCase<'_>,
) -> CheckResult<Directory> {
    let (bucket, sizes) = (case.log.bucket, ManifestSizes::read(case.original));
    let cuts_tail = bench.rng.chance(1, 3);
    bench.actions.push(format!("repair of bucket {bucket}, cutting the tail: {cuts_tail}"));
    let mut operator = Operator::new(bucket, sizes, cuts_tail);
    let before = bench.host.disk_op_count();
    run_to_end(bench, &mut operator).await?;
    let operations = bench.host.disk_op_count() - before;
    let has_repaired = operator.cut.is_some() || !operator.holes.is_empty();
    if has_repaired && bench.rng.chance(1, 2) {
        check_files(bench, case, &operator)?;
        // Subtract the disk operations of the final pass, which only confirms that nothing is left to repair, so that
        // the interruption is scheduled during actual repair work.
        let last_run = bench.host.disk_op_count();
        let repeated = Operator::new(bucket, sizes, cuts_tail).repair(&bench.io).await;
        ensure_ok("repair/failed", repeated)?;
        let operations = operations.saturating_sub(bench.host.disk_op_count() - last_run);
        bench.load(case.copy);
        operator = Operator { is_interrupted: true, ..Operator::new(bucket, sizes, cuts_tail) };
        interrupt(bench, &mut operator, operations).await?;
    }
    let repaired = check_files(bench, case, &operator)?;
    let logs = Log::read_all(&repaired);
    verify::check_result(bench, "repair/still-corrupt", &logs).await?;
    database::read_back(bench, sizes, &logs).await?;
    verify::check_after_reopen(bench, &case.copy.differences(case.original)).await?;
    bench.count(if operator.cut.is_some() { "offline-cuts" } else { "offline-repairs" });
    Ok(repaired)
}

/// Runs the repair to completion without injected faults, then simulates a power loss to expose unsynced changes.
pub(super) async fn run_to_end(bench: &mut TestBench, operator: &mut Operator) -> CheckResult {
    let is_done = ensure_ok("repair/failed", operator.repair(&bench.io).await)?;
    ensure!(is_done, "repair/endless", "the bucket is corrupt after {MAX_REPAIRS} repairs");
    bench.power_cycle();
    Ok(())
}

async fn interrupt(bench: &mut TestBench, operator: &mut Operator, operations: u64) -> CheckResult {
    bench.arm_interruption(operations);
    let outcome = bench.host.until_crash(operator.repair(&bench.io)).await;
    bench.power_cycle();
    match outcome {
        Some(Ok(true)) => return Ok(()),
        None | Some(Err(RepairError::Disk(_) | RepairError::Open(OpenError::Disk(_)))) => {}
        Some(other) => return Err(violation("repair/failed", format!("{other:?}"))),
    }
    let marker = format!("{DIR}/{}", bucket_file(operator.bucket, "replacing"));
    if bench.host.read_current(marker, 0, &mut []).is_some() {
        let opened = database::open(bench, operator.sizes).await;
        ensure_err("repair/half-done-opens", opened, |it| {
            matches!(it, OpenError::Repairing { .. })
        })?;
        operator.has_started_server = true;
        let finished = finish_repair(&bench.io, dir(), operator.bucket).await;
        ensure_eq("repair/not-resumed", ensure_ok("repair/resume", finished)?, true)?;
        bench.count("offline-resumed");
    }
    run_to_end(bench, operator).await
}

/// Compares the files of the repaired directory with the model, and returns them.
fn check_files(
    bench: &TestBench,
    case: CorruptionCase<'_>,
    operator: &Operator,
) -> CheckResult<Directory> {
    let (repaired, prefix) = (bench.snapshot(), bucket_file(operator.bucket, ""));
    if !operator.has_started_server {
        let is_foreign = |name: &&str| match *name {
            "manifest" => without_pointer_state(&repaired) != without_pointer_state(case.copy),
            name => !name.starts_with(&prefix) && !name.starts_with("ends"),
        };
        let changed = repaired.differences(case.copy).into_iter().find(is_foreign);
        ensure_eq("repair/other-file-changed", changed, None)?;
    }
    // After one repair, only the state file still proves which frames were durable. Without that proof, a second repair
    // may mistake corruption for a torn write.
    let is_one_run = operator.cut.is_none() && !operator.is_interrupted;
    let is_proven = case.is_marked_durable() || (is_one_run && case.is_provably_durable());
    let log = Log::read(&repaired, operator.bucket);
    let placeholders = check_events(case, operator, is_proven, &log)?;
    if !operator.is_interrupted {
        check_placeholder_count(operator, &placeholders)?;
    }
    if is_proven {
        check_quarantined(case, operator, &repaired)?;
    }
    Ok(repaired)
}

/// Checks that each event of the repaired log is either the original or a valid placeholder at the same position.
/// Returns the new placeholders.
fn check_events<'a>(
    case: CorruptionCase<'_>,
    operator: &Operator,
    is_proven: bool,
    log: &'a Log,
) -> CheckResult<Vec<&'a SeenEvent>> {
    let cut = operator.cut.unwrap_or(u64::MAX);
    let fates = case.frame_outcomes().filter(|_| operator.cut.is_none());
    let first_affected = case.affected_frames().next().map_or(u64::MAX, |frame| frame.index);
    let mut found: BTreeMap<(u16, u64), &SeenEvent> =
        log.events().map(|it| ((it.partition, it.sequence), it)).collect();
    let (mut placeholders, mut lost) = (Vec::new(), BTreeSet::new());
    for (nth, frame) in case.log.frames.iter().enumerate().take_while(|(_, it)| it.index <= cut) {
        if frame.index < first_affected {
            ensure_eq("repair/earlier-frame-changed", log.frames.get(nth), Some(frame))?;
        }
        let fate = fates.as_ref().and_then(|fates| fates.get(nth).copied());
        let is_kept = fate == Some(FrameOutcome::Kept) || (is_proven && case.is_intact(frame));
        let is_counted =
            fate.is_some_and(|it| it == FrameOutcome::Identified || case.knows_all_sequences());
        for event in &frame.events {
            let now = found.remove(&(event.partition, event.sequence));
            if now == Some(event) {
                ensure!(fate.is_none() || is_kept, "repair/invented", "{event:?} was lost");
                continue;
            }
            let at = frame.position();
            ensure!(!is_kept, "repair/intact-event-lost", "{at:?} became {now:?}");
            ensure!(now.is_some() || !is_counted, "repair/no-placeholder", "{at:?}");
            lost.insert((event.partition, event.partition_key, &event.stream, event.version));
            placeholders.extend(now);
        }
    }
    ensure_eq("repair/extra-event", found.first_key_value(), None)?;
    let is_checkpointed = fates.is_some()
        && case.is_checkpointed()
        && case.affected_frames().all(|frame| frame.segment == case.log.last_segment());
    for it in &placeholders {
        let is_empty =
            it.name == LOST_EVENT_NAME && it.payload.is_empty() && it.metadata.is_empty();
        let own_stream = format!("{LOST_STREAM_PREFIX}{}", uuid::Uuid::from_u128(it.partition_key));
        let is_note = it.partition >= operator.sizes.partitions;
        let is_note_stream = matches!(
            &*it.stream,
            b"ticks" | b"features" | b"groups" | b"progress" | b"users" | b"pointers"
        );
        let is_placed = lost.contains(&(it.partition, it.partition_key, &it.stream, it.version))
            || (!is_checkpointed && if is_note { is_note_stream } else { it.stream == own_stream });
        ensure!(is_empty && is_placed, "repair/wrong-placeholder", "{it:?}");
    }
    Ok(placeholders)
}

fn check_placeholder_count(operator: &Operator, placeholders: &[&SeenEvent]) -> CheckResult {
    let (mut announced, mut written) = (BTreeMap::new(), BTreeMap::new());
    for lost in operator.holes.iter().flat_map(|loss| &loss.partitions) {
        *announced.entry(lost.partition_id).or_insert(0) += lost.events;
    }
    placeholders.iter().for_each(|it| *written.entry(it.partition).or_insert(0) += 1);
    ensure_eq("repair/announced", written, announced)
}

/// Checks that `damaged/` contains the remaining bytes of every corrupt or truncated frame.
fn check_quarantined(
    case: CorruptionCase<'_>,
    operator: &Operator,
    repaired: &Directory,
) -> CheckResult {
    let cut = operator.cut.unwrap_or(u64::MAX);
    let is_removed = |frame: &&Frame| frame.index > cut || !case.is_intact(frame);
    for frame in case.log.frames.iter().filter(is_removed) {
        let remains = clamped_slice(case.file(frame.segment), frame.offset, frame.len);
        let remains = clamped_slice(remains, 0, used_len(remains));
        let file = case.file_name(frame.segment, "seg");
        if remains.is_empty() || case.copy.unreadable.contains_key(&file) {
            continue;
        }
        let prefix = bucket_file(operator.bucket, &format!("damaged/{:010}", frame.segment));
        let is_saved = repaired.files.iter().any(|(name, bytes)| {
            let Some(rest) = name.strip_prefix(&prefix) else { return false };
            let start = rest.strip_prefix('-').and_then(|it| it.split('.').next()?.parse().ok());
            let offset = frame.offset.checked_sub(start.unwrap_or(0));
            offset
                .is_some_and(|offset| clamped_slice(bytes, offset, frame.len).starts_with(remains))
        });
        ensure!(is_saved, "repair/not-saved", "frame {} is not in damaged/", frame.index);
    }
    Ok(())
}
