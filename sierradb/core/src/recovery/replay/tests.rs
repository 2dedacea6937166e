use uuid::Uuid;

use super::*;
use crate::cache::block_cache::{BlockCache, CacheOptions};
use crate::segment::event_codec::{EventFlags, NewEventRef, encode_transaction};
use crate::segment::frame::LogEntry;
use crate::segment::testing::{TestSegment, file, poll_once};

/// Writes three frames, applies `change` to the file, and calls `log_end` for a checkpoint that ends after the second.
fn log_end_after(change: impl FnOnce(&mut Vec<u8>, &[Frame; 3])) -> (Option<LogEnd>, [Frame; 3]) {
    let mut log = TestSegment::first(1 << 20);
    let frames = [b"one", b"two", b"six"].map(|body| log.push(body, 1));
    let position = LogPosition {
        last_frame_offset: frames[1].offset,
        end_offset: frames[1].end_offset(),
        chain: frames[1].header.header_crc,
    };
    change(&mut log.bytes, &frames);
    let end = poll_once(log_end(file(log.bytes).as_ref(), position));
    (end.map(|(end, _)| end), frames)
}

fn at(offset: u64) -> usize {
    usize::try_from(offset).unwrap()
}

#[test]
fn checkpoint_is_accepted_only_if_the_frame_before_or_after_its_end_is_intact() {
    let (proven, frames) = log_end_after(|_, _| {});
    let second = &frames[1];
    let expected = LogEnd {
        next_index: second.header.index + 1,
        last_term: second.header.term,
        chain: second.header.header_crc,
        end_offset: second.end_offset(),
    };
    assert_eq!(proven, Some(expected));
    let (by_the_next, _) = log_end_after(|bytes, frames| bytes[at(frames[1].offset) + 65] ^= 1);
    assert_eq!(by_the_next, Some(expected));
    let (unproven, _) = log_end_after(|bytes, frames| {
        bytes[at(frames[1].offset) + 65] ^= 1;
        bytes[at(frames[2].offset) + 65] ^= 1;
    });
    assert_eq!(unproven, None);
}

#[test]
fn checkpoint_is_rejected_if_the_only_intact_frame_at_its_end_is_from_another_log() {
    let (end, _) = log_end_after(|bytes, frames| {
        bytes[at(frames[1].offset) + 65] ^= 1;
        // A valid frame at the right offset, but from a log that has diverged.
        let mut other = TestSegment::first(1 << 20);
        let others = [b"one", b"TWO", b"six"].map(|body| other.push(body, 1));
        assert_eq!(others[2].offset, frames[2].offset);
        let stale = at(frames[2].offset)..at(frames[2].end_offset());
        bytes[stale.clone()].copy_from_slice(&other.bytes[stale]);
    });
    assert_eq!(end, None);
}

/// Returns the log entry of a single-event transaction with the given sequence and append time.
fn event(sequence: u64, append_time_ns: u64) -> LogEntry {
    let event = NewEventRef {
        event_id: Uuid::from_u128(sequence.into()),
        stream_version: sequence,
        timestamp_ns: 1,
        flags: EventFlags::NONE,
        stream_id: b"stream",
        name: b"Happened",
        extensions: &[],
        metadata: &[],
        payload: &[7; 100],
    };
    let body = encode_transaction(Uuid::from_u128(1), append_time_ns, &[event]);
    LogEntry::transaction(0, 1, sequence, 1, body)
}

#[test]
fn checkpoint_append_time_comes_from_the_newest_readable_event() {
    let mut log = TestSegment::first(1 << 20);
    let events = [event(0, 100), event(1, 200), event(2, 300)];
    let events = events.map(|entry| log.push_entry(&entry));
    let last = log.push(b"no event", 1);
    let raw = file(log.bytes.clone());
    let cache = Arc::new(BlockCache::new(CacheOptions::default()));
    let mut live = LiveSegment::empty(DataFile::new(1, SegmentView::new(raw), cache, 0), 7);
    for frame in events.iter().chain([&last]) {
        live.index_frame(frame).unwrap();
    }
    let found = |bytes: &[u8], last: Option<&Frame>| {
        poll_once(newest_time_ns(file(bytes.to_vec()).as_ref(), &live.index, last))
    };
    assert_eq!(found(&[], Some(&events[2])), Some(300), "nothing else is read");
    assert_eq!(found(&log.bytes, Some(&last)), Some(300));
    assert_eq!(found(&log.bytes, None), Some(300));
    log.bytes[at(events[2].offset) + 70] ^= 1;
    assert_eq!(found(&log.bytes, Some(&last)), Some(200));
    assert_eq!(found(&[], Some(&last)), None);
}
