//! Tracks the stream versions reached by earlier events of the same transaction, which may have 65,535 events.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;

use crate::base::transaction::EventDraft;

/// The next version of each stream that an earlier event of the transaction has written.
pub(super) struct AssignedVersions<'a> {
    events: &'a [EventDraft],
    streams: HashTable<StreamVersion>,
}

struct StreamVersion {
    hash: u64,
    /// The position in the transaction of the stream's latest event.
    position: usize,
    next_version: u64,
}

impl<'a> AssignedVersions<'a> {
    pub(super) fn new(events: &'a [EventDraft]) -> Self {
        Self { events, streams: HashTable::with_capacity(events.len()) }
    }

    /// Returns the next version of the stream of the event at `position`, if an earlier event of the transaction wrote
    /// to that stream. `hash` is the stream's hash.
    pub(super) fn next_version(&self, position: usize, hash: u64) -> Option<u64> {
        let is_same =
            |written: &StreamVersion| is_same_stream(self.events, written, position, hash);
        self.streams.find(hash, is_same).map(|written| written.next_version)
    }

    pub(super) fn set(&mut self, position: usize, hash: u64, next_version: u64) {
        let events = self.events;
        let is_same = |written: &StreamVersion| is_same_stream(events, written, position, hash);
        let written = StreamVersion { hash, position, next_version };
        match self.streams.entry(hash, is_same, |written| written.hash) {
            Entry::Occupied(mut known) => *known.get_mut() = written,
            Entry::Vacant(free) => drop(free.insert(written)),
        }
    }
}

fn is_same_stream(
    events: &[EventDraft],
    written: &StreamVersion,
    position: usize,
    hash: u64,
) -> bool {
    let stream = |position: usize| events.get(position).map(|event| &event.stream_id);
    written.hash == hash && stream(written.position) == stream(position)
}
