//! A segment file built in memory. For tests of this crate only.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use sierradb_io::File;
use sierradb_protocol::{ExpectedVersion, StreamId};
use uuid::Uuid;

use super::file::{ActiveSegment, SegmentHeader};
use super::frame::{self, Frame, FrameKind, LogEntry};
use crate::base::transaction::NewEvent;
use crate::cache::testing::MemFile;

/// A segment under construction and its bytes.
#[derive(Debug, Clone)]
pub(crate) struct TestSegment {
    pub(crate) segment: ActiveSegment,
    pub(crate) bytes: Vec<u8>,
    pub(crate) term: u64,
}

impl TestSegment {
    /// Creates an empty first segment for bucket 0.
    pub(crate) fn first(segment_size_bytes: u64) -> Self {
        Self::from_header(SegmentHeader::first(1, segment_size_bytes, 32))
    }

    pub(crate) fn from_header(header: SegmentHeader) -> Self {
        let segment = ActiveSegment::new(header);
        Self { segment, bytes: header.encode().to_vec(), term: header.prev_term }
    }

    pub(crate) fn push(&mut self, body: &[u8], commit_hint: u64) -> Frame {
        let body = Bytes::copy_from_slice(body);
        self.push_entry(&LogEntry::without_events(FrameKind::Control, commit_hint, body))
    }

    pub(crate) fn push_entry(&mut self, entry: &LogEntry) -> Frame {
        let place = self.segment.next_position(self.term);
        let mut bytes = Vec::new();
        let header_crc = frame::append(entry, place, &mut bytes).header_crc;
        self.segment.push(header_crc, entry.frame_len(), self.term);
        self.bytes.extend_from_slice(&bytes);
        frame::decode(bytes.into(), place.offset).unwrap()
    }

    /// Returns the segment's bytes, padded with zeros to `len`.
    pub(crate) fn image(&self, len: usize) -> Vec<u8> {
        let mut image = self.bytes.clone();
        image.resize(len.max(image.len()), 0);
        image
    }
}

pub(crate) fn file(bytes: Vec<u8>) -> Arc<dyn File> {
    Arc::new(MemFile::new(bytes))
}

/// Polls `future` once and returns its output. Panics if it is not ready.
pub(crate) fn poll_once<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().expect("memory answers at once")
}

/// Returns an event without metadata that expects any version of its stream.
pub(crate) fn new_event(event_id: u128, stream: &str, payload: Vec<u8>) -> NewEvent {
    NewEvent {
        event_id: Uuid::from_u128(event_id),
        stream_id: StreamId::new(stream).unwrap(),
        stream_version: ExpectedVersion::Any,
        event_name: "Happened".into(),
        timestamp: 1,
        payload,
        metadata: vec![],
    }
}
