//! Runs `sierradb recover` on copies of a cluster's directories, and checks its report and the recovered directory.
//!
//! The recovered directory has the most advanced log of each bucket, which includes every entry that any input records
//! as committed. It has a new database id, and a file `history` with the old id and the committed sequences. A corrupt
//! entry is repaired if another directory has it, and is reported otherwise. An interrupted recovery prevents servers
//! from starting, and gives the same result when it is repeated.

use std::path::PathBuf;

use sierradb::backup::Fork;
use sierradb_cluster::{BucketRecovery, IntegrityReport, QuorumRecovery, RecoveryError};
use sierradb_io::Io;
use uuid::Uuid;

use super::check::{ensure, ensure_eq, ensure_ok};
use super::directory::{Directory, bucket_file, segment_file};
use super::formats::{Log, ManifestSizes, flip_bit, manifest_value};
use super::node::{ClusterFile, NodeCopy, Replica};
use super::recovery_model::{CorruptFrame, RecoveryModel, frame_at};
use super::repair::{self, Operator};
use super::test_bench::{DIR, TestBench, dir};
use super::{database, verify};
use crate::violation::CheckResult;

/// The output of `recover`.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) plan: Vec<BucketRecovery>,
    pub(super) integrity: IntegrityReport,
    /// The new database id, unless a crash hid it.
    identity: Option<Uuid>,
}

impl Report {
    /// Whether the log of a bucket is kept in full. Otherwise the operator must accept a loss.
    pub(super) fn is_complete(&self, bucket: u16) -> bool {
        let salvage = self.plan.get(usize::from(bucket));
        salvage.is_some_and(|it| it.source.is_some() && it.reached.is_none())
            && self.integrity.unrepairable.iter().all(|it| it.bucket != bucket)
    }
}

pub(super) fn directory_path(nth: usize) -> String {
    if nth == 0 { DIR.to_owned() } else { format!("/with-{nth}") }
}

pub(super) fn load(bench: &mut TestBench, directories: &[Directory]) -> Vec<PathBuf> {
    bench.load(&Directory::default());
    for (nth, directory) in directories.iter().enumerate() {
        directory.write(&bench.host, &directory_path(nth));
    }
    (1..directories.len()).map(|nth| directory_path(nth).into()).collect()
}

/// Runs a recovery, and calls `on_accept` once it has made its report.
pub(super) async fn run(
    io: &Io,
    others: &[PathBuf],
    on_accept: impl FnOnce(),
) -> Result<Report, RecoveryError> {
    let recovery = QuorumRecovery::open(io, dir(), others).await?.repair_logs().await?;
    let (plan, verified) = (recovery.plan(), recovery.verify(&mut |_| {}).await);
    let integrity = match verified {
        Ok(integrity) => integrity,
        Err(error) => {
            recovery.close().await;
            return Err(error);
        }
    };
    on_accept();
    let identity = Some(recovery.run(&integrity, &mut |_| {}).await?);
    Ok(Report { plan, integrity, identity })
}

/// Runs `recover` on the first of the intact `nodes`, with the rest as sources. Returns the recovered directory, or
/// `None` if the recovery was correctly refused.
pub(super) async fn test_recovery(
    bench: &mut TestBench,
    nodes: &[NodeCopy],
    corrupts: bool,
) -> CheckResult<Option<Directory>> {
    let mut directories: Vec<Directory> = nodes.iter().map(|it| it.directory.clone()).collect();
    let mut model = RecoveryModel {
        replicas: nodes.iter().map(NodeCopy::replicas).collect(),
        corrupt_frame: None,
    };
    if corrupts {
        model.corrupt_frame = corrupt(bench, &model, &mut directories);
    }
    bench.actions.push(format!(
        "recover {} directories with {:?}",
        nodes.len(),
        model.corrupt_frame
    ));
    let Some(first) = directories.first() else { return Ok(None) };
    let others = load(bench, &directories);
    let before = bench.host.disk_op_count();
    let mut report = match run(&bench.io, &others, || ()).await {
        Err(error) if model.explains_error(&error) => return Ok(None),
        outcome => ensure_ok("recover/failed", outcome)?,
    };
    let operations = bench.host.disk_op_count() - before;
    bench.power_cycle();
    model.check_report(&report)?;
    let fork = model.check_history(bench, first, &report).await?;
    let is_complete =
        (0..ManifestSizes::read(first).buckets).all(|bucket| report.is_complete(bucket));
    if (is_complete || model.corrupt_frame.is_none()) && bench.rng.chance(2, 3) {
        model.check_logs(&bench.snapshot(), &report)?;
        load(bench, &directories);
        report.identity = interrupt(bench, first, &others, operations).await?;
        ensure_eq("recover/history-differs", Fork::load(&bench.io, dir()).await, Some(fork))?;
    }
    for (nth, (directory, node)) in directories.iter().zip(nodes).enumerate().skip(1) {
        let path = directory_path(nth);
        let after = Directory::read(&bench.host, &path);
        let mut held =
            (0..ManifestSizes::read(first).buckets).filter_map(|it| Replica::read(directory, it));
        let is_same = held.all(|Replica { log, .. }| {
            let [now, intact] = [&after, &node.directory].map(|it| Log::read(it, log.bucket));
            now.is_later_copy_of(&log) || now.is_later_copy_of(&intact)
        });
        ensure!(is_same && after.has_file("cluster"), "recover/input-changed", "{path}");
    }
    let directory = check_result(bench, &model, first, &report).await?;
    bench.count("offline-recoveries");
    Ok(Some(directory))
}

/// Corrupts one committed frame, either in a single input directory or in all of them.
fn corrupt(
    bench: &mut TestBench,
    model: &RecoveryModel,
    directories: &mut [Directory],
) -> Option<CorruptFrame> {
    let nth = if bench.rng.chance(2, 3) { 0 } else { directories.len() - 1 };
    let replica = bench.rng.pick(model.replicas.get(nth)?)?.as_ref()?;
    let frames = &replica.log.frames;
    let (committed, _) =
        frames.split_at(frames.partition_point(|it| it.index <= replica.committed));
    let chosen = bench.rng.pick(committed)?;
    let (bucket, at, is_everywhere) =
        (replica.log.bucket, bench.rng.below(chosen.len), bench.rng.chance(1, 4));
    // Give up if the segment is compacted, which changes its offsets, or if an unfinished redaction could overwrite the
    // corrupt byte.
    let (name, journal) =
        (segment_file(bucket, chosen.segment, "seg"), bucket_file(bucket, "redaction"));
    if directories.iter().any(|it| it.is_compacted(&name) || it.has_file(&journal)) {
        return None;
    }
    let mut places = Vec::new();
    for (holder, replica) in model.replicas_of(bucket).filter(|(it, _)| is_everywhere || *it == nth)
    {
        let frame = frame_at(replica, chosen.index).filter(|it| it.term == chosen.term);
        let Some(frame) = frame else { continue };
        directories.get_mut(holder)?.edit(&segment_file(bucket, frame.segment, "seg"), |file| {
            (0..8).for_each(|bit| flip_bit(file, frame.offset + at, bit));
        });
        places.push((holder, frame.segment, frame.offset));
    }
    Some(CorruptFrame { bucket, index: chosen.index, places })
}

/// Interrupts a recovery and then repeats it. Returns the new database id if either attempt reported it.
async fn interrupt(
    bench: &mut TestBench,
    first: &Directory,
    others: &[PathBuf],
    operations: u64,
) -> CheckResult<Option<Uuid>> {
    let fault = bench.rng.chance(1, 2).then(|| bench.random_disk_error());
    if fault.is_none() {
        let end = operations - bench.rng.below(operations / 2 + 1);
        bench.arm_interruption(end);
    }
    let inject = || fault.into_iter().for_each(|fault| bench.host.inject(fault));
    let outcome = bench.host.until_crash(run(&bench.io, others, inject)).await;
    bench.power_cycle();
    if let Some(Ok(report)) = outcome {
        return Ok(report.identity);
    }
    let left = bench.snapshot();
    if !left.has_file("cluster") {
        return Ok(None);
    }
    let is_closed = sierradb_cluster::Node::stored_membership(&bench.io, dir()).await.is_err();
    let voters = |directory: &Directory, bucket| {
        Replica::read(directory, bucket).map(|it| it.state.map(|state| state.replica))
    };
    let is_untouched = left.files.get("history") == first.files.get("history")
        && (0..ManifestSizes::read(first).buckets).all(|it| voters(&left, it) == voters(first, it));
    ensure!(is_closed || is_untouched, "recover/half-done-starts", "a server would start");
    let report = ensure_ok("recover/repeat", run(&bench.io, others, || ()).await)?;
    bench.power_cycle();
    bench.count("offline-resumed");
    Ok(report.identity)
}

/// Runs the repairs that the `recover` report calls for, then checks that the recovered directory verifies, opens and
/// returns its events.
async fn check_result(
    bench: &mut TestBench,
    model: &RecoveryModel,
    first: &Directory,
    report: &Report,
) -> CheckResult<Directory> {
    let sizes = ManifestSizes::read(first);
    model.check_logs(&bench.snapshot(), report)?;
    let cut_short = report.plan.iter().filter(|it| it.ends_in_corruption).map(|it| it.bucket);
    for bucket in cut_short.chain(report.integrity.unrepairable.iter().map(|it| it.bucket)) {
        repair::run_to_end(bench, &mut Operator::new(bucket, sizes, false)).await?;
    }
    let directory = bench.snapshot();
    ensure!(!directory.has_file("cluster"), "recover/still-member", "the file `cluster` exists");
    let logs = Log::read_all(&directory);
    verify::check_result(bench, "recover/corrupt-result", &logs).await?;
    let identity = database::read_back(bench, sizes, &logs).await?;
    ensure_eq("recover/identity", identity, report.identity.unwrap_or(identity))?;
    let old =
        [ClusterFile::read(first).map(|it| it.database), manifest_value(first, "incarnation")];
    ensure!(!old.contains(&Some(identity)), "recover/old-identity", "{identity}");
    Ok(directory)
}
