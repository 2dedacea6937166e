use std::assert_matches;

use proptest::prelude::*;

use super::super::frame::{self, Frame, FrameKind, LogEntry};
use super::*;

fn header() -> SegmentHeader {
    SegmentHeader {
        group: 4,
        number: 7,
        first_index: 1000,
        prev_term: 3,
        chain: 0xdead_beef,
        segment_size_bytes: 8192,
        partition_count: 32,
    }
}

#[test]
fn file_names_have_ten_digits_and_round_trip() {
    assert_eq!(SegmentFile::Log.name(7), "0000000007.seg");
    assert_eq!(SegmentFile::Index.name(MAX_SEGMENT_NUMBER), "9999999999.idx");
    for kind in [SegmentFile::Log, SegmentFile::Index, SegmentFile::Checkpoint] {
        assert_eq!(SegmentFile::parse(&kind.name(42)), Some((kind, 42)));
    }
}

#[test]
fn malformed_segment_file_names_do_not_parse() {
    for name in [
        "",
        "7.seg",
        "0000000000.seg",
        "0000000007.tmp",
        "0000000007",
        "+000000007.seg",
        "00000000007.seg",
        "0000000007.seg.tmp",
        "000000000a.seg",
        "state",
        ".seg",
    ] {
        assert_eq!(SegmentFile::parse(name), None, "{name}");
    }
}

#[test]
fn segment_header_encoding_matches_the_golden_bytes() {
    let bytes = header().encode();
    let hex: String = bytes[..64].iter().map(|byte| format!("{byte:02x}")).collect();
    let expected = "534945525253454701000000040000000700000000000000e8030000000000000300000000000000\
        efbeadde00100000002000000000000020000000436f0fc9";
    assert_eq!(hex, expected);
    assert_eq!(bytes.len(), 4096);
    assert!(bytes[64..].iter().all(|byte| *byte == 0));
}

#[test]
fn newer_format_is_rejected_with_a_specific_error() {
    let mut bytes = header().encode().to_vec();
    bytes[8] = 2;
    let crc = crc32c::crc32c(&bytes[..60]);
    bytes[60..64].copy_from_slice(&crc.to_le_bytes());
    let refused = SegmentHeaderError::Version { major: 2, minor: 0, reserved: 0 };
    assert_eq!(SegmentHeader::decode(&bytes), Err(refused));
    let mut bytes = header().encode().to_vec();
    bytes[44] = 64;
    let crc = crc32c::crc32c(&bytes[..60]);
    bytes[60..64].copy_from_slice(&crc.to_le_bytes());
    assert_eq!(SegmentHeader::decode(&bytes), Err(SegmentHeaderError::Length { found: 4160 }));
}

#[test]
fn short_or_zeroed_header_is_rejected_with_a_specific_error() {
    let short = SegmentHeaderError::Short { available: 4095 };
    assert_eq!(SegmentHeader::decode(&header().encode()[..4095]), Err(short));
    let zeros = SegmentHeaderError::Magic { found: [0; 8] };
    assert_eq!(SegmentHeader::decode(&[0; 4096]), Err(zeros));
}

fn entry(len: usize) -> LogEntry {
    LogEntry::without_events(FrameKind::Control, 0, vec![1; len].into())
}

fn append(segment: &mut ActiveSegment, entry: &LogEntry, term: u64) -> Frame {
    let place = segment.next_position(term);
    let mut bytes = Vec::new();
    let header_crc = frame::append(entry, place, &mut bytes).header_crc;
    segment.push(header_crc, entry.frame_len(), term);
    frame::decode(bytes.into(), place.offset).unwrap()
}

#[test]
fn a_frame_that_exactly_fills_a_segment_fits() {
    let mut segment = ActiveSegment::new(header());
    assert!(segment.fits(4096));
    assert!(!segment.fits(4097));
    append(&mut segment, &entry(4096 - 64 - 1), 3);
    assert_eq!(segment.end().end_offset, 8192);
    assert!(!segment.fits(8));
}

#[test]
fn next_segment_header_continues_the_log_index_term_and_checksum_chain() {
    let mut segment = ActiveSegment::new(header());
    append(&mut segment, &entry(1), 3);
    let last = append(&mut segment, &entry(2), 5);
    let rolled = segment.roll();
    let next = rolled.next_header();
    let chain = last.header.header_crc;
    let expected = SegmentHeader { number: 8, first_index: 1002, prev_term: 5, chain, ..header() };
    assert_eq!(next, expected);
    assert_eq!(ActiveSegment::resume(*segment.header(), segment.end()), segment);
}

#[test]
fn segment_rejects_frames_that_do_not_continue_its_log() {
    let mut writer = ActiveSegment::new(SegmentHeader::first(1, 8192, 32));
    let first = append(&mut writer, &entry(1), 2);
    let second = append(&mut writer, &entry(1), 2);
    let mut reader = ActiveSegment::new(SegmentHeader::first(1, 8192, 32));
    let before = reader;
    let outcome = reader.try_advance(&second.header, second.offset);
    assert_eq!(outcome, Err(LinkError::Index { expected: 2, found: 3 }));
    reader.try_advance(&first.header, first.offset).unwrap();
    let outcome = reader.try_advance(&first.header, first.offset);
    assert_matches!(outcome, Err(LinkError::Index { expected: 3, found: 2 }));
    reader.try_advance(&second.header, second.offset).unwrap();
    assert_eq!(reader, writer);

    let chained = SegmentHeader { chain: 1, ..*before.header() };
    let expected = LinkError::Chain { expected: 1, found: 0 };
    let outcome = ActiveSegment::new(chained).try_advance(&first.header, first.offset);
    assert_eq!(outcome, Err(expected));
    let later = SegmentHeader { prev_term: 9, ..*before.header() };
    let expected = LinkError::Term { last: 9, found: 2 };
    let outcome = ActiveSegment::new(later).try_advance(&first.header, first.offset);
    assert_eq!(outcome, Err(expected));
    let small = SegmentHeader { segment_size_bytes: 4100, ..*before.header() };
    let outcome = ActiveSegment::new(small).try_advance(&first.header, first.offset);
    assert_matches!(outcome, Err(LinkError::Place { .. }));
}

#[test]
#[should_panic(expected = "term 2 after 3")]
fn appending_a_frame_with_a_lower_term_than_the_previous_frame_panics() {
    ActiveSegment::new(header()).next_position(2);
}

proptest! {
    #[test]
    fn header_round_trips_and_every_flipped_bit_is_detected(
        group: u16, number: u64, first_index: u64, prev_term: u64, chain: u32,
        segment_size_bytes: u64, partition_count: u32, bit in 0..4096 * 8_usize,
    ) {
        let header = SegmentHeader {
            group, number, first_index, prev_term, chain, segment_size_bytes, partition_count,
        };
        let mut bytes = header.encode().to_vec();
        prop_assert_eq!(SegmentHeader::decode(&bytes), Ok(header));
        bytes[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(SegmentHeader::decode(&bytes).is_err());
    }

    #[test]
    fn parsing_arbitrary_file_names_and_headers_never_panics(name: String, bytes: Vec<u8>) {
        prop_assert!(SegmentHeader::decode(&bytes).is_err());
        let _outcome = SegmentFile::parse(&name);
    }
}
