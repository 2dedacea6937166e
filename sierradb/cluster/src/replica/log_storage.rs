//! The log as the `raft` crate sees it: the newest entries are in memory, and older ones are read from disk on request.
//!
//! Memory holds all unapplied entries, plus some applied ones for replicas that lag slightly. For older entries, the
//! crate gets `LogTemporarilyUnavailable`, and asks again once the driver has read them.

#[cfg(feature = "recompute")]
mod recompute;

use std::cell::RefCell;
use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};
use sierradb::internal::replica::{LogStart, Membership, ReplicaEntry};

use crate::base::knobs::{
    FETCH_CONTEXTS, MAX_COMMITTED_BYTES, MAX_MESSAGE_BYTES, RING_BYTES, RING_SPARE_BYTES,
};

const FIRST_INDEX: u64 = 2;

/// Overhead that is counted for each entry, in addition to its data.
const ENTRY_OVERHEAD: u64 = 32;

/// Entries to be read from disk.
#[derive(Debug)]
pub(crate) struct FetchRequest {
    /// The index of the first entry to read.
    pub(crate) index: u64,
    /// The Raft contexts that identify the followers waiting for the entries.
    contexts: Vec<GetEntriesContext>,
}

impl FetchRequest {
    /// Creates a request without waiting followers.
    #[cfg(test)]
    pub(crate) fn new(index: u64) -> Self {
        Self { index, contexts: Vec::new() }
    }

    pub(crate) fn merge(&mut self, other: Self) {
        let room = FETCH_CONTEXTS.get().saturating_sub(self.contexts.len());
        self.contexts.extend(other.contexts.into_iter().take(room));
    }
}

pub(crate) struct LogStorage {
    state: RaftState,
    /// For each term in the log, the index of its first entry and the term number.
    terms: Vec<(u64, u64)>,
    ring: VecDeque<Entry>,
    ring_bytes: u64,
    last_index: u64,
    applied: u64,
    /// The entries from the most recent disk read.
    fetched: Vec<Entry>,
    wanted: RefCell<Vec<FetchRequest>>,
}

impl LogStorage {
    pub(crate) fn new(start: &LogStart, members: &Membership) -> Self {
        let mut hard = HardState::default();
        (hard.term, hard.vote, hard.commit) = (start.term, start.vote, start.committed);
        let (voters, learners) = (members.voters.clone(), members.learners.clone());
        let conf = ConfState { voters, learners, ..ConfState::default() };
        let mut storage = Self {
            state: RaftState::new(hard, conf),
            terms: start.terms.clone(),
            ring: VecDeque::new(),
            ring_bytes: 0,
            last_index: start.committed,
            applied: start.committed,
            fetched: Vec::new(),
            wanted: RefCell::new(Vec::new()),
        };
        storage.push(start.open.iter().map(to_raft));
        storage
    }

    pub(crate) fn last_entry_index(&self) -> u64 {
        self.last_index
    }

    /// Index of the last entry that is not in memory.
    pub(crate) fn last_evicted_index(&self) -> u64 {
        self.ring.front().map_or(self.last_index, |first| first.index - 1)
    }

    /// Returns the entries after `index`, all of which must be in memory.
    pub(crate) fn entries_after(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.ring.iter().filter(move |entry| entry.index > index)
    }

    /// Appends entries, replacing any existing ones from the first new index on.
    pub(crate) fn append(&mut self, entries: Vec<Entry>) {
        let Some(first) = entries.first() else { return };
        assert!(first.index > self.applied, "entry {} is applied", first.index);
        assert!(first.index <= self.last_index + 1, "a gap before entry {}", first.index);
        while self.ring.back().is_some_and(|last| last.index >= first.index) {
            self.ring_bytes -= self.ring.pop_back().map_or(0, |entry| size_of_entry(&entry));
        }
        self.terms.retain(|(index, _)| *index < first.index);
        self.push(entries.into_iter());
    }

    fn push(&mut self, entries: impl Iterator<Item = Entry>) {
        for entry in entries {
            if self.terms.last().is_none_or(|(_, term)| *term < entry.term) {
                self.terms.push((entry.index, entry.term));
            }
            self.last_index = entry.index;
            self.ring_bytes += size_of_entry(&entry);
            self.ring.push_back(entry);
        }
    }

    /// Marks entries up to `index` as applied, and evicts old ones from memory. `held` is the last index that all
    /// replicas have.
    pub(crate) fn mark_applied(&mut self, index: u64, held: u64) {
        self.applied = index;
        while self.ring_bytes > RING_SPARE_BYTES.get()
            && let is_full = self.ring_bytes > RING_BYTES.get()
            && let Some(first) = self
                .ring
                .pop_front_if(|first| first.index <= index && (is_full || first.index <= held))
        {
            self.ring_bytes -= size_of_entry(&first);
        }
    }

    /// Drops all applied entries from memory, because they may hold erased content.
    pub(crate) fn drop_applied(&mut self) {
        while let Some(first) = self.ring.pop_front_if(|first| first.index <= self.applied) {
            self.ring_bytes -= size_of_entry(&first);
        }
        self.fetched.clear();
    }

    pub(crate) fn take_fetch_requests(&mut self) -> Vec<FetchRequest> {
        std::mem::take(self.wanted.get_mut())
    }

    /// Stores the result of a disk read. Returns the contexts that the caller must pass to `on_entries_fetched`.
    pub(crate) fn store_fetched(
        &mut self,
        wanted: FetchRequest,
        entries: &[ReplicaEntry],
    ) -> Vec<GetEntriesContext> {
        self.fetched = entries.iter().map(to_raft).collect();
        wanted.contexts
    }

    /// Returns entries in `low..high` if the first of them is in memory.
    fn cached_entries(
        &self,
        low: u64,
        high: u64,
        max_bytes: Option<u64>,
        copy: fn(&Entry) -> Entry,
    ) -> Option<Vec<Entry>> {
        let from = |first: u64| usize::try_from(low.checked_sub(first)?).ok();
        let max_bytes = max_bytes.unwrap_or(u64::MAX);
        if let Some(skip) = self.ring.front().and_then(|first| from(first.index)) {
            let rest = self.ring.range(skip.min(self.ring.len())..);
            let most = usize::try_from(high.saturating_sub(low)).unwrap_or(usize::MAX);
            let mut found = Vec::with_capacity(rest.len().min(most));
            found.extend(limit_entries(rest, high, max_bytes).map(copy));
            return Some(found);
        }
        let skip = self.fetched.first().and_then(|first| from(first.index))?;
        let rest = self.fetched.get(skip..).filter(|rest| !rest.is_empty())?;
        Some(limit_entries(rest.iter(), high, max_bytes).map(copy).collect())
    }
}

/// Returns the byte limit to pass to [`limit_entries`] for this request. The limit is applied here instead of in the `raft`
/// crate, which would measure every entry repeatedly.
fn byte_limit(context: &GetEntriesContext) -> u64 {
    if context.can_async() { MAX_MESSAGE_BYTES.get() } else { MAX_COMMITTED_BYTES.get() }
}

/// Returns the leading entries below index `high` that fit in `max_bytes`, but at least one.
pub(crate) fn limit_entries<'a>(
    entries: impl Iterator<Item = &'a Entry>,
    high: u64,
    max_bytes: u64,
) -> impl Iterator<Item = &'a Entry> {
    let mut bytes = 0;
    entries.take_while(move |entry| entry.index < high).take_while(move |entry| {
        let is_first = bytes == 0;
        bytes += size_of_entry(entry);
        is_first || bytes <= max_bytes
    })
}

/// Copies an entry without its data. A membership change keeps its data, and gets the type by which the `raft` crate
/// recognizes it.
fn without_data(entry: &Entry) -> Entry {
    if ReplicaEntry::is_change(&entry.data) {
        return Entry { entry_type: EntryType::EntryConfChangeV2, ..entry.clone() };
    }
    Entry { index: entry.index, term: entry.term, ..Entry::default() }
}

fn size_of_entry(entry: &Entry) -> u64 {
    u64::try_from(entry.data.len()).unwrap_or(u64::MAX).saturating_add(ENTRY_OVERHEAD)
}

fn to_raft(entry: &ReplicaEntry) -> Entry {
    into_raft(entry.clone())
}

pub(crate) fn into_raft(entry: ReplicaEntry) -> Entry {
    let (index, term) = (entry.index, entry.term);
    Entry { index, term, data: entry.into_frame(), ..Entry::default() }
}

/// Converts an entry of the `raft` crate to a `ReplicaEntry` without verifying it, since all entries are verified
/// before they reach Raft.
pub(crate) fn from_raft(entry: &Entry) -> ReplicaEntry {
    ReplicaEntry::from_checked_frame((entry.index, entry.term), entry.data.clone())
}

impl Storage for LogStorage {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.state.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        // Only entries for other replicas need their data. For all other uses, Raft needs just the index and term.
        let copy = if context.can_async() { Entry::clone } else { without_data };
        let max_bytes = max_size.into().map(|most| most.min(byte_limit(&context)));
        if let Some(found) = self.cached_entries(low, high, max_bytes, copy) {
            return Ok(found);
        }
        if !context.can_async() {
            return Err(Error::Store(StorageError::Compacted));
        }
        let mut wanted = self.wanted.borrow_mut();
        match wanted.iter_mut().find(|wanted| wanted.index == low) {
            Some(known) if known.contexts.len() >= FETCH_CONTEXTS.get() => {}
            Some(known) => known.contexts.push(context),
            None => wanted.push(FetchRequest { index: low, contexts: vec![context] }),
        }
        Err(Error::Store(StorageError::LogTemporarilyUnavailable))
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index > self.last_index {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let behind = self.terms.partition_point(|(first, _)| *first <= index);
        let found = behind.checked_sub(1).and_then(|at| self.terms.get(at));
        found.map(|(_, term)| *term).ok_or(Error::Store(StorageError::Compacted))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(FIRST_INDEX)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last_index)
    }

    fn snapshot(&self, _request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        // Raft should never need a snapshot: the start of the log is never discarded, so every replica can catch up
        // from log entries.
        tracing::error!("internal error: Raft requested a snapshot; please report this bug");
        Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}
