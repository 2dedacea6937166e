use std::iter::once;

use sierradb_protocol::{EventName, ExpectedVersion, StreamId};
use uuid::Uuid;

use super::super::planned::PlannedEvent;
use super::*;
use crate::base::transaction::{EventDraft, IdOrigin};
use crate::index::lookup::StreamLocation;
use crate::index::memory::streams::StreamRef;
use crate::segment::event_codec::decode_events;
use crate::segment::file::{FIRST_FRAME_OFFSET, SegmentHeader};
use crate::segment::frame::decode;

/// Adds a single-event entry to `outbox` and returns its frame length. The payload is `payload_len` copies of `byte`,
/// and the stream is already indexed in segment `known_in`.
fn push(outbox: &mut WriteQueue, index: u64, byte: u8, payload_len: u64, known_in: u64) -> u64 {
    let drafts = [EventDraft {
        event_id: Uuid::nil(),
        id_origin: IdOrigin::Assigned,
        stream_id: StreamId::new(format!("s{byte}")).unwrap(),
        expected: ExpectedVersion::Any,
        event_name: EventName::new("Happened").unwrap(),
        timestamp_ns: None,
        payload: vec![byte; usize::try_from(payload_len).unwrap()].into(),
        metadata: Bytes::new(),
        extensions: Bytes::new(),
    }];
    let place = Some(StreamLocation { segment: known_in, stream: StreamRef(9) });
    let planned = PlannedEntry {
        index,
        fields: EntryFields::transaction(0, 1, index, 0),
        partition_key: Uuid::nil(),
        append_time_ns: 0,
        body_len: PlannedEntry::body_len(&drafts, 0),
        salt: None,
        events: [PlannedEvent {
            id_hash: 0,
            version: 0,
            starts_stream: false,
            stream_hash: 0,
            place,
        }]
        .into(),
        terms: crate::index::secondary::terms::IndexTerms::default(),
        drafts: Vec::new(),
    };
    outbox.push(&planned, |body| planned.put_body(&drafts, body));
    planned.frame_len()
}

/// Builds a batch at the start of segment 1, with one event per payload length in `lens`. It includes the segment
/// header unless `has_header` is set. All streams but the first are already indexed in that segment.
fn finalized_batch(lens: &[u64], has_header: bool) -> FinalizedBatch {
    let before = ActiveSegment::new(SegmentHeader::first(1, 1 << 20, 32));
    let mut outbox = WriteQueue::default();
    let known_in = once(2).chain(std::iter::repeat(1));
    let entries = (before.end().next_index..).zip((1..).zip(lens)).zip(known_in);
    for ((index, (byte, len)), known_in) in entries {
        push(&mut outbox, index, byte, *len, known_in);
    }
    let batch =
        Batch::take_from(&mut outbox.take_batch(), BatchPosition { before, has_header, term: 1 });
    assert_eq!(outbox.len(), 0);
    batch.finalize()
}

#[test]
fn a_batch_reuses_an_earlier_buffer_of_similar_size() {
    let mut outbox = WriteQueue::default();
    let mut before = ActiveSegment::new(SegmentHeader::first(1, 1 << 20, 32));
    let mut batch_of_100 = |spare: Option<Vec<u8>>| {
        spare.into_iter().for_each(|spare| outbox.recycle_buffer(spare));
        let next = before.end().next_index;
        let bytes: u64 = (next..next + 100).map(|index| push(&mut outbox, index, 7, 500, 1)).sum();
        let place = BatchPosition { before, has_header: true, term: 1 };
        let made = Batch::take_from(&mut outbox.take_batch(), place).finalize();
        before = made.after;
        drop(made.written);
        let [memory] = <[Bytes; 1]>::try_from(made.buffers).unwrap();
        (usize::try_from(bytes).unwrap(), memory.try_into_mut().unwrap().capacity())
    };
    let (bytes, _) = batch_of_100(None);
    for (capacity, is_used) in [
        (bytes, false),
        (bytes / 2 * 3, true),
        (bytes * 3, false),
        (SPARE_MEMORY_BYTES.get() + 1, false),
    ] {
        let (_, used) = batch_of_100(Some(Vec::with_capacity(capacity)));
        assert_eq!(used == capacity, is_used, "{capacity} for {bytes} bytes");
    }
}

#[test]
fn retained_buffers_match_the_written_bytes_at_their_offsets() {
    let long = JOINED_FRAME_BYTES.get() + 1;
    for lens in [&[10, long, 20, 30][..], &[long, 10], &[10, long], &[long, long], &[10, 20]] {
        for has_header in [true, false] {
            let batch = finalized_batch(lens, has_header);
            let active = batch.after;
            let start = if has_header { FIRST_FRAME_OFFSET } else { 0 };
            let bytes = Bytes::from(batch.buffers.concat());
            let at = |offset: u64| usize::try_from(offset - start).unwrap();
            assert_eq!(at(active.end().end_offset), bytes.len(), "{lens:?}");
            for (offset, kept) in &batch.written.buffers {
                assert_eq!(bytes[at(*offset)..][..kept.len()], kept[..], "{lens:?}");
            }
            assert_eq!(batch.written.offsets.len(), lens.len());
            assert_eq!(batch.written.next_index(), active.end().next_index);
            assert_eq!(batch.written.chain, active.end().chain);
            assert_eq!(batch.written.names.iter().collect::<Vec<_>>(), [b"s1"], "{lens:?}");
            for ((offset, len), byte) in batch.written.offsets.iter().zip(lens).zip(1..) {
                let frame = decode(bytes.slice(at(*offset)..), *offset).unwrap();
                let payload = decode_events(&frame).unwrap().1.next().unwrap().unwrap().payload;
                assert_eq!(payload, vec![byte; usize::try_from(*len).unwrap()], "{lens:?}");
                let mut buffers = batch.written.buffers.iter();
                let is_kept = buffers
                    .any(|(start, kept)| (*start..*start + kept.len() as u64).contains(offset));
                assert_eq!(is_kept, *len < long, "{lens:?}");
            }
        }
    }
}

#[test]
fn a_batch_contains_the_frames_that_fit_the_segment_and_reports_its_exact_size() {
    let segment_size = FIRST_FRAME_OFFSET + (40 << 10);
    let before = ActiveSegment::new(SegmentHeader::first(1, segment_size, 32));
    let first = before.end().next_index;
    // A large frame has its own buffer. Split the batch after a large frame, before a large frame, and between small
    // frames.
    let long = JOINED_FRAME_BYTES.get();
    for lens in [[300; 60], [1_000; 60], [long; 60]] {
        for at_long in [0, 7, 30] {
            for has_header in [true, false] {
                let mut outbox = WriteQueue::default();
                let mut frame_lens = Vec::new();
                for (index, (number, len)) in (first..).zip(lens.iter().enumerate()) {
                    let len = if number == at_long { long } else { *len };
                    frame_lens.push(push(&mut outbox, index, 7, len, 1));
                }
                let mut frames = outbox.take_batch();
                let batch =
                    Batch::take_from(&mut frames, BatchPosition { before, has_header, term: 1 });
                let room = segment_size - FIRST_FRAME_OFFSET;
                let sums = frame_lens.iter().scan(0, |sum, len| {
                    *sum += len;
                    Some(*sum)
                });
                let fitting = sums.take_while(|sum| *sum <= room).count();
                assert!((2..60).contains(&fitting));
                assert_eq!((batch.len(), frames.len()), (fitting, 60 - fitting));
                assert_eq!(frames.first_len(), frame_lens.get(fitting).copied());
                assert_eq!(frames.bytes(), frame_lens[fitting..].iter().sum::<u64>());
                assert_eq!(batch.offset(), if has_header { FIRST_FRAME_OFFSET } else { 0 });
                let (bytes, end, last) = (batch.bytes(), batch.end_offset(), batch.last_index());
                let made = batch.finalize();
                let written: usize = made.buffers.iter().map(Bytes::len).sum();
                assert_eq!(u64::try_from(written).unwrap(), bytes);
                let after = made.after.end();
                assert_eq!((after.end_offset, after.next_index), (end, last + 1));
                assert_eq!(made.written.next_index(), last + 1);
                // The remaining frames go into the next segment.
                let next = ActiveSegment::new(made.after.roll().next_header());
                let place = BatchPosition { before: next, has_header: false, term: 1 };
                let next_batch = Batch::take_from(&mut frames, place).finalize();
                assert_eq!(next_batch.written.first_index, last + 1);
            }
        }
    }
}

#[test]
fn batches_respect_the_size_limits_that_recovery_assumes() {
    let mut outbox = WriteQueue::default();
    let count = MAX_BATCH_FRAMES + 5;
    for index in 1..=count {
        push(&mut outbox, index, 1, 1, 1);
    }
    assert_eq!(u64::try_from(outbox.len()).unwrap(), count);
    assert_eq!(u64::try_from(outbox.take_batch().len()).unwrap(), MAX_BATCH_FRAMES);
    assert_eq!((outbox.take_batch().len(), outbox.take_batch().len()), (5, 0));
    for index in 1..=3 {
        push(&mut outbox, index, 1, MAX_BATCH_BYTES / 2, 1);
    }
    assert_eq!((outbox.take_batch().len(), outbox.take_batch().len(), outbox.len()), (2, 1, 0));
}
