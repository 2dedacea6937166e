//! Collects the streams for ESTREAMS by scanning partitions for events of version 0.

use bytes::Bytes;
use sierradb::{EventRef, EventVisitor};
use sierradb_io::MutantFlag;
use sierradb_net::Encoder;
use sierradb_protocol::reply::write_listed_stream;

use crate::read::page::Page;

/// A visitor that encodes each matching stream into the reply as soon as it is found.
pub(super) struct Listing<'a> {
    prefix: Bytes,
    max: usize,
    encoder: Encoder<'a>,
    found: &'a mut usize,
    /// The next sequence to examine in the current partition.
    next: u64,
    scanned_bytes: usize,
    /// The partition at which the page stopped early, if any.
    stopped_at: Option<usize>,
    /// Deliberate bug: streams that do not fit in this page are skipped instead of left for the next one.
    pub(super) passes_over: MutantFlag,
}

impl<'a> Listing<'a> {
    /// Creates a listing of at most `max` streams whose ids begin with `prefix`.
    pub(super) fn new(prefix: Bytes, max: usize, page: &'a mut Page) -> Self {
        let (encoder, found) = page.writer();
        Self {
            prefix,
            max,
            encoder,
            found,
            next: 0,
            scanned_bytes: 0,
            stopped_at: None,
            passes_over: MutantFlag::default(),
        }
    }

    /// Sets the sequence at which the next read starts.
    pub(super) fn begin(&mut self, next: u64) {
        self.next = next;
    }

    /// Returns the sequence after the last examined event.
    pub(super) fn next(&self) -> u64 {
        self.next
    }

    pub(super) fn is_full(&self) -> bool {
        *self.found >= self.max
    }

    pub(super) fn is_empty(&self) -> bool {
        *self.found == 0
    }

    pub(super) fn scanned_bytes(&self) -> usize {
        self.scanned_bytes
    }

    /// Ends the page at partition `turn`. More streams may follow.
    pub(super) fn stop_at(&mut self, turn: usize) {
        self.stopped_at = Some(turn);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped_at.is_some()
    }

    /// Returns the partition at which the page stopped early, if any.
    pub(super) fn stopped_at(&self) -> Option<usize> {
        self.stopped_at
    }
}

impl EventVisitor for Listing<'_> {
    fn expect(&mut self, _events: usize) {}

    fn event(&mut self, event: &EventRef<'_>) {
        if self.is_full() {
            if self.passes_over.is_on() {
                self.next = event.partition_sequence + 1;
            }
            return; // the next page starts with this event
        }
        self.next = event.partition_sequence + 1;
        self.scanned_bytes += event.data_len();
        if event.stream_version == 0 && event.stream_id.starts_with(&self.prefix) {
            write_listed_stream(&mut self.encoder, event.stream_id, event.partition_key);
            *self.found += 1;
        }
    }
}
