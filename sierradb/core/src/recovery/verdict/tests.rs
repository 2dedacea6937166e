use proptest::prelude::*;

use super::*;
use crate::recovery::tail_scan::{Run, inspect};
use crate::segment::around::Unreadable;
use crate::segment::file::{ActiveSegment, LogEnd};
use crate::segment::frame;
use crate::segment::reader::{FrameReader, ScanError};
use crate::segment::testing::{TestSegment, file, now};

const EXPECTED: LogEnd = LogEnd { next_index: 10, last_term: 1, chain: 77, end_offset: 5000 };

/// Builds the evidence for a log that was durable up to frame 9, and has data of kind `nature` where frame 10 should
/// be.
fn scene(nature: Nature) -> Scene {
    let tail_scan = TailScan {
        expected: EXPECTED,
        nature,
        nonzero_end: 5000,
        unreadable_end: 0,
        commit_hint: 0,
        last_index: 0,
        last_run: None,
    };
    Scene { tail_scan, durable_index: 9, max_frame_len: 4096, later: Later::Nothing }
}

fn durable(nature: Nature) -> Scene {
    Scene { durable_index: 10, ..scene(nature) }
}

const TORN: [Nature; 3] = [
    Nature::Header(Slices::SomeZero),
    Nature::Body(Slices::SomeZero),
    Nature::SegmentHeader(Slices::SomeZero),
];

const BAD: [Nature; 4] = [
    Nature::Header(Slices::NoneZero),
    Nature::Body(Slices::NoneZero),
    Nature::SegmentHeader(Slices::NoneZero),
    Nature::Link,
];

#[test]
fn trailing_zeros_are_a_clean_log_end_unless_a_synced_frame_is_missing() {
    assert_eq!(judge(&scene(Nature::Zeros)), Verdict::CleanEnd);
    assert_eq!(judge(&durable(Nature::Zeros)), Verdict::CorruptTail);
}

#[test]
fn frame_with_a_zeroed_sector_is_a_torn_write_unless_it_was_synced() {
    for nature in TORN {
        assert_eq!(judge(&scene(nature)), Verdict::Torn, "{nature:?}");
        assert_eq!(judge(&durable(nature)), Verdict::CorruptTail, "{nature:?}");
    }
}

#[test]
fn invalid_frame_without_a_zeroed_sector_is_always_classified_as_corruption() {
    for nature in BAD {
        assert_eq!(judge(&scene(nature)), Verdict::CorruptTail, "{nature:?}");
        assert_eq!(judge(&durable(nature)), Verdict::CorruptTail, "{nature:?}");
    }
}

#[test]
fn invalid_frame_is_corruption_if_a_later_frame_shows_it_was_committed() {
    let mut scene = scene(TORN[0]);
    scene.tail_scan.commit_hint = 9;
    assert_eq!(judge(&scene), Verdict::Torn);
    scene.tail_scan.commit_hint = 10;
    assert_eq!(judge(&scene), Verdict::CorruptTail);
}

#[test]
fn invalid_frame_is_corruption_if_more_than_one_write_batch_follows_it() {
    let mut long = scene(TORN[1]);
    long.tail_scan.nonzero_end = 5000 + MAX_BATCH_BYTES + 4096;
    assert_eq!(judge(&long), Verdict::Torn);
    long.tail_scan.nonzero_end += 1;
    assert_eq!(judge(&long), Verdict::CorruptTail);
    let mut many = scene(TORN[1]);
    many.tail_scan.last_index = 10 + MAX_BATCH_FRAMES - 1;
    assert_eq!(judge(&many), Verdict::Torn);
    many.tail_scan.last_index += 1;
    assert_eq!(judge(&many), Verdict::CorruptTail);
}

fn header(first_index: u64, chain: u32) -> SegmentHeader {
    SegmentHeader { number: 4, first_index, chain, ..SegmentHeader::first(1, 1 << 20, 32) }
}

#[test]
fn segment_end_is_clean_only_if_the_next_segment_follows_without_a_gap() {
    for nature in [Nature::Zeros, TORN[0], BAD[0], Nature::Link] {
        let going_on = Scene { later: Later::Segment(header(10, 77)), ..scene(nature) };
        assert_eq!(judge(&going_on), Verdict::CleanEnd, "{nature:?}");
        let gap = Scene { later: Later::Segment(header(12, 77)), ..scene(nature) };
        let next = NextGood::Segment { number: 4, first_index: 12 };
        assert_eq!(judge(&gap), Verdict::CorruptMiddle { next }, "{nature:?}");
    }
}

#[test]
fn segment_before_an_unreadable_segment_may_end_in_zeros_but_not_in_a_partial_frame() {
    let later = Later::Unreadable;
    assert_eq!(judge(&Scene { later, ..scene(Nature::Zeros) }), Verdict::CleanEnd);
    assert_eq!(judge(&Scene { later, ..durable(Nature::Zeros) }), Verdict::CleanEnd);
    for nature in TORN {
        assert_eq!(judge(&Scene { later, ..scene(nature) }), Verdict::CorruptTail);
    }
    // An empty file before a non-empty one is not a clean end, because segments are started in order.
    let mut empty = Scene { later, ..scene(Nature::Zeros) };
    empty.tail_scan.expected.end_offset = 0;
    assert_eq!(judge(&empty), Verdict::CorruptTail);
}

#[test]
fn corruption_followed_by_valid_frames_reports_where_they_resume() {
    let mut log = TestSegment::first(1 << 20);
    let first = log.push(b"good", 0).header;
    let end = LogEnd { next_index: 14, last_term: 1, chain: 5, end_offset: 7000 };
    let run = Run { offset: 6000, first, end };
    let mut inside = durable(TORN[0]);
    inside.tail_scan.last_run = Some(run);
    let next = NextGood::Frame { offset: 6000, index: first.index };
    assert_eq!(judge(&inside), Verdict::CorruptMiddle { next });
    // If a later segment exists, the log resumes at the valid frames in this file only if they chain up to that
    // segment's header. Otherwise it resumes at that segment.
    inside.later = Later::Segment(header(14, 5));
    assert_eq!(judge(&inside), Verdict::CorruptMiddle { next });
    inside.later = Later::Segment(header(14, 6));
    let next = NextGood::Segment { number: 4, first_index: 14 };
    assert_eq!(judge(&inside), Verdict::CorruptMiddle { next });
}

/// A small random generator, so that one seed determines a whole crash image.
struct Draw(u64);

impl Draw {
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

fn crash(draw: &mut Draw) -> Crash {
    let mut log = TestSegment::first(1 << 20);
    let (start, mut frames) = (log.segment, Vec::new());
    let mut batch = |log: &mut TestSegment, draw: &mut Draw| {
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
fn rot(crash: &mut Crash, draw: &mut Draw) -> Option<u64> {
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
fn start_up(crash: &Crash, durable_index: u64) -> (LogEnd, Verdict) {
    let disk = file(crash.image.clone());
    let mut reader = now(FrameReader::open(disk.clone(), crash.start)).unwrap();
    loop {
        match now(reader.next()) {
            Ok(Some(_)) => {}
            Err(ScanError::Bad(_)) => break,
            other => panic!("image is larger than the log: {other:?}"),
        }
    }
    let end = reader.segment().end();
    let tail_scan = now(inspect(disk, end, Unreadable::Fails)).unwrap();
    let max_frame_len = frame::frame_len(3000);
    (end, judge(&Scene { tail_scan, durable_index, max_frame_len, later: Later::Nothing }))
}

// The nightly run sets `PROPTEST_CASES` to check 20,000 images per test.
proptest! {
    #[test]
    fn power_failure_never_looks_corrupt_or_truncates_synced_frames(seed: u64) {
        let mut draw = Draw(seed);
        let crash = crash(&mut draw);
        let known = [0, 2, crash.synced.next_index - 1][draw.below(3)];
        let (end, verdict) = start_up(&crash, known.min(crash.synced.next_index - 1));
        prop_assert!(end.end_offset >= crash.synced.end_offset, "cut at {:?}", end);
        prop_assert!(matches!(verdict, Verdict::CleanEnd | Verdict::Torn), "{:?}", verdict);
    }

    #[test]
    fn bit_rot_is_never_classified_as_a_torn_write(seed: u64) {
        let mut draw = Draw(seed);
        let mut crash = crash(&mut draw);
        if let Some(at) = rot(&mut crash, &mut draw) {
            let (end, verdict) = start_up(&crash, 0);
            let hit = crash.frames.iter().rfind(|offset| **offset <= at).unwrap();
            prop_assert_eq!(end.end_offset, *hit);
            match verdict {
                Verdict::CorruptMiddle { next: NextGood::Frame { offset, index } } => {
                    prop_assert!(offset > *hit && index > end.next_index);
                }
                Verdict::CorruptTail => {}
                other => prop_assert!(false, "rot at {} is {:?}", at, other),
            }
        }
    }

    #[test]
    fn garbage_after_the_log_is_classified_as_corruption(seed: u64) {
        let mut draw = Draw(seed);
        let mut crash = crash(&mut draw);
        let end = usize::try_from(crash.synced.end_offset).unwrap();
        for byte in &mut crash.image[end..] {
            *byte = u8::try_from(1 + draw.below(255)).unwrap();
        }
        let (stopped, verdict) = start_up(&crash, 0);
        prop_assert_eq!(stopped, crash.synced);
        prop_assert_eq!(verdict, Verdict::CorruptTail);
    }
}
