//! Entry points to the codecs for fuzzers and benchmarks. They are not part of the stable API.
//!
//! Random bytes never pass a checksum, so the entry points recompute checksums to let the input reach the parsers.

mod checkpoint;
mod compacted;
mod index_file;
mod manifest;
mod redaction;
mod removal;
mod run;
mod secondary;

use bytes::Bytes;
use uuid::Uuid;

pub use crate::backup::fuzzing::check_catalog;
pub use checkpoint::{RecalledEvents, recall_checkpoint};
pub use compacted::{check_compacted, sample_compacted};
pub use index_file::{IndexAnswers, IndexQuestions, ask_index, seal_index};
pub use manifest::decode_manifest;
pub use redaction::{check_redaction, sample_redactions};
pub use removal::{check_removal_formats, sample_removal_formats};
pub use run::ask_run;
pub use secondary::ask_secondary;

use crate::base::extension;
use crate::replica::ReplicaEntry;
use crate::segment::event_codec::{
    EventFlags, NewEventRef, decode_events, decode_transaction, encode_transaction,
};
use crate::segment::file::{ActiveSegment, SegmentHeader};
use crate::segment::frame::{self, Frame, FramePosition, LogEntry};

/// An in-memory buffer of consecutive single-event frames, encoded as in a segment.
#[derive(Debug)]
pub struct FrameRow {
    segment: ActiveSegment,
    bytes: Vec<u8>,
}

impl FrameRow {
    /// Creates an empty frame buffer with the capacity of a segment of `segment_size_bytes`, minus the segment header.
    pub fn new(segment_size_bytes: u64) -> Self {
        let segment = ActiveSegment::new(SegmentHeader::first(1, segment_size_bytes, 32));
        Self { segment, bytes: Vec::new() }
    }

    /// Encodes an event with this payload, as the planner and the writer do, and appends its frame. If the frame does
    /// not fit into the segment size, the buffer is cleared first.
    pub fn push(&mut self, payload: &[u8]) {
        let entry = sample_entry(self.segment.end().next_index, payload);
        if !self.segment.fits(entry.frame_len()) {
            *self = Self::new(self.segment.header().segment_size_bytes);
        }
        let term = self.segment.end().last_term;
        let header_crc =
            frame::append(&entry, self.segment.next_position(term), &mut self.bytes).header_crc;
        self.segment.push(header_crc, entry.frame_len(), term);
    }

    /// The frames so far, without the segment header.
    pub fn into_bytes(self) -> Bytes {
        Bytes::from(self.bytes)
    }
}

/// Builds a single-event log entry whose event id, version and timestamp are derived from `sequence`.
fn sample_entry(sequence: u64, payload: &[u8]) -> LogEntry {
    let event = NewEventRef {
        event_id: Uuid::from_u128(u128::from(sequence)),
        stream_version: sequence,
        timestamp_ns: sequence,
        flags: EventFlags::ID_ASSIGNED,
        stream_id: b"account-12345678",
        name: b"MoneyTransferred",
        extensions: &[],
        metadata: &[],
        payload,
    };
    let body = encode_transaction(Uuid::from_u128(1), sequence, &[event]);
    LogEntry::transaction(1, 1, sequence, sequence - 1, body)
}

/// Builds the single-event log entry `index` (starting at 1) in the form that is sent between nodes.
pub fn replica_entry(index: u64, payload: &[u8]) -> ReplicaEntry {
    let place = FramePosition { index, term: 1, prev_crc: 0, offset: 4096 };
    let mut frame = Vec::new();
    frame::append(&sample_entry(index, payload), place, &mut frame);
    ReplicaEntry::from_checked_frame((index, 1), frame.into())
}

/// Decodes consecutive frames from the start of `bytes`, stopping at the first invalid frame.
fn decode_frames(mut bytes: Bytes) -> impl Iterator<Item = Frame> {
    std::iter::from_fn(move || {
        let header = frame::decode_header(&bytes).ok()?;
        let len = usize::try_from(header.frame_len()).ok().filter(|len| *len <= bytes.len())?;
        frame::decode_body(header, bytes.split_to(len), 0).ok()
    })
}

/// Decodes frames and their events without copying. Returns the number of events and of payload bytes.
pub fn scan_events(bytes: Bytes) -> (u64, u64) {
    let (mut count, mut payload_bytes) = (0, 0);
    for frame in decode_frames(bytes) {
        let Ok(transaction) = decode_transaction(&frame) else { continue };
        for event in transaction.events().flatten() {
            count += 1;
            payload_bytes += u64::try_from(event.payload.len()).unwrap_or(u64::MAX);
        }
    }
    (count, payload_bytes)
}

/// Decodes frames and only the event fields needed for indexing. Returns the number of events and the sum of their
/// stream versions.
pub fn scan_keys(bytes: Bytes) -> (u64, u64) {
    let (mut count, mut versions) = (0, 0_u64);
    for frame in decode_frames(bytes) {
        let Ok((_, keys)) = decode_events(&frame) else { continue };
        for event in keys.flatten() {
            count += 1;
            versions = versions.wrapping_add(event.stream_version);
        }
    }
    (count, versions)
}

/// Runs every log decoder on arbitrary bytes.
///
/// # Panics
/// Panics if a decoder panics, which is a bug.
pub fn decode_anything(bytes: &[u8]) -> (u64, u64) {
    let shared = Bytes::copy_from_slice(bytes);
    let mut decoded = 0;
    decoded += u64::from(SegmentHeader::decode(bytes).is_ok());
    decoded += u64::from(frame::decode(shared.clone(), 0).is_ok());
    decoded += u64::from(extension::decode(&shared).is_ok());
    // Also wrap the bytes in a frame with valid checksums, so that they reach the event decoder.
    if let Some((count, body)) = shared.split_first_chunk::<2>() {
        let event_count = u16::from_le_bytes(*count).max(1);
        let entry = LogEntry::transaction(1, event_count, 0, 0, Bytes::copy_from_slice(body));
        let place = ActiveSegment::new(SegmentHeader::first(1, 1 << 20, 1)).next_position(1);
        let mut frame = Vec::new();
        frame::append(&entry, place, &mut frame);
        decoded += scan_events(frame.into()).0;
    }
    (decoded, scan_events(shared).0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn scanning_a_frame_buffer_finds_all_pushed_events() {
        let mut row = FrameRow::new(1 << 20);
        for _ in 0..100 {
            row.push(&[7; 256]);
        }
        let bytes = row.into_bytes();
        assert_eq!(scan_events(bytes.clone()), (100, 25_600));
        assert_eq!(scan_keys(bytes), (100, (2..102).sum()));
    }

    #[test]
    fn frame_buffer_is_cleared_when_it_reaches_the_segment_size() {
        let mut row = FrameRow::new(64 << 10);
        for _ in 0..1000 {
            row.push(&[7; 256]);
        }
        assert!(row.into_bytes().len() < 60 << 10);
    }

    proptest! {
        #[test]
        fn log_decoders_never_panic_on_arbitrary_bytes(bytes: Vec<u8>) {
            let (_, frames) = decode_anything(&bytes);
            prop_assert_eq!(frames, 0);
        }
    }
}
