//! Runs `verify` and `dump`, and compares their output with the model.

use std::collections::BTreeSet;

use sierradb::{
    DumpItem, LogEnding, Problem, Soundness, VerifyDepth, VerifyOptions, VerifyReport,
    dump_segment, verify,
};
use uuid::Uuid;

use super::check::{ensure, ensure_eq, ensure_items_eq, ensure_ok};
use super::corruption_case::CorruptionCase;
use super::directory::{Directory, PAGE, to_u64};
use super::findings::{ExpectedReport, FindingKey, finding_key};
use super::formats::{Frame, Log};
use super::test_bench::{TestBench, dir};
use crate::violation::CheckResult;

/// Runs `verify`, and checks that the report is consistent in itself.
pub(super) async fn run(bench: &TestBench, options: VerifyOptions) -> CheckResult<VerifyReport> {
    let mut told = BTreeSet::new();
    let mut on_progress = |at: sierradb::VerifyProgress| {
        told.insert(at.bucket_id);
    };
    let report =
        ensure_ok("verify/failed", verify(&bench.io, dir(), options, &mut on_progress).await)?;
    for finding in &report.findings {
        let soundness =
            if finding_key(finding).1 { Soundness::Damaged } else { Soundness::Repairable };
        ensure!(finding.soundness == soundness, "verify/soundness", "{finding:?}");
        let place = format!("bucket {}", finding.bucket_id);
        ensure!(finding.to_string().starts_with(&place), "verify/text", "{finding}");
    }
    if report.unlisted_findings == 0 {
        let worst = report.findings.iter().map(|it| it.soundness).max();
        ensure_eq("verify/soundness", report.soundness, worst.unwrap_or(Soundness::Sound))?;
    }
    if options.depth == VerifyDepth::Full {
        let read = report.buckets.iter().filter(|it| it.frames > 0).map(|it| it.bucket_id);
        ensure_eq("verify/progress", told, read.collect())?;
    }
    ensure!(report.partitions.is_sorted_by_key(|it| it.partition_id), "verify/order", "{report:?}");
    Ok(report)
}

/// Runs `verify` with random options on `copy`, a corrupted copy of `original` that must already be loaded. Checks that
/// the report matches the model's prediction.
pub(super) async fn check(
    bench: &mut TestBench,
    original: &Directory,
    copy: &Directory,
    logs: &[Log],
    bucket: u16,
) -> CheckResult {
    let depth = if bench.rng.chance(1, 3) { VerifyDepth::Quick } else { VerifyDepth::Full };
    let bucket_id = bench.rng.chance(1, 3).then_some(bucket);
    let options = VerifyOptions { bucket_id, depth };
    bench.actions.push(format!("{options:?}"));
    let report = run(bench, options).await?;
    let checked = || logs.iter().filter(|log| bucket_id.is_none_or(|it| it == log.bucket));
    let listed: Vec<u16> = report.buckets.iter().map(|it| it.bucket_id).collect();
    ensure_eq("verify/buckets", listed, checked().map(|log| log.bucket).collect())?;
    let cases = checked().map(|log| CorruptionCase::new(original, copy, log));
    for case in cases.filter(CorruptionCase::is_provably_durable) {
        check_bucket(&report, case, depth, logs.len())?;
        bench.count("offline-verified");
    }
    Ok(())
}

fn check_bucket(
    report: &VerifyReport,
    case: CorruptionCase<'_>,
    depth: VerifyDepth,
    buckets: usize,
) -> CheckResult {
    let (predicted, bucket) = (ExpectedReport::predict(case, depth), case.log.bucket);
    // A quick `verify` reads events from the index files, so it reports neither frame offsets nor version gaps.
    let comparable = |(segment, offset, text): FindingKey| match depth {
        VerifyDepth::Quick if text.starts_with("version") => None,
        VerifyDepth::Quick if text.starts_with("sequence") => Some((segment, None, text)),
        VerifyDepth::Quick | VerifyDepth::Full => Some((segment, offset, text)),
    };
    let findings = report.findings.iter().filter(|it| it.bucket_id == bucket);
    let found: BTreeSet<FindingKey> =
        findings.map(|it| finding_key(it).0).filter_map(comparable).collect();
    let required: BTreeSet<FindingKey> =
        predicted.required.into_iter().filter_map(comparable).collect();
    if report.unlisted_findings == 0 {
        let missed: Vec<_> = required.difference(&found).collect();
        ensure!(missed.is_empty(), "verify/missed", "{missed:?} is not among {found:?}");
    }
    let counts = report.buckets.iter().find(|it| it.bucket_id == bucket);
    // A quick `verify` does not read sealed segments, so it misses their corrupt frames.
    let is_hidden = depth == VerifyDepth::Quick
        && predicted.report.ending == LogEnding::Holed
        && case.affected_frames().all(|frame| case.is_sealed(frame.segment));
    let is_torn = required.iter().any(|(_, _, text)| text.starts_with("torn"));
    let ending = match (is_hidden, is_torn) {
        (true, true) => LogEnding::Torn,
        (true, false) => LogEnding::Clean,
        (false, _) => predicted.report.ending,
    };
    ensure_eq("verify/ending", counts.map(|it| it.ending), Some(ending))?;
    if predicted.is_partial {
        return Ok(());
    }
    let extra = found.iter().find(|it| !required.contains(it) && !predicted.optional.contains(it));
    ensure!(extra.is_none(), "verify/false-alarm", "{extra:?} is not among {required:?}");
    let expected = sierradb::BucketReport { ending, ..predicted.report };
    ensure_eq("verify/counts", counts, Some(&expected))?;
    let partitions = report.partitions.iter();
    let partitions =
        partitions.filter(|it| usize::from(it.partition_id) % buckets == usize::from(bucket));
    let expected = predicted.partitions.values().collect();
    ensure_eq("verify/partitions", partitions.collect::<Vec<_>>(), expected)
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

/// Runs `dump` on a segment and normalises its items: error causes are cleared, and redacted events get a payload
/// length of 0.
pub(super) async fn dump(bench: &TestBench, name: &str) -> CheckResult<Vec<DumpItem>> {
    let mut items = Vec::new();
    let mut add = |item| match (item, items.last_mut()) {
        (DumpItem::Compacted { .. }, Some(DumpItem::Header { .. })) => {}
        (DumpItem::Redacted { .. }, Some(DumpItem::Event { payload_len, .. })) => *payload_len = 0,
        (item, _) => items.push(item),
    };
    let dumped = dump_segment(&bench.io, &dir().join(name), &mut add).await;
    ensure_ok("dump/failed", dumped)?;
    for it in &mut items {
        let line = it.to_string();
        ensure!(!line.contains('\n'), "dump/text", "{line:?} is more than one line");
        if let DumpItem::Bad { cause, .. } = it {
            cause.clear();
        }
    }
    Ok(items)
}

/// Dumps a segment, and checks that the output lists exactly the intact frames and their events.
pub(super) async fn check_dump(
    bench: &TestBench,
    case: CorruptionCase<'_>,
    segment: u64,
) -> CheckResult {
    let name = case.file_name(segment, "seg");
    if !case.copy.has_file(&name) || case.copy.unreadable.get(&name) == Some(&0) {
        let dumped = dump_segment(&bench.io, &dir().join(name), &mut |_| {}).await;
        ensure!(dumped.is_err(), "dump/unreadable", "the dump of segment {segment} succeeded");
        return Ok(());
    }
    ensure_items_eq("dump/items", &dump(bench, &name).await?, &expected_dump(case, segment))
}

fn expected_dump(case: CorruptionCase<'_>, segment: u64) -> Vec<DumpItem> {
    let bad = |offset| DumpItem::Bad { offset, cause: String::new() };
    if !case.has_header(segment) {
        return vec![bad(0)];
    }
    let mut items = vec![DumpItem::Header {
        group: case.log.bucket + 1,
        number: segment,
        first_index: case.header_field(segment, 24, 8),
        chain: u32::try_from(case.header_field(segment, 40, 4)).unwrap_or(0),
        segment_size_bytes: case.header_field(segment, 48, 8),
    }];
    let (mut left, mut offset) = (case.log.segment(segment), PAGE);
    loop {
        let (read, rest) = left.split_at(left.iter().take_while(|it| case.is_intact(it)).count());
        items.extend(read.iter().flat_map(frame_items));
        offset = read.last().map_or(offset, Frame::end);
        if case.is_zero_from(segment, offset) {
            items.push(DumpItem::End { offset, file_len: to_u64(case.file(segment).len()) });
            return items;
        }
        items.push(bad(offset));
        let Some(run) = case.last_intact_frames(rest) else { return items };
        left = run;
    }
}

/// Returns the items that `dump` must list for an intact frame.
pub(super) fn frame_items(frame: &Frame) -> impl Iterator<Item = DumpItem> {
    let kind = match frame.kind {
        1 => "NoOp",
        2 => "Transaction",
        _ => "Membership",
    };
    let header = DumpItem::Frame {
        offset: frame.offset,
        len: frame.len,
        index: frame.index,
        term: frame.term,
        kind: kind.to_owned(),
        partition_id: frame.position().0,
        commit_hint: frame.commit_hint,
        chain: u32::try_from(frame.header_crc).unwrap_or(0),
        mask: u8::try_from(frame.mask).unwrap_or(0),
    };
    std::iter::once(header).chain(frame.events.iter().map(|event| DumpItem::Event {
        sequence: event.sequence,
        event_id: Uuid::from_u128(event.id),
        stream_id: String::from_utf8_lossy(&event.stream).into_owned(),
        stream_version: event.version,
        name: String::from_utf8_lossy(&event.name).into_owned(),
        timestamp_ns: event.timestamp_ns,
        payload_len: event.payload.len(),
        metadata_len: event.metadata.len(),
    }))
}
