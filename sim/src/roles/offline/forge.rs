//! Writes wrong contents with valid checksums into a copied directory, as a bug or a misplaced file would. `verify`
//! must report each forgery.

use sierradb::{DumpItem, Finding, Problem, VerifyOptions};
use uuid::Uuid;

use super::check::ensure;
use super::directory::{Directory, PAGE, clamped_slice, read_le, segment_file, to_u64, write_at};
use super::formats::{
    FRAME_HEADER, Frame, Log, ManifestSizes, flip_bit, forge_frame, forge_header,
};
use super::test_bench::TestBench;
use super::verify;
use crate::violation::CheckResult;

/// The byte offset of the first event within a transaction frame.
const EVENT_OFFSET: u64 = FRAME_HEADER + 24;

const EVENT_HEADER_LEN: u64 = 46;

/// The name, offset and length of each segment header field that `verify` can cross-check against the rest of the
/// directory.
const HEADER_FIELDS: [(&str, u64, u64); 7] = [
    ("group", 12, 2),
    ("number", 16, 8),
    ("first index", 24, 8),
    ("previous term", 32, 8),
    ("checksum chain", 40, 4),
    ("segment size", 48, 8),
    ("partition count", 56, 4),
];

/// An expected finding: segment, offset and problem. The cause text of a malformed transaction is omitted.
type ExpectedFinding = (Option<u64>, Option<u64>, Problem);

/// Writes wrong data with a valid checksum into a frame, segment header or index page of `copy`, and checks that
/// `verify` reports it.
pub(super) async fn check(bench: &mut TestBench, copy: &mut Directory, log: &Log) -> CheckResult {
    let expected = match bench.rng.below(6) {
        0 | 1 => forge_header_field(bench, copy, log),
        2 => forge_index_page(bench, copy, log),
        _ => forge_last_frame(bench, copy, log),
    };
    bench.load(copy);
    let Some(expected) = expected else { return Ok(()) };
    bench.actions.push(format!("forged {expected:?}"));
    let options = VerifyOptions { bucket_id: Some(log.bucket), ..VerifyOptions::default() };
    let report = verify::run(bench, options).await?;
    let is_expected = |finding: &Finding| {
        let problem = match (finding.problem.clone(), &expected.2) {
            (Problem::Transaction { index, .. }, _) => malformed_problem(index),
            // The index file's structural checks may detect the forgery before the content comparison does.
            (Problem::Index { .. }, Problem::IndexContent { .. }) => expected.2.clone(),
            (problem, _) => problem,
        };
        (finding.segment, finding.offset, problem) == expected
    };
    ensure!(report.findings.iter().any(is_expected), "verify/forgery", "{:?}", report.findings);
    if let (Some(segment), Problem::Transaction { .. }) = (expected.0, &expected.2) {
        let items = verify::dump(bench, &segment_file(log.bucket, segment, "seg")).await?;
        let is_end = matches!(items.last(), Some(DumpItem::End { .. }));
        ensure!(is_end, "dump/malformed", "the dump ends with {:?}", items.last());
    }
    bench.count("offline-forgeries");
    Ok(())
}

fn malformed_problem(index: u64) -> Problem {
    Problem::Transaction { index, cause: String::new() }
}

fn forge_header_field(
    bench: &mut TestBench,
    copy: &mut Directory,
    log: &Log,
) -> Option<ExpectedFinding> {
    let (field, at, len) = *bench.rng.pick(&HEADER_FIELDS)?;
    // Forge `first index` and `checksum chain` only in the first segment. In a later segment they link to the previous
    // segment, so `verify` would report missing frames instead of a wrong field.
    let is_link = matches!(field, "first index" | "checksum chain");
    let segment = if is_link { 1 } else { bench.rng.between(1, log.last_segment()) };
    let name = segment_file(log.bucket, segment, "seg");
    let expected = read_le(copy.bytes(&name), at, len);
    // Flip a bit in the field's second byte, which keeps any field within its valid range.
    forge_header(copy, log.bucket, segment, at + 1);
    let problem = Problem::HeaderField { field, expected, found: expected ^ 0x100 };
    Some((Some(segment), Some(0), problem))
}

fn forge_index_page(
    bench: &mut TestBench,
    copy: &mut Directory,
    log: &Log,
) -> Option<ExpectedFinding> {
    let segment = *bench.rng.pick(&copy.segment_numbers(log.bucket, "idx"))?;
    let name = segment_file(log.bucket, segment, "idx");
    let page = bench.rng.below((to_u64(copy.bytes(&name).len()) / PAGE).checked_sub(1)?);
    let place =
        [segment.to_le_bytes().as_slice(), clamped_slice(&page.to_le_bytes(), 0, 4)].concat();
    copy.edit(&name, |file| {
        flip_bit(file, page * PAGE + bench.rng.between(8, PAGE - 1), 0);
        let checksum =
            crc32c::crc32c(&[&place, clamped_slice(file, page * PAGE + 4, PAGE - 4)].concat());
        write_at(file, page * PAGE, &checksum.to_le_bytes());
    });
    (segment < log.last_segment()).then_some((Some(segment), None, Problem::IndexContent { page }))
}

/// Forges a field of the log's last frame. Only that frame can change without breaking the checksum chain of later
/// frames.
fn forge_last_frame(
    bench: &mut TestBench,
    copy: &mut Directory,
    log: &Log,
) -> Option<ExpectedFinding> {
    let (frame, earlier) = log.frames.split_last().filter(|(frame, _)| frame.mask == 0)?;
    let (at, bytes, problem) = random_forgery(bench, copy, log.bucket, frame, earlier)?;
    forge_frame(copy, log.bucket, frame, at, &bytes);
    Some(match problem {
        Problem::RepeatedId { .. } => (None, None, problem),
        _ => (Some(frame.segment), Some(frame.offset), problem),
    })
}

/// Picks a random forgery for `frame`. Returns the offset within the frame, the bytes to write there, and the problem
/// that `verify` must report.
fn random_forgery(
    bench: &mut TestBench,
    copy: &Directory,
    bucket: u16,
    frame: &Frame,
    earlier: &[Frame],
) -> Option<(u64, Vec<u8>, Problem)> {
    let (event, malformed) = (frame.events.first()?, malformed_problem(frame.index));
    let (partition_id, stream_id) =
        (event.partition, String::from_utf8_lossy(&event.stream).into());
    let bytes = |number: u64| number.to_le_bytes().to_vec();
    let wrong = |bench: &mut TestBench, right: u64| match bench.rng.chance(1, 2) {
        true => right.checked_sub(1).unwrap_or(1),
        false => right + 1,
    };
    Some(match bench.rng.below(10) {
        0 => {
            let (expected, found) = (event.sequence, wrong(bench, event.sequence));
            (24, bytes(found), Problem::Sequence { partition_id, expected, found })
        }
        1 => {
            let (expected, found) = (event.version, wrong(bench, event.version));
            let problem = Problem::Version { partition_id, stream_id, expected, found };
            (EVENT_OFFSET + 16, bytes(found), problem)
        }
        2 if event.version > 0 => {
            let [expected, found] = [0, 1].map(|it| Uuid::from_u128(event.partition_key ^ it));
            let problem = Problem::StreamKey { partition_id, stream_id, expected, found };
            (FRAME_HEADER, found.as_bytes().to_vec(), problem)
        }
        3 => {
            let before =
                earlier.iter().rfind(|it| !it.events.is_empty()).filter(|it| it.mask == 0)?;
            let file = copy.bytes(&segment_file(bucket, before.segment, "seg"));
            let last = read_le(file, before.offset + FRAME_HEADER + 16, 8);
            let found = last.checked_sub(1)?;
            (FRAME_HEADER + 16, bytes(found), Problem::AppendTime { last, found })
        }
        4 | 5 => {
            let other = bench.rng.pick(earlier)?.events.first()?;
            let event_id = (other.partition == partition_id).then(|| Uuid::from_u128(other.id))?;
            (
                EVENT_OFFSET,
                event_id.as_bytes().to_vec(),
                Problem::RepeatedId { partition_id, event_id },
            )
        }
        6 if ManifestSizes::read(copy).buckets > 1 => {
            let partition_id = partition_id + 1;
            (20, partition_id.to_le_bytes().to_vec(), Problem::ForeignPartition { partition_id })
        }
        7 => (EVENT_OFFSET + EVENT_HEADER_LEN, vec![*bench.rng.pick(&[0, 0xff])?], malformed),
        8 => (EVENT_OFFSET + EVENT_HEADER_LEN + to_u64(event.stream.len()), vec![0xff], malformed),
        _ => (22, vec![u8::try_from(frame.events.len() + 1).ok()?], malformed),
    })
}
