use proptest::prelude::*;
use sierradb_io::sim::search_size;

use super::*;
use crate::recovery::tail_scan::{FrameRun, scan_tail};
use crate::segment::file::{ActiveSegment, LogEnd};
use crate::segment::frame;
use crate::segment::reader::{FrameReader, ScanError};
use crate::segment::testing::{TestSegment, file, poll_once};
use crate::segment::tolerant_read::OnUnreadable;

const EXPECTED: LogEnd = LogEnd { next_index: 10, last_term: 1, chain: 77, end_offset: 5000 };

/// Builds the evidence for a log that was durable up to frame 9, and has data of kind `nature` where frame 10 should
/// be.
fn evidence(nature: TailKind) -> TailEvidence {
    let tail_scan = TailScan {
        expected: EXPECTED,
        nature,
        nonzero_end: 5000,
        unreadable_end: 0,
        commit_hint: 0,
        last_index: 0,
        last_run: None,
    };
    let later = LaterSegments::Nothing;
    TailEvidence { tail_scan, durable_index: 9, was_longer: false, max_frame_len: 4096, later }
}

fn durable(nature: TailKind) -> TailEvidence {
    TailEvidence { durable_index: 10, ..evidence(nature) }
}

const TORN: [TailKind; 3] = [
    TailKind::Header(ZeroSectors::SomeZero),
    TailKind::Body(ZeroSectors::SomeZero),
    TailKind::SegmentHeader(ZeroSectors::SomeZero),
];

const BAD: [TailKind; 4] = [
    TailKind::Header(ZeroSectors::NoneZero),
    TailKind::Body(ZeroSectors::NoneZero),
    TailKind::SegmentHeader(ZeroSectors::NoneZero),
    TailKind::Link,
];

#[test]
fn trailing_zeros_are_a_clean_log_end_unless_a_synced_frame_is_missing() {
    assert_eq!(classify_tail(&evidence(TailKind::Zeros)), TailVerdict::CleanEnd);
    assert_eq!(classify_tail(&durable(TailKind::Zeros)), TailVerdict::CorruptTail);
}

#[test]
fn frame_with_a_zeroed_sector_is_a_torn_write_unless_it_was_synced() {
    for nature in TORN {
        assert_eq!(classify_tail(&evidence(nature)), TailVerdict::Torn, "{nature:?}");
        assert_eq!(classify_tail(&durable(nature)), TailVerdict::CorruptTail, "{nature:?}");
    }
}

#[test]
fn invalid_frame_without_a_zeroed_sector_is_always_classified_as_corruption() {
    for nature in BAD {
        assert_eq!(classify_tail(&evidence(nature)), TailVerdict::CorruptTail, "{nature:?}");
        assert_eq!(classify_tail(&durable(nature)), TailVerdict::CorruptTail, "{nature:?}");
    }
}

#[test]
fn invalid_frame_is_corruption_if_a_later_frame_shows_it_was_committed() {
    let mut scene = evidence(TORN[0]);
    scene.tail_scan.commit_hint = 9;
    assert_eq!(classify_tail(&scene), TailVerdict::Torn);
    scene.tail_scan.commit_hint = 10;
    assert_eq!(classify_tail(&scene), TailVerdict::CorruptTail);
}

#[test]
fn invalid_frame_is_corruption_if_more_than_one_write_batch_follows_it() {
    let mut long = evidence(TORN[1]);
    long.tail_scan.nonzero_end = 5000 + MAX_BATCH_BYTES + 4096;
    assert_eq!(classify_tail(&long), TailVerdict::Torn);
    long.tail_scan.nonzero_end += 1;
    assert_eq!(classify_tail(&long), TailVerdict::CorruptTail);
    let mut many = evidence(TORN[1]);
    many.tail_scan.last_index = 10 + MAX_BATCH_FRAMES - 1;
    assert_eq!(classify_tail(&many), TailVerdict::Torn);
    many.tail_scan.last_index += 1;
    assert_eq!(classify_tail(&many), TailVerdict::CorruptTail);
}

fn header(first_index: u64, chain: u32) -> SegmentHeader {
    SegmentHeader { number: 4, first_index, chain, ..SegmentHeader::first(1, 1 << 20, 32) }
}

#[test]
fn segment_end_is_clean_only_if_the_next_segment_follows_without_a_gap() {
    for nature in [TailKind::Zeros, TORN[0], BAD[0], TailKind::Link] {
        let going_on =
            TailEvidence { later: LaterSegments::Segment(header(10, 77)), ..evidence(nature) };
        assert_eq!(classify_tail(&going_on), TailVerdict::CleanEnd, "{nature:?}");
        let gap =
            TailEvidence { later: LaterSegments::Segment(header(12, 77)), ..evidence(nature) };
        let next = ResumePoint::Segment { number: 4, first_index: 12 };
        assert_eq!(classify_tail(&gap), TailVerdict::CorruptMiddle { next }, "{nature:?}");
    }
}

#[test]
fn segment_before_an_unreadable_segment_may_end_in_zeros_but_not_in_a_partial_frame() {
    let later = LaterSegments::Unreadable;
    let verdict = classify_tail(&TailEvidence { later, ..evidence(TailKind::Zeros) });
    assert_eq!(verdict, TailVerdict::CleanEnd);
    let verdict = classify_tail(&TailEvidence { later, ..durable(TailKind::Zeros) });
    assert_eq!(verdict, TailVerdict::CleanEnd);
    let truncated = TailEvidence { later, was_longer: true, ..durable(TailKind::Zeros) };
    assert_eq!(classify_tail(&truncated), TailVerdict::CorruptTail);
    for nature in TORN {
        let verdict = classify_tail(&TailEvidence { later, ..evidence(nature) });
        assert_eq!(verdict, TailVerdict::CorruptTail);
    }
    // An empty file before a non-empty one is not a clean end, because segments are started in order.
    let mut empty = TailEvidence { later, ..evidence(TailKind::Zeros) };
    empty.tail_scan.expected.end_offset = 0;
    assert_eq!(classify_tail(&empty), TailVerdict::CorruptTail);
}

#[test]
fn corruption_followed_by_valid_frames_reports_where_they_resume() {
    let mut log = TestSegment::first(1 << 20);
    let first = log.push(b"good", 0).header;
    let end = LogEnd { next_index: 14, last_term: 1, chain: 5, end_offset: 7000 };
    let run = FrameRun { offset: 6000, first, end };
    let mut inside = durable(TORN[0]);
    inside.tail_scan.last_run = Some(run);
    let next = ResumePoint::Frame { offset: 6000, index: first.index };
    assert_eq!(classify_tail(&inside), TailVerdict::CorruptMiddle { next });
    // If a later segment exists, the log resumes at the valid frames in this file only if they chain up to that
    // segment's header. Otherwise it resumes at that segment.
    inside.later = LaterSegments::Segment(header(14, 5));
    assert_eq!(classify_tail(&inside), TailVerdict::CorruptMiddle { next });
    inside.later = LaterSegments::Segment(header(14, 6));
    let next = ResumePoint::Segment { number: 4, first_index: 14 };
    assert_eq!(classify_tail(&inside), TailVerdict::CorruptMiddle { next });
}

/// A small random generator, so that one seed determines a whole crash image.
struct TestRng(u64);

impl TestRng {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed >> 33) % limit as u64).unwrap()
    }

    fn body(&mut self) -> Vec<u8> {
        let len = [8, 100, 450, 512, 1024, 3000][self.below(6)];
        let mut body = vec![0; self.below(len)];
        let written = match self.below(4) {
            0 => 0,
            1 => 1,
            2 => body.len() / 20,
            _ => body.len() * 4,
        };
        for _ in 0..written.min(body.len() * 4) {
            let at = self.below(body.len());
            body[at] = u8::try_from(self.below(256)).unwrap();
        }
        body
    }
}

/// A possible disk image after a power failure.
struct Crash {
    image: Vec<u8>,
    start: ActiveSegment,
    /// End of the log before the unsynced batch.
    synced: LogEnd,
    /// Offsets of the synced frames.
    frames: Vec<u64>,
}

const IMAGE_LEN: usize = 96 << 10;

fn crash(draw: &mut TestRng) -> Crash {
    let mut log = TestSegment::first(1 << 20);
    let (start, mut frames) = (log.segment, Vec::new());
    let mut batch = |log: &mut TestSegment, draw: &mut TestRng| {
        let hint = log.segment.end().next_index - 1;
        for _ in 0..=draw.below(6) {
            frames.push(log.push(&draw.body(), hint).offset);
        }
    };
    for _ in 0..=draw.below(4) {
        batch(&mut log, draw);
    }
    let (synced, mut image) = (log.segment.end(), log.image(IMAGE_LEN));
    batch(&mut log, draw);
    frames.retain(|offset| *offset < synced.end_offset);
    let written = log.image(IMAGE_LEN);
    let sector = [512, 4096][draw.below(2)];
    for (old, new) in image.chunks_mut(sector).zip(written.chunks(sector)) {
        if draw.below(2) == 0 {
            old.copy_from_slice(new);
        }
    }
    Crash { image, start, synced, frames }
}

/// Simulates bit rot by overwriting a random byte of a synced frame. Returns the byte's offset, or `None` if its value
/// did not change.
fn corrupt_byte(crash: &mut Crash, draw: &mut TestRng) -> Option<u64> {
    let first = 4096;
    let at = first + draw.below(usize::try_from(crash.synced.end_offset).unwrap() - first);
    let before = crash.image[at];
    crash.image[at] = match draw.below(3) {
        0 => 0,
        1 => before ^ (1 << draw.below(8)),
        _ => u8::try_from(draw.below(256)).unwrap(),
    };
    (crash.image[at] != before).then_some(at as u64)
}

/// Returns where recovery would stop, and its verdict, if the log was durable up to `durable_index`.
fn start_up(crash: &Crash, durable_index: u64) -> (LogEnd, TailVerdict) {
    let disk = file(crash.image.clone());
    let mut reader = poll_once(FrameReader::open(disk.clone(), crash.start)).unwrap();
    loop {
        match poll_once(reader.next()) {
            Ok(Some(_)) => {}
            Err(ScanError::Bad(_)) => break,
            other => panic!("image is larger than the log: {other:?}"),
        }
    }
    let end = reader.segment().end();
    let tail_scan = poll_once(scan_tail(disk, end, OnUnreadable::Fail)).unwrap();
    let max_frame_len = frame::frame_len(3000);
    let later = LaterSegments::Nothing;
    let scene = TailEvidence { tail_scan, durable_index, was_longer: false, max_frame_len, later };
    (end, classify_tail(&scene))
}

// The nightly run sets `PROPTEST_CASES` to check 20,000 images per test.
proptest! {
    #![proptest_config(ProptestConfig::with_cases(search_size(64, 256)))]
    #[test]
    fn power_failure_never_looks_corrupt_or_truncates_synced_frames(seed: u64) {
        let mut draw = TestRng(seed);
        let crash = crash(&mut draw);
        let known = [0, 2, crash.synced.next_index - 1][draw.below(3)];
        let (end, verdict) = start_up(&crash, known.min(crash.synced.next_index - 1));
        prop_assert!(end.end_offset >= crash.synced.end_offset, "cut at {:?}", end);
        prop_assert!(matches!(verdict, TailVerdict::CleanEnd | TailVerdict::Torn), "{:?}", verdict);
    }

    #[test]
    fn bit_rot_is_never_classified_as_a_torn_write(seed: u64) {
        let mut draw = TestRng(seed);
        let mut crash = crash(&mut draw);
        if let Some(at) = corrupt_byte(&mut crash, &mut draw) {
            let (end, verdict) = start_up(&crash, 0);
            let hit = crash.frames.iter().rfind(|offset| **offset <= at).unwrap();
            prop_assert_eq!(end.end_offset, *hit);
            match verdict {
                TailVerdict::CorruptMiddle { next: ResumePoint::Frame { offset, index } } => {
                    prop_assert!(offset > *hit && index > end.next_index);
                }
                TailVerdict::CorruptTail => {}
                other => prop_assert!(false, "rot at {} is {:?}", at, other),
            }
        }
    }

    #[test]
    fn garbage_after_the_log_is_classified_as_corruption(seed: u64) {
        let mut draw = TestRng(seed);
        let mut crash = crash(&mut draw);
        let end = usize::try_from(crash.synced.end_offset).unwrap();
        for byte in &mut crash.image[end..] {
            *byte = u8::try_from(1 + draw.below(255)).unwrap();
        }
        let (stopped, verdict) = start_up(&crash, 0);
        prop_assert_eq!(stopped, crash.synced);
        prop_assert_eq!(verdict, TailVerdict::CorruptTail);
    }
}
