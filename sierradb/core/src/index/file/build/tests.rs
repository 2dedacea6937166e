use std::assert_matches;

use super::*;
use crate::index::testing::{Sample, Shape};

const SHAPE: Shape = Shape { frames: 40, partitions: 3, streams: 4, events_per_frame: 3 };

fn build_error(change: impl FnOnce(&mut Sample)) -> BuildError {
    let mut sample = Sample::new(5, SHAPE);
    change(&mut sample);
    sample.try_build().unwrap_err()
}

#[test]
fn the_format_1_index_encoding_is_stable() {
    let mut sample = Sample::new(5, SHAPE);
    sample.options.format = Format::V1;
    let bytes = sample.build();
    assert_eq!((bytes.len(), crc32c::crc32c(&bytes)), PINNED, "files of older releases are read");
    assert_eq!(bytes, sample.build());
}

#[test]
fn index_builder_rejects_frames_with_a_wrong_offset_log_index_or_sequence() {
    assert_matches!(build_error(|s| s.frames[3].0.offset = 4097), BuildError::FrameOffset { .. });
    assert_matches!(build_error(|s| s.frames[3].0.offset = 4096), BuildError::FrameOffset { .. });
    let too_far = build_error(|s| s.frames[39].0.offset = 1 << 28);
    assert_matches!(too_far, BuildError::FrameOffset { .. });
    assert_matches!(build_error(|s| s.frames[3].0.index += 1), BuildError::FrameIndex { .. });
    assert_matches!(build_error(|s| drop(s.frames.remove(0))), BuildError::FrameIndex { .. });
    let late = |s: &mut Sample| {
        let (frame, _) = s.frames.iter_mut().rfind(|(_, events)| !events.is_empty()).unwrap();
        frame.first_sequence += 1;
    };
    assert_matches!(build_error(late), BuildError::Sequence { .. });
}

#[test]
fn index_builder_rejects_version_gaps_long_stream_ids_and_events_without_a_frame() {
    let skip = |s: &mut Sample| {
        let (_, events) = s.frames.iter_mut().rfind(|(_, events)| !events.is_empty()).unwrap();
        events[0].version += 1;
    };
    assert_matches!(build_error(skip), BuildError::Version { .. });
    let long = |s: &mut Sample| s.frames[2].1[0].stream = vec![b'x'; 256];
    assert_matches!(build_error(long), BuildError::StreamId { len: 256, .. });
    let mut builder = IndexBuilder::new(Sample::new(5, SHAPE).options);
    let event_id = &Uuid::nil();
    let event = EventInfo {
        event_id,
        partition_key: event_id,
        stream_id: b"s",
        stream_version: 0,
        idempotency_key: None,
    };
    builder.add_event(event);
    let end = Sample::new(5, SHAPE).end;
    assert_eq!(builder.finish(end), Err(BuildError::EventWithoutFrame));
}

#[test]
fn the_first_of_several_inconsistencies_is_reported() {
    let both = |s: &mut Sample| {
        let mut filled = s.frames.iter_mut().filter(|(_, events)| !events.is_empty());
        filled.nth(20).unwrap().1[0].version += 1;
        filled.next().unwrap().0.index += 1;
    };
    assert_matches!(build_error(both), BuildError::Version { .. });
}

#[test]
fn a_segment_end_that_does_not_match_the_frames_is_rejected() {
    let field = |change: fn(&mut SegmentEnd)| match build_error(|s| change(&mut s.end)) {
        BuildError::End { field, .. } => field,
        other => panic!("{other}"),
    };
    assert_eq!(field(|end| end.last_index += 1), "last index");
    assert_eq!(field(|end| end.end_chain ^= 1), "chain");
    assert_eq!(field(|end| end.used_len = 4096), "used length");
    let vast = build_error(|s| s.options.segment_size = 1 << 36);
    assert_eq!(vast, BuildError::TooMany { what: "bytes per segment" });
}

const PINNED: (usize, u32) = (40960, 1_351_889_225);
