//! Writes wrong contents with valid checksums into a copied directory, as a bug or a misplaced file would. `verify`
//! must report each forgery.

use sierradb::{Soundness, VerifyOptions};

use super::check::ensure_eq;
use super::directory::{Directory, PAGE, clamped_slice, segment_file, to_u64, write_at};
use super::formats::{FRAME_HEADER, Log, flip_bit, forge_frame, forge_header};
use super::test_bench::TestBench;
use super::verify;
use crate::roles::pick;
use crate::violation::CheckResult;

/// The byte offset of the first event within a transaction frame.
const EVENT_OFFSET: u64 = FRAME_HEADER + 24;

/// The offsets of the fields of a segment header that `verify` can compare with the rest of the directory.
const HEADER_FIELDS: [u64; 7] = [12, 16, 24, 32, 40, 48, 56];

/// Writes wrong data with a valid checksum into a frame, segment header or index page of `copy`, and checks that
/// `verify` reports it.
pub(super) async fn check(bench: &mut TestBench, copy: &mut Directory, log: &Log) -> CheckResult {
    let expected = match bench.rng.below(6) {
        0 | 1 => {
            // A bit of the second byte keeps any field within its valid range.
            forge_header(copy, log.bucket, 1, pick(&mut bench.rng, &HEADER_FIELDS) + 1);
            Some(Soundness::Damaged)
        }
        2 => forge_index_page(bench, copy, log),
        _ => forge_last_frame(bench, copy, log),
    };
    bench.load(copy);
    let Some(expected) = expected else { return Ok(()) };
    let report = verify::run(bench, VerifyOptions::default()).await?;
    bench.count("offline-forgeries");
    ensure_eq("verify/forgery", report.soundness, expected)
}

/// Forges a field of the log's last frame. No other frame can change without breaking the checksum chain.
fn forge_last_frame(bench: &mut TestBench, copy: &mut Directory, log: &Log) -> Option<Soundness> {
    let (frame, earlier) = log.frames.split_last().filter(|(frame, _)| frame.mask == 0)?;
    let (event, other) = (frame.events.first()?, bench.rng.pick(earlier)?.events.first()?);
    let (at, bytes) = match bench.rng.below(5) {
        0 => (24, (event.sequence + 1).to_le_bytes().to_vec()),
        1 => (EVENT_OFFSET + 16, (event.version + 1).to_le_bytes().to_vec()),
        2 if event.version > 0 => (FRAME_HEADER, (event.partition_key ^ 1).to_be_bytes().to_vec()),
        3 if other.partition == event.partition => (EVENT_OFFSET, other.id.to_be_bytes().to_vec()),
        _ => (22, vec![u8::try_from(frame.events.len() + 1).ok()?]),
    };
    bench.actions.push(format!("forged byte {at} of the last frame"));
    forge_frame(copy, log.bucket, frame, at, &bytes);
    Some(Soundness::Damaged)
}

fn forge_index_page(bench: &mut TestBench, copy: &mut Directory, log: &Log) -> Option<Soundness> {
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
    (segment < log.last_segment()).then_some(Soundness::Repairable)
}
