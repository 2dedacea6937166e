//! The log as the `raft` crate sees it: the newest entries are in memory, and older ones are read from disk on request.
//!
//! In memory is all that is not applied, and some more for replicas that are a little behind. What a replica far behind
//! needs is read by the owner of the log: the library asks, is told to wait, and asks again once it is there.

use std::cell::RefCell;
use std::collections::VecDeque;

use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Snapshot};
use raft::{Error, GetEntriesContext, RaftState, Storage, StorageError};
use sierradb::replica::{LogStart, Membership, ReplicaEntry};

use crate::limits::{
    FETCH_CONTEXTS, MAX_COMMITTED_BYTES, MAX_MESSAGE_BYTES, RING_BYTES, RING_SPARE_BYTES,
};

/// Index of the first entry of any log.
const FIRST_INDEX: u64 = 2;

/// What an entry counts for beside its content.
const ENTRY_OVERHEAD: u64 = 32;

/// Entries to be read from disk.
#[derive(Debug)]
pub(crate) struct Wanted {
    /// The first one.
    pub(crate) index: u64,
    /// Whom the library wants to send them to.
    contexts: Vec<GetEntriesContext>,
}

impl Wanted {
    /// For nobody yet.
    #[cfg(test)]
    pub(crate) fn new(index: u64) -> Self {
        Self { index, contexts: Vec::new() }
    }

    /// Somebody else wants the same.
    pub(crate) fn join(&mut self, other: Self) {
        let room = FETCH_CONTEXTS.saturating_sub(self.contexts.len());
        self.contexts.extend(other.contexts.into_iter().take(room));
    }
}

/// Entries and terms of one log.
pub(crate) struct LogStorage {
    state: RaftState,
    /// Where terms begin: index and term.
    terms: Vec<(u64, u64)>,
    ring: VecDeque<Entry>,
    ring_bytes: u64,
    last_index: u64,
    applied: u64,
    /// Read from disk, for the one who asked last.
    fetched: Vec<Entry>,
    wanted: RefCell<Vec<Wanted>>,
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

    /// Index of the last entry.
    pub(crate) fn last(&self) -> u64 {
        self.last_index
    }

    /// Index of the last entry that is not in memory.
    pub(crate) fn last_on_disk_only(&self) -> u64 {
        self.ring.front().map_or(self.last_index, |first| first.index - 1)
    }

    /// Entries behind `index`, all of which are in memory.
    pub(crate) fn behind(&self, index: u64) -> impl Iterator<Item = &Entry> {
        self.ring.iter().filter(move |entry| entry.index > index)
    }

    /// Takes entries over; those that are there from the first one's index on are replaced.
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

    /// Entries up to `index` are applied, and all replicas have those up to `held`: the oldest may leave memory.
    pub(crate) fn apply(&mut self, index: u64, held: u64) {
        self.applied = index;
        while self.ring_bytes > RING_SPARE_BYTES
            && let is_full = self.ring_bytes > RING_BYTES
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

    /// What is to be read from disk since the last call.
    pub(crate) fn take_wanted(&mut self) -> Vec<Wanted> {
        std::mem::take(self.wanted.get_mut())
    }

    /// What was wanted is there. Whoever the library wanted it for is to be told next.
    pub(crate) fn provide(
        &mut self,
        wanted: Wanted,
        entries: &[ReplicaEntry],
    ) -> Vec<GetEntriesContext> {
        self.fetched = entries.iter().map(to_raft).collect();
        wanted.contexts
    }

    /// From memory, if the first of them is there.
    fn in_memory(
        &self,
        (low, high): (u64, u64),
        max_bytes: Option<u64>,
        copy: fn(&Entry) -> Entry,
    ) -> Option<Vec<Entry>> {
        let from = |first: u64| usize::try_from(low.checked_sub(first)?).ok();
        let max_bytes = max_bytes.unwrap_or(u64::MAX);
        if let Some(skip) = self.ring.front().and_then(|first| from(first.index)) {
            let rest = self.ring.range(skip.min(self.ring.len())..);
            let most = usize::try_from(high.saturating_sub(low)).unwrap_or(usize::MAX);
            let mut found = Vec::with_capacity(rest.len().min(most));
            found.extend(limited(rest, high, max_bytes).map(copy));
            return Some(found);
        }
        let skip = self.fetched.first().and_then(|first| from(first.index))?;
        let rest = self.fetched.get(skip..).filter(|rest| !rest.is_empty())?;
        Some(limited(rest.iter(), high, max_bytes).map(copy).collect())
    }
}

/// The library would measure every entry again and again: it is told of no limit, and [`limited`] holds instead.
fn most_bytes(context: &GetEntriesContext) -> u64 {
    if context.can_async() { MAX_MESSAGE_BYTES } else { MAX_COMMITTED_BYTES }
}

/// The first of `entries` below `high`, at least one, as long as they have no more than `max_bytes`.
pub(crate) fn limited<'a>(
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

/// An entry without its content, unless it is a change of members: the library must know those by their type.
fn place_of(entry: &Entry) -> Entry {
    if ReplicaEntry::is_change(&entry.data) {
        return Entry { entry_type: EntryType::EntryConfChangeV2, ..entry.clone() };
    }
    Entry { index: entry.index, term: entry.term, ..Entry::default() }
}

fn size_of_entry(entry: &Entry) -> u64 {
    u64::try_from(entry.data.len()).unwrap_or(u64::MAX).saturating_add(ENTRY_OVERHEAD)
}

/// An entry as the library keeps it.
pub(crate) fn to_raft(entry: &ReplicaEntry) -> Entry {
    into_raft(entry.clone())
}

/// The same without a copy.
pub(crate) fn into_raft(entry: ReplicaEntry) -> Entry {
    let (index, term) = (entry.index, entry.term);
    Entry { index, term, data: entry.into_frame(), ..Entry::default() }
}

/// The same entry again: whatever the library has was checked.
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
        // Only what goes to other replicas is read; of all else the library wants to know where it is.
        let copy = if context.can_async() { Entry::clone } else { place_of };
        let max_bytes = max_size.into().map(|most| most.min(most_bytes(&context)));
        if let Some(found) = self.in_memory((low, high), max_bytes, copy) {
            return Ok(found);
        }
        if !context.can_async() {
            return Err(Error::Store(StorageError::Compacted));
        }
        let mut wanted = self.wanted.borrow_mut();
        match wanted.iter_mut().find(|wanted| wanted.index == low) {
            Some(known) if known.contexts.len() >= FETCH_CONTEXTS => {}
            Some(known) => known.contexts.push(context),
            None => wanted.push(Wanted { index: low, contexts: vec![context] }),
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
        // A log never loses its beginning, so every replica can be fed with entries.
        tracing::error!("internal error: Raft requested a snapshot; please report this bug");
        Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
    }
}
