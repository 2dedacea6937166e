use futures_util::FutureExt;
use sierradb_protocol::StreamId;
use tokio::runtime::Builder;

use super::*;
use crate::base::event::{Direction, EventRecord, ReadRange};
use crate::base::feed::Feed;
use crate::cache::block_cache::{BlockCache, CacheOptions};
use crate::read::visibility::Visibility;
use crate::segment::view::SegmentView;

use crate::cache::testing::MemFile;
use crate::index::lookup::{
    DataFile, EventLookup, LiveSegment, PartitionScope, SegmentSet, Segments,
};
use crate::index::memory::recent_frames::RecentFrames;
use crate::read::scan::{visit_partition, visit_stream};
use crate::segment::event_codec::{EventFlags, NewEventRef, encode_transaction};
use crate::segment::file::FIRST_FRAME_OFFSET;
use crate::segment::frame::{EntryFields, FramePosition, LogEntry, append, decode};

const SEED: u64 = 5;

/// The number of events in the test frame, which is the maximum for one transaction.
const EVENTS: u64 = 65_535;

fn stream_of(nth: u64) -> &'static [u8] {
    if nth.is_multiple_of(3) { b"third" } else { b"others" }
}

fn id_of(nth: u64) -> Uuid {
    Uuid::from_u128(1_000 + u128::from(nth))
}

/// Returns a segment file whose only frame has `events` events.
fn frame_bytes(events: u64) -> Vec<u8> {
    let event = |nth: u64| NewEventRef {
        event_id: id_of(nth),
        stream_version: if nth.is_multiple_of(3) { nth / 3 } else { nth - nth / 3 - 1 },
        timestamp_ns: nth,
        flags: EventFlags::NONE,
        stream_id: stream_of(nth),
        name: b"Happened",
        extensions: &[],
        metadata: &[],
        payload: b"some text",
    };
    let events: Vec<_> = (0..events).map(event).collect();
    let body = encode_transaction(Uuid::from_u128(7), 1, &events);
    let count = u16::try_from(events.len()).unwrap();
    let entry = LogEntry::new(EntryFields::transaction(0, count, 0, 0), body);
    let place = FramePosition { index: 1, term: 1, prev_crc: 0, offset: FIRST_FRAME_OFFSET };
    let mut bytes = vec![0; usize::try_from(FIRST_FRAME_OFFSET).unwrap()];
    append(&entry, place, &mut bytes);
    bytes
}

/// Builds a segment set with a single frame of `events` events. Also returns the in-memory segment file, so that tests
/// can count its reads.
fn segment_set(events: u64) -> (SegmentSet, Arc<MemFile>) {
    let bytes = frame_bytes(events);
    let start = usize::try_from(FIRST_FRAME_OFFSET).unwrap();
    let frame = decode(Bytes::copy_from_slice(&bytes[start..]), FIRST_FRAME_OFFSET).unwrap();
    let raw = Arc::new(MemFile::new(bytes));
    let cache = Arc::new(BlockCache::new(CacheOptions::default()));
    let file = DataFile::new(1, SegmentView::new(raw.clone()), cache, u64::MAX);
    let mut live = LiveSegment::empty(file, SEED);
    live.index_frame(&frame).unwrap();
    let feed = Arc::new(Feed::new(1));
    feed.raise_watermark(PartitionId::new(0), events);
    let recent = RecentFrames::default();
    let segments = Segments { live: vec![live], sealed: Arc::default(), recent, corruption: None };
    (SegmentSet::new(0, 1, SEED, feed, segments), raw)
}

/// Reads one page of `stream`, or of the whole partition if that is `None`.
fn page(segment_set: &SegmentSet, stream: Option<&[u8]>, range: ReadRange) -> Vec<EventRecord> {
    let mut found: Vec<EventRecord> = Vec::new();
    let visibility = Visibility::POSITIONS;
    let partition = PartitionId::new(0);
    let runtime = Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let visited = match stream {
            Some(id) => {
                let id = StreamId::new(std::str::from_utf8(id).unwrap()).unwrap();
                visit_stream(segment_set, partition, &id, range, &visibility, &mut found).await
            }
            None => visit_partition(segment_set, partition, range, &visibility, &mut found).await,
        };
        assert_eq!(visited.unwrap().events, found.len());
    });
    found
}

fn find(segment_set: &SegmentSet, event_id: Uuid) -> EventLookup {
    let found = segment_set.find_event(PartitionScope::Only(0), event_id);
    found.now_or_never().expect("all is in memory").unwrap()
}

#[test]
fn paging_through_a_large_transaction_reads_it_from_disk_only_once() {
    let (segment_set, file) = segment_set(EVENTS);
    let mut next = 0;
    while next < EVENTS {
        let events = page(&segment_set, None, ReadRange::from(next, 100));
        for event in &events {
            assert_eq!((event.partition_sequence, event.event_id), (next, id_of(next)));
            assert_eq!(event.stream_id, stream_of(next));
            next += 1;
        }
    }
    for (stream, count) in [(&b"third"[..], EVENTS / 3), (b"others", EVENTS - EVENTS / 3)] {
        let mut left = count;
        while left > 0 {
            let direction = Direction::Backward;
            let range = ReadRange { end: left - 1, direction, ..ReadRange::from(0, 100) };
            for event in page(&segment_set, Some(stream), range) {
                left -= 1;
                assert_eq!((event.stream_version, &*event.stream_id), (left, stream));
            }
        }
    }
    for nth in 0..EVENTS {
        assert!(find(&segment_set, id_of(nth)).frame.is_some());
    }
    assert!(find(&segment_set, Uuid::from_u128(5)).frame.is_none());
    // The file should have been read only for the block containing the frame header, and once for the whole frame.
    assert!(file.reads() <= 3, "{} reads", file.reads());
}

#[test]
fn a_long_read_yields_to_other_tasks() {
    let (segment_set, _) = segment_set(EVENTS);
    let mut found: Vec<EventRecord> = Vec::new();
    let visibility = Visibility::POSITIONS;
    let all = ReadRange::from(0, usize::MAX);
    let mut read =
        Box::pin(visit_partition(&segment_set, PartitionId::new(0), all, &visibility, &mut found));
    let mut turns = 1;
    while read.as_mut().now_or_never().is_none() {
        turns += 1;
    }
    drop(read);
    let bytes: usize = found.iter().map(EventRecord::data_len).sum();
    assert_eq!(found.len(), usize::try_from(EVENTS).unwrap());
    let turn_bytes = crate::base::knobs::SCAN_TURN_BYTES.get();
    assert!(turns > bytes / turn_bytes / 2, "{turns} turns for {bytes} bytes");
}

#[test]
fn the_least_recently_used_frame_is_evicted() {
    let bytes = frame_bytes(EVENTS);
    let start = usize::try_from(FIRST_FRAME_OFFSET).unwrap();
    let frame = decode(Bytes::from(bytes).slice(start..), FIRST_FRAME_OFFSET).unwrap();
    let opened = Arc::new(ParsedFrame::new(frame, SEED).unwrap());
    let frames = ParsedFrameCache::for_block_cache(u64::MAX);
    let fitting = OPENED_FRAMES_BYTES.get() / opened.memory_bytes();
    let cache = BlockCache::new(CacheOptions::default());
    let (file, other) = (cache.next_file_id(), cache.next_file_id());
    let is_open = |file, nth| frames.get((file, nth), &opened.frame.header).is_some();
    let fitting = u64::try_from(fitting).unwrap();
    (0..fitting).for_each(|nth| frames.insert((file, nth), &opened));
    assert!(is_open(file, 0));
    frames.insert((other, 0), &opened);
    assert!(is_open(file, 0) && !is_open(file, 1) && is_open(other, 0));
    frames.remove_file(file);
    assert!(!is_open(file, 0) && is_open(other, 0));
    assert_eq!(frames.lock().bytes, opened.memory_bytes());
}
