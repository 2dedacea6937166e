//! Runs `verify`, which must report corruption exactly if frames are corrupt or missing.

use sierradb::{Problem, Soundness, VerifyDepth, VerifyOptions, VerifyReport, verify};

use super::check::{ensure, ensure_eq, ensure_ok};
use super::corruption_case::CorruptionCase;
use super::directory::to_u64;
use super::formats::{Log, recorded_end};
use super::test_bench::{TestBench, dir};
use crate::violation::CheckResult;

pub(super) async fn run(bench: &TestBench, options: VerifyOptions) -> CheckResult<VerifyReport> {
    ensure_ok("verify/failed", verify(&bench.io, dir(), options, &mut |_| {}).await)
}

/// Verifies the loaded copy, whose corruption cannot be mistaken for a torn write. The soundness decides the exit code.
pub(super) async fn check(bench: &mut TestBench, case: CorruptionCase<'_>) -> CheckResult {
    let depth = if bench.rng.chance(1, 3) { VerifyDepth::Quick } else { VerifyDepth::Full };
    let options =
        VerifyOptions { bucket_id: bench.rng.chance(1, 3).then_some(case.log.bucket), depth };
    bench.actions.push(format!("{options:?}"));
    let VerifyReport { soundness, findings, unlisted_findings, .. } = run(bench, options).await?;
    // A quick `verify` does not read sealed segments.
    let is_read = |segment| depth == VerifyDepth::Full || !case.is_sealed(segment);
    if soundness == Soundness::Damaged {
        ensure!(case.affected_frames().next().is_some(), "verify/false-alarm", "{findings:?}");
    } else {
        let missed = case.affected_frames().find(|it| is_read(it.segment));
        ensure_eq("verify/missed", missed.map(|it| (it.segment, it.offset)), None)?;
    }
    let end = recorded_end(case.copy, case.log.bucket);
    let is_shortened = case.log.frames.last().is_some_and(|last| {
        end == Some((last.segment, last.end()))
            && case.has_header(last.segment)
            && !case.is_intact(last)
    });
    if is_shortened && unlisted_findings == 0 {
        let is_reported = findings.iter().any(|it| matches!(it.problem, Problem::Shortened { .. }));
        ensure!(is_reported, "verify/missed", "the end of the log is lost: {findings:?}");
    }
    bench.count("offline-verified");
    Ok(())
}

/// Runs `verify` on a directory that a tool has produced. It must report no corruption, and counts that match `logs`.
pub(super) async fn check_result(bench: &TestBench, code: &str, logs: &[Log]) -> CheckResult {
    let report = run(bench, VerifyOptions::default()).await?;
    ensure!(report.soundness != Soundness::Damaged, code, "{:?}", report.findings);
    logs.iter().try_for_each(|log| check_counts(&report, log))
}

pub(super) fn check_counts(report: &VerifyReport, log: &Log) -> CheckResult {
    let found = report.buckets.iter().find(|it| it.bucket_id == log.bucket);
    let found = found.map(|it| (it.frames, it.events, it.frame_bytes, it.last_index));
    let (frames, bytes) = (to_u64(log.frames.len()), log.frames.iter().map(|it| it.len).sum());
    let events = to_u64(log.visible_events().count());
    ensure_eq("verify/counts", found, Some((frames, events, bytes, log.last_index())))
}

/// Checks that `verify` finds nothing once the database has been opened and closed. Corrupted index and state files are
/// exempt, because they are rebuilt only when used or written.
pub(super) async fn check_after_reopen(bench: &TestBench, corrupt_files: &[&str]) -> CheckResult {
    let report = run(bench, VerifyOptions::default()).await?;
    let was_corrupt = |suffix| corrupt_files.iter().any(|name| name.ends_with(suffix));
    let left = report.findings.iter().find(|finding| match finding.problem {
        Problem::Index { .. } | Problem::MergedIndex { .. } => !was_corrupt(".idx"),
        Problem::SecondaryIndex { .. } => !was_corrupt(".sdx"),
        Problem::StateSlot { .. } => !was_corrupt("state"),
        Problem::Garbage { .. } => !was_corrupt(".idx"),
        _ => true,
    });
    ensure_eq("verify/after-startup", left, None)
}
