//! Buffers events as they are read or committed, and adds them to the stream cache.

use smallvec::SmallVec;
use uuid::Uuid;

use super::entry::{self, MAX_LEN, StreamIdentity};
use super::{StreamCache, StreamName};
use crate::base::event::EventRef;

/// Buffers events of one stream for the cache, in ascending or descending order. Dropping it flushes the buffer.
pub(crate) struct FillBuffer<'a> {
    cache: &'a StreamCache,
    name: StreamName<'a>,
    partition_key: Uuid,
    /// The encoded events, which have consecutive versions and belong into the same entry.
    bytes: Vec<u8>,
    /// The offset of each event in `bytes`.
    starts: SmallVec<usize, 16>,
    /// The versions of the first and the last buffered event.
    first: u64,
    last: u64,
    /// The number of the cache entry that has reached its size limit, if any. Further events in its version range are
    /// skipped, because caching them would replace the entry.
    full: Option<u64>,
}

impl<'a> FillBuffer<'a> {
    pub(crate) fn new(cache: &'a StreamCache, name: StreamName<'a>) -> Self {
        let (bytes, starts) = (Vec::new(), SmallVec::new());
        let partition_key = Uuid::nil();
        Self { cache, name, partition_key, bytes, starts, first: 0, last: 0, full: None }
    }

    pub(crate) fn is_for_stream(&self, stream_id: &[u8]) -> bool {
        self.name.stream_id == stream_id
    }

    /// Adds a verified, committed event.
    pub(crate) fn add(&mut self, event: &EventRef<'_>) {
        let (version, number) =
            (event.stream_version, self.cache.entry_number(event.stream_version));
        if self.full == Some(number) {
            return;
        }
        let continues = version.abs_diff(self.last) == 1
            && number == self.cache.entry_number(self.last)
            && event.partition_key == self.partition_key;
        if !continues {
            self.flush();
        }
        if self.starts.is_empty() {
            (self.first, self.partition_key) = (version, event.partition_key);
        }
        let (start, room) = (self.bytes.len(), MAX_LEN - self.identity().header_len());
        if entry::encode(event, &mut self.bytes, room) {
            self.starts.push(start);
            self.last = version;
        } else {
            self.full = Some(number);
        }
    }

    /// Caches the events that were added so far.
    pub(crate) fn flush(&mut self) {
        if self.starts.is_empty() {
            return;
        }
        let (name, owner) = (self.name, self.identity());
        if self.first <= self.last {
            self.cache.add(name, owner, self.first..self.last + 1, &[&self.bytes]);
        } else {
            let mut rest = self.bytes.as_slice();
            let ascending = self.starts.iter().rev().filter_map(|start| rest.split_off(*start..));
            let events: SmallVec<&[u8], 16> = ascending.collect();
            self.cache.add(name, owner, self.last..self.first + 1, &events);
        }
        self.bytes.clear();
        self.starts.clear();
    }

    fn identity(&self) -> StreamIdentity<'a> {
        let StreamName { partition, stream_id, .. } = self.name;
        StreamIdentity { partition, partition_key: self.partition_key, stream_id }
    }
}

impl Drop for FillBuffer<'_> {
    fn drop(&mut self) {
        self.flush();
    }
}
