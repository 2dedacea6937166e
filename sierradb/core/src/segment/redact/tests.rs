use std::sync::Arc;

use sierradb_io::Prng;
use uuid::Uuid;

use super::*;
use crate::segment::event_codec::{NewEventRef, put_transaction};
use crate::segment::file::ActiveSegment;
use crate::segment::frame::{self, LogEntry};
use crate::segment::reader::FrameReader;
use crate::segment::testing::{TestSegment, file, poll_once};
use crate::segment::view::SegmentView;

fn entry(salt: Option<[u8; 4]>, payloads: &[Vec<u8>]) -> LogEntry {
    let events = payloads.iter().map(|payload| NewEventRef {
        event_id: Uuid::max(),
        stream_version: 0,
        timestamp_ns: 1,
        flags: EventFlags::NONE,
        stream_id: b"customer-1",
        name: b"Moved",
        extensions: &[],
        metadata: &[],
        payload,
    });
    let mut body = Vec::new();
    put_transaction(&mut body, Uuid::nil(), 1, salt, events);
    LogEntry::transaction(0, payloads.len().try_into().unwrap(), 0, 0, body.into())
}

fn erase(frame: &Frame, sequences: &[u64]) -> Option<RedactedFrame> {
    let flags = |it| if sequences.contains(&it) { EventFlags::REDACTED } else { EventFlags::NONE };
    redact(frame, flags).unwrap()
}

#[test]
fn redacting_events_in_any_order_gives_the_same_valid_frame() {
    let mut prng = Prng::new(1);
    for _ in 0..300 {
        let payloads = [(); 4].map(|()| {
            vec![*prng.pick(&[0, 7]).unwrap(); *prng.pick(&[0, 3, 4, 5, 90, 1200]).unwrap()]
        });
        let mut segment = TestSegment::first(1 << 20);
        let original = segment.push_entry(&entry(prng.chance(1, 2).then_some(*b"salt"), &payloads));
        let (order, mut current) = ([(); 3].map(|()| prng.below(4)), original.clone());
        for sequence in order {
            if let Some(redacted) = erase(&current, &[sequence]) {
                redacted.into_patch().apply(&mut segment.bytes, 0);
            }
            current = frame::decode(segment.bytes[4096..].to_vec().into(), 4096).unwrap();
        }
        assert_eq!(current, erase(&original, &order).map_or(original, |it| it.frame));
        assert!(erase(&current, &order).is_none());
        assert!(!current.body.windows(4).any(|it| it == b"salt"));
        let mut stored = Vec::new();
        current.put_stored(&mut stored);
        assert_eq!(stored, segment.bytes[4096..]);
    }
}

#[test]
fn scan_reports_no_corruption_if_a_partly_buffered_frame_is_redacted() {
    let mut segment = TestSegment::first(1 << 20);
    let frames = [100, 400_000].map(|len| segment.push_entry(&entry(None, &[vec![7; len]])));
    let view = SegmentView::new(file(segment.bytes));
    let mut reader =
        poll_once(FrameReader::open(view.clone(), ActiveSegment::new(*segment.segment.header())))
            .unwrap();
    assert_eq!(poll_once(reader.next()).unwrap().as_ref(), Some(&frames[0]));
    let redacted = erase(&frames[1], &[0]).unwrap();
    let expected = redacted.frame.clone();
    view.set_patches(Arc::new([redacted.into_patch()]));
    assert!(poll_once(reader.next()).unwrap() == Some(expected));
}
