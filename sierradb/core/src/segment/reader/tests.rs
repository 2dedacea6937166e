use std::assert_matches;

use bytes::Bytes;
use proptest::prelude::*;

use super::super::file::FIRST_FRAME_OFFSET;
use super::super::testing::{TestSegment, file, poll_once};
use super::*;
use crate::base::knobs::MAX_READ_AHEAD_BYTES;
use crate::cache::testing::MemFile;

fn reader(bytes: Vec<u8>, segment: ActiveSegment) -> FrameReader {
    poll_once(FrameReader::open(file(bytes), segment)).unwrap()
}

fn read_all(reader: &mut FrameReader) -> (Vec<Frame>, Option<BadFrame>) {
    let mut frames = Vec::new();
    loop {
        match poll_once(reader.next()) {
            Ok(Some(frame)) => frames.push(frame),
            Ok(None) => return (frames, None),
            Err(ScanError::Bad(bad)) => return (frames, Some(bad)),
            Err(ScanError::Disk(error)) => panic!("{error}"),
        }
    }
}

/// Like `read_all`, but uses `load` and `next_loaded`.
fn read_loaded(reader: &mut FrameReader) -> (Vec<Frame>, Option<BadFrame>) {
    let mut frames = Vec::new();
    loop {
        let failed = match poll_once(reader.load()) {
            Ok(None) => return (frames, None),
            Ok(Some(_)) => loop {
                match reader.next_loaded() {
                    Ok(Some(LoadedFrame { header, offset, body })) => {
                        let body = Bytes::copy_from_slice(&body);
                        frames.push(Frame { header, offset, body });
                    }
                    Ok(None) => break None,
                    Err(error) => break Some(error),
                }
            },
            Err(error) => Some(error),
        };
        match failed {
            None => {}
            Some(ScanError::Bad(bad)) => return (frames, Some(bad)),
            Some(ScanError::Disk(error)) => panic!("{error}"),
        }
    }
}

fn some_frames(log: &mut TestSegment, count: usize) -> Vec<Frame> {
    (0..count).map(|n| log.push(&vec![1; n * 37 % 900], 0)).collect()
}

#[test]
fn reader_ends_cleanly_when_the_file_ends_with_a_frame() {
    let mut log = TestSegment::first(1 << 20);
    let start = log.segment;
    let written = some_frames(&mut log, 100);
    let mut reader = reader(log.bytes.clone(), start);
    assert_eq!(read_all(&mut reader), (written, None));
    assert_eq!(*reader.segment(), log.segment);
}

#[test]
fn zeros_after_the_log_are_reported_as_a_bad_frame() {
    let mut log = TestSegment::first(1 << 20);
    let start = log.segment;
    some_frames(&mut log, 3);
    let (frames, bad) = read_all(&mut reader(log.image(16_384), start));
    assert_eq!(frames.len(), 3);
    let bad = bad.unwrap();
    assert_eq!((bad.offset, bad.index), (log.segment.end().end_offset, 5));
    assert_eq!(bad.cause, BadFrameCause::Frame(FrameError::Magic { found: [0; 4] }));
}

#[test]
fn frame_reader_can_start_in_the_middle_of_a_segment() {
    let mut log = TestSegment::first(1 << 20);
    some_frames(&mut log, 3);
    let known = ActiveSegment::resume(*log.segment.header(), log.segment.end());
    let written = some_frames(&mut log, 4);
    assert_eq!(read_all(&mut reader(log.bytes, known)), (written, None));
}

#[test]
fn frames_larger_than_the_read_buffer_round_trip() {
    let mut log = TestSegment::first(64 << 20);
    let start = log.segment;
    let len = MAX_READ_AHEAD_BYTES.get() * 2;
    let written = vec![log.push(b"small", 0), log.push(&vec![7; len], 0), log.push(b"more", 0)];
    assert_eq!(read_all(&mut reader(log.bytes.clone(), start)), (written.clone(), None));
    assert_eq!(read_loaded(&mut reader(log.bytes.clone(), start)), (written.clone(), None));
    let single = poll_once(read_frame(file(log.bytes).as_ref(), written[1].offset)).unwrap();
    assert_eq!(single, written[1]);
}

#[test]
fn sequential_scan_needs_few_disk_reads() {
    let mut log = TestSegment::first(64 << 20);
    let start = log.segment;
    for _ in 0..40 {
        log.push(&vec![7; 100_000], 0);
    }
    let memory = Arc::new(MemFile::new(log.bytes));
    let counted: Arc<dyn File> = Arc::clone(&memory) as Arc<dyn File>;
    let mut reader = poll_once(FrameReader::open(counted, start)).unwrap();
    assert_eq!(read_all(&mut reader).0.len(), 40);
    assert!(memory.reads() <= 7, "{} reads of 4 MB", memory.reads());
}

#[test]
fn reader_exposes_the_raw_bytes_of_the_frames_it_has_returned() {
    let mut log = TestSegment::first(1 << 20);
    let start = log.segment;
    let written = some_frames(&mut log, 3);
    let mut reader = reader(log.bytes.clone(), start);
    poll_once(reader.load()).unwrap();
    assert_eq!(reader.consumed_since(FIRST_FRAME_OFFSET), b"");
    reader.next_loaded().unwrap().unwrap();
    reader.next_loaded().unwrap().unwrap();
    let (from, to) = (written[0].offset, written[1].end_offset());
    let expected = &log.bytes[usize::try_from(from).unwrap()..usize::try_from(to).unwrap()];
    assert_eq!(reader.consumed_since(from), expected);
}

#[test]
fn truncated_frame_is_reported_as_short() {
    let mut log = TestSegment::first(1 << 20);
    let start = log.segment;
    log.push(&[1; 100], 0);
    let cut = log.bytes.len() - 8;
    let (_, bad) = read_all(&mut reader(log.bytes[..cut].to_vec(), start));
    let short = FrameError::Short { needed: 168, available: 160 };
    assert_eq!(bad.unwrap().cause, BadFrameCause::Frame(short));
}

#[test]
fn frame_truncated_during_a_scan_is_reported_as_short() {
    let mut log = TestSegment::first(1 << 20);
    let start = log.segment;
    log.push(&[1; 100], 0);
    let memory = Arc::new(MemFile::new(log.bytes));
    let mut reader =
        poll_once(FrameReader::open(Arc::clone(&memory) as Arc<dyn File>, start)).unwrap();
    poll_once(memory.set_len(FIRST_FRAME_OFFSET + 80)).unwrap();
    let (_, bad) = read_loaded(&mut reader);
    let short = FrameError::Short { needed: 168, available: 80 };
    assert_eq!(bad.unwrap().cause, BadFrameCause::Frame(short));
}

#[test]
fn frame_from_another_log_fails_the_checksum_chain_check() {
    let mut log = TestSegment::first(1 << 20);
    let start = log.segment;
    log.push(b"one", 0);
    let mut other = TestSegment::first(1 << 20);
    other.push(b"two", 0);
    let second = other.push(b"three", 0);
    let at = usize::try_from(second.offset).unwrap();
    log.bytes.extend_from_slice(&other.bytes[at..]);
    let (frames, bad) = read_all(&mut reader(log.bytes, start));
    assert_eq!(frames.len(), 1);
    assert_matches!(bad.unwrap().cause, BadFrameCause::Link(LinkError::Chain { .. }));
}

#[test]
fn disk_failure_is_reported_as_a_disk_error_not_as_corruption() {
    let memory = MemFile::new(TestSegment::first(1 << 20).image(8192));
    memory.broken.store(true, std::sync::atomic::Ordering::SeqCst);
    let broken: Arc<dyn File> = Arc::new(memory);
    let segment = TestSegment::first(1 << 20).segment;
    let mut reader = poll_once(FrameReader::open(Arc::clone(&broken), segment)).unwrap();
    assert_matches!(poll_once(reader.next()), Err(ScanError::Disk(_)));
    assert_matches!(poll_once(read_frame(broken.as_ref(), 4096)), Err(ReadFrameError::Disk(_)));
    let header = poll_once(read_segment_header(broken.as_ref()));
    assert_matches!(header, Err(ReadHeaderError::Disk(_)));
}

#[test]
fn invalid_frame_that_spans_two_reads_is_read_again_unless_the_reader_is_exclusive() {
    let mut log = TestSegment::first(16 << 20);
    let start = log.segment;
    log.push(&vec![7; MAX_READ_AHEAD_BYTES.get()], 0);
    log.bytes[8192..8704].fill(0);
    for (is_exclusive, expected_reads) in [(false, 3), (true, 2)] {
        let memory = Arc::new(MemFile::new(log.bytes.clone()));
        let reader = poll_once(FrameReader::open(memory.clone(), start)).unwrap();
        let mut reader = if is_exclusive { reader.exclusive() } else { reader };
        let (_, bad) = read_all(&mut reader);
        assert_eq!((bad.unwrap().offset, memory.reads()), (FIRST_FRAME_OFFSET, expected_reads));
    }
}

#[test]
fn single_frames_are_read_at_their_offsets() {
    let mut log = TestSegment::first(1 << 20);
    let written = some_frames(&mut log, 20);
    let bytes = file(log.image(100_000));
    assert_eq!(poll_once(read_segment_header(bytes.as_ref())).as_ref(), Ok(log.segment.header()));
    for frame in &written {
        assert_eq!(poll_once(read_frame(bytes.as_ref(), frame.offset)).as_ref(), Ok(frame));
    }
    let wrong = poll_once(read_frame(bytes.as_ref(), FIRST_FRAME_OFFSET + 8)).unwrap_err();
    assert_matches!(wrong, ReadFrameError::Frame { offset: 4104, cause: FrameError::Magic { .. } });
}

proptest! {
    #[test]
    fn reader_stops_at_the_frame_that_contains_a_flipped_bit(bit: prop::sample::Index) {
        let mut log = TestSegment::first(1 << 20);
        let start = log.segment;
        let written = some_frames(&mut log, 12);
        let first = usize::try_from(FIRST_FRAME_OFFSET).unwrap();
        let bit = first * 8 + bit.index((log.bytes.len() - first) * 8);
        log.bytes[bit / 8] ^= 1 << (bit % 8);
        let hit = written.iter().filter(|frame| frame.end_offset() <= bit as u64 / 8).count();
        let loaded = read_loaded(&mut reader(log.bytes.clone(), start));
        let (frames, bad) = read_all(&mut reader(log.bytes, start));
        prop_assert_eq!(loaded, (frames.clone(), bad.clone()));
        prop_assert_eq!(&frames[..], &written[..hit]);
        let bad = bad.unwrap();
        prop_assert_eq!((bad.offset, bad.index), (written[hit].offset, written[hit].header.index));
    }
}
