use proptest::prelude::*;

use super::*;
use crate::cache::testing::MemFile;
use crate::segment::testing::{TestSegment, file, poll_once};

fn scan_image(image: Vec<u8>, expected: LogEnd) -> TailScan {
    poll_once(scan_tail(file(image), expected, OnUnreadable::Corrupt)).unwrap()
}

fn five_frames() -> (TestSegment, Vec<LogEnd>) {
    let mut log = TestSegment::first(1 << 20);
    let mut ends = vec![log.segment.end()];
    for hint in 0..5 {
        log.push(&[9; 1000], hint);
        ends.push(log.segment.end());
    }
    (log, ends)
}

fn at(offset: u64) -> usize {
    usize::try_from(offset).unwrap()
}

#[test]
fn unused_space_of_any_length_is_classified_as_zeros() {
    let (log, ends) = five_frames();
    for len in [log.bytes.len(), 20_000, 2 << 20] {
        let found = scan_image(log.image(len), ends[5]);
        assert_eq!(found.nature, TailKind::Zeros, "{len} bytes");
        assert_eq!(found.nonzero_end, ends[5].end_offset);
        assert_eq!((found.last_run, found.commit_hint, found.last_index), (None, 0, 0));
    }
}

#[test]
fn scan_finds_valid_frames_and_their_commit_hint_after_a_corrupt_frame() {
    let (log, ends) = five_frames();
    let mut image = log.image(20_000);
    image[at(ends[1].end_offset) + 500] ^= 1;
    let found = scan_image(image, ends[1]);
    assert_eq!(found.nature, TailKind::Body(ZeroSectors::NoneZero));
    assert_eq!((found.commit_hint, found.last_index), (4, 6));
    assert_eq!(found.nonzero_end, ends[5].end_offset);
    let run = found.last_run.unwrap();
    assert_eq!((run.offset, run.first.index), (ends[2].end_offset, 4));
    assert_eq!(run.end, ends[5]);
}

#[test]
fn scan_reports_the_valid_frames_after_the_last_of_several_corrupt_frames() {
    let (log, ends) = five_frames();
    let mut image = log.image(20_000);
    image[at(ends[0].end_offset)] ^= 1;
    image[at(ends[2].end_offset) + 100] ^= 1;
    let found = scan_image(image, ends[0]);
    assert_eq!(found.nature, TailKind::Header(ZeroSectors::NoneZero));
    let run = found.last_run.unwrap();
    assert_eq!((run.offset, run.end), (ends[3].end_offset, ends[5]));
}

#[test]
fn zeroed_sector_in_a_frame_header_is_classified_as_unwritten() {
    let (log, ends) = five_frames();
    let start = at(ends[1].end_offset);
    let mut image = log.image(20_000);
    let sector = start.next_multiple_of(512);
    image[start..sector].fill(0);
    assert_eq!(scan_image(image, ends[1]).nature, TailKind::Header(ZeroSectors::SomeZero));
}

#[test]
fn header_spanning_two_sectors_is_classified_as_unwritten_if_either_part_is_zero() {
    let mut log = TestSegment::first(1 << 20);
    log.push(&[9; 512 - 64 - 24 - 8], 0);
    let end = log.segment.end();
    assert_eq!(end.end_offset % 512, 488);
    log.push(&[9; 100], 0);
    let start = at(end.end_offset);
    for range in [start..start + 24, start + 24..start + 512] {
        let mut image = log.image(20_000);
        image[range.clone()].fill(0);
        let found = scan_image(image, end);
        assert_eq!(found.nature, TailKind::Header(ZeroSectors::SomeZero), "{range:?}");
    }
    let mut image = log.image(20_000);
    image[start + 30] ^= 1;
    assert_eq!(scan_image(image, end).nature, TailKind::Header(ZeroSectors::NoneZero));
}

#[test]
fn zeroed_sector_in_a_frame_body_is_classified_as_unwritten() {
    let (log, ends) = five_frames();
    let start = at(ends[2].end_offset);
    let sector = (start + 64).next_multiple_of(512);
    let mut image = log.image(20_000);
    image[sector..sector + 512].fill(0);
    assert_eq!(scan_image(image, ends[2]).nature, TailKind::Body(ZeroSectors::SomeZero));
    // Zeros that cover no whole sector do not count as a lost sector.
    let mut image = log.image(20_000);
    image[sector - 8..sector + 500].fill(0);
    assert_eq!(scan_image(image, ends[2]).nature, TailKind::Body(ZeroSectors::NoneZero));
}

#[test]
fn truncated_frame_body_counts_as_unwritten() {
    let (log, ends) = five_frames();
    let start = at(ends[4].end_offset);
    for (len, nature) in [
        (start + 8, TailKind::Header(ZeroSectors::NoneZero)),
        (start + 64, TailKind::Body(ZeroSectors::SomeZero)),
        (start + 600, TailKind::Body(ZeroSectors::SomeZero)),
    ] {
        let found = scan_image(log.bytes[..len].to_vec(), ends[4]);
        assert_eq!(found.nature, nature, "{len} bytes");
    }
}

#[test]
fn valid_frame_from_another_log_is_classified_as_a_broken_checksum_chain() {
    let (log, ends) = five_frames();
    let found = scan_image(log.image(20_000), LogEnd { chain: 1, ..ends[1] });
    assert_eq!(found.nature, TailKind::Link);
    assert_eq!(found.last_run.unwrap().first.index, 4);
}

#[test]
fn scan_ignores_frames_embedded_in_the_payload_of_another_frame() {
    let (inner, _) = five_frames();
    let mut log = TestSegment::first(1 << 20);
    let first = log.segment.end();
    log.push(b"first", 0);
    // This frame later gets a bad body. Its header stays valid, so the scan skips its content.
    log.push(&inner.bytes[4096..], 0);
    let end = log.segment.end();
    log.push(b"behind", 1);
    let mut image = log.image(20_000);
    image[4096] ^= 1;
    let found = scan_image(image.clone(), first);
    let run = found.last_run.unwrap();
    assert_eq!((run.first.index, found.last_index), (3, 4));
    image[at(end.end_offset) - 1] ^= 1;
    let second = LogEnd { next_index: 3, end_offset: 4096 + 72, ..first };
    let found = scan_image(image, second);
    assert_eq!(found.nature, TailKind::Body(ZeroSectors::NoneZero));
    assert_eq!(found.last_run.unwrap().offset, end.end_offset);
}

#[test]
fn frame_with_an_impossibly_high_index_is_ignored() {
    let mut far = TestSegment::first(1 << 20);
    for _ in 0..50 {
        far.push(&[9; 10], 40);
    }
    let (log, ends) = five_frames();
    let mut image = log.image(20_000);
    // Insert frame 50 of another log 400 bytes past the end. At most 5 frames fit in that gap, so its index is too high
    // for this log.
    let stale = far.bytes.len() - 80;
    image[at(ends[5].end_offset) + 400..][..80].copy_from_slice(&far.bytes[stale..]);
    let found = scan_image(image, ends[5]);
    assert_eq!((found.commit_hint, found.last_index, found.last_run), (0, 0, None));
    assert_eq!(found.nonzero_end, ends[5].end_offset + 480);
}

#[test]
fn scan_from_offset_zero_classifies_the_segment_header() {
    let (log, ends) = five_frames();
    let expected = LogEnd { end_offset: 0, ..ends[0] };
    assert_eq!(scan_image(vec![0; 20_000], expected).nature, TailKind::Zeros);
    let mut image = log.image(20_000);
    image[..512].fill(0);
    let found = scan_image(image, expected);
    assert_eq!(found.nature, TailKind::SegmentHeader(ZeroSectors::SomeZero));
    let mut image = log.image(20_000);
    image[20] ^= 1;
    assert_eq!(scan_image(image, expected).nature, TailKind::SegmentHeader(ZeroSectors::NoneZero));
}

proptest! {
    #[test]
    fn scanning_arbitrary_bytes_finds_no_frames_and_never_panics(bytes: Vec<u8>, offset in 0..20_u64, next_index: u64) {
        let expected = LogEnd { next_index, last_term: 1, chain: 0, end_offset: offset * 8 };
        let found = scan_image(bytes, expected);
        prop_assert_eq!(found.last_run, None);
    }
}

#[test]
fn holds_bytes_is_true_only_for_a_file_with_a_nonzero_byte() {
    assert!(!poll_once(may_have_data(file(Vec::new()), OnUnreadable::Corrupt)).unwrap());
    let mut image = vec![0; 300_001];
    assert!(!poll_once(may_have_data(file(image.clone()), OnUnreadable::Corrupt)).unwrap());
    image[300_000] = 1;
    assert!(poll_once(may_have_data(file(image), OnUnreadable::Corrupt)).unwrap());
}

#[test]
fn a_file_of_zeros_counts_as_used_only_if_its_first_two_pages_are_both_unreadable() {
    for (pages, expected) in [(0..1, false), (1..3, false), (0..2, true)] {
        let zeros = MemFile::new(vec![0; 16 << 12]);
        zeros.make_unreadable(pages.clone());
        let is_used = poll_once(may_have_data(Arc::new(zeros), OnUnreadable::Corrupt)).unwrap();
        assert_eq!(is_used, expected, "pages {pages:?}");
    }
}
