//! A map of byte strings that stays within a memory budget, and evicts with the CLOCK algorithm.
//!
//! Every hit marks its entry. To make room, a hand goes round the entries, clears the marks that it passes, and evicts the
//! first entry without one. Eviction uses neither time nor randomness.

use std::hash::Hash;

use bytes::Bytes;
use sierradb_io::{Map, map};

/// The memory of an entry apart from its bytes: the key, the slot in the map, and the reference count.
pub(super) const ENTRY_OVERHEAD: u64 = 96;

/// The seed of the map's hasher. It need not be secret, because clients do not choose the cache keys.
const HASH_KEY: u64 = 0x9e37_79b9_7f4a_7c15;

pub(super) struct Entry {
    pub(super) bytes: Bytes,
    /// Whether the entry was hit since the clock hand last passed it.
    is_marked: bool,
    /// How many times the entry was replaced since its last hit.
    unread_changes: u8,
}

/// A size-limited map with CLOCK eviction. The clock hand visits the entries in map order.
pub(super) struct ClockMap<K> {
    pub(super) entries: Map<K, Entry>,
    hand: usize,
    pub(super) capacity: u64,
    bytes: u64,
    evictions: u64,
}

impl<K: Hash + Eq> ClockMap<K> {
    pub(super) fn new(capacity: u64) -> Self {
        Self { entries: map(HASH_KEY), hand: 0, capacity, bytes: 0, evictions: 0 }
    }

    pub(super) fn len(&self) -> u64 {
        self.entries.len() as u64
    }

    /// The memory in use, including the overhead of the entries.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn evictions(&self) -> u64 {
        self.evictions
    }

    /// Returns an entry and marks it as recently used.
    pub(super) fn get(&mut self, key: &K) -> Option<Bytes> {
        let entry = self.entries.get_mut(key)?;
        (entry.is_marked, entry.unread_changes) = (true, 0);
        Some(entry.bytes.clone())
    }

    /// Returns an entry without marking it as recently used.
    pub(super) fn peek(&self, key: &K) -> Option<&Bytes> {
        self.entries.get(key).map(|entry| &entry.bytes)
    }

    /// Like [`Self::peek`], but returns `None` if the entry was replaced at least `max_changes` times since its last
    /// hit.
    pub(super) fn peek_if_read(&self, key: &K, max_changes: u8) -> Option<&Bytes> {
        let entry = self.entries.get(key)?;
        (entry.unread_changes < max_changes).then_some(&entry.bytes)
    }

    /// Whether `bytes` can be stored without an eviction.
    pub(super) fn has_room_for(&self, bytes: &[u8]) -> bool {
        self.bytes + entry_cost(bytes) <= self.capacity
    }

    /// Stores `bytes`, evicting other entries as needed. Does nothing if `bytes` exceed the whole capacity. A
    /// replacement keeps the old entry's recently-used mark.
    pub(super) fn store(&mut self, key: K, bytes: Bytes) {
        let cost = entry_cost(&bytes);
        if cost > self.capacity {
            return;
        }
        let old = self.entries.swap_remove(&key);
        self.bytes -= old.as_ref().map_or(0, |old| entry_cost(&old.bytes));
        self.evict_down_to(self.capacity - cost);
        self.bytes += cost;
        let (is_marked, unread_changes) =
            old.map_or((false, 0), |old| (old.is_marked, old.unread_changes.saturating_add(1)));
        self.entries.insert(key, Entry { bytes, is_marked, unread_changes });
        assert!(self.bytes <= self.capacity, "a cache holds {} of {}", self.bytes, self.capacity);
    }

    /// Changes the capacity, and evicts what no longer fits.
    pub(super) fn set_capacity(&mut self, capacity: u64) {
        self.capacity = capacity;
        self.evict_down_to(capacity);
    }

    pub(super) fn retain(&mut self, keep: impl Fn(&K) -> bool) {
        let bytes = &mut self.bytes;
        self.entries.retain(|key, entry| {
            let is_kept = keep(key);
            *bytes -= if is_kept { 0 } else { entry_cost(&entry.bytes) };
            is_kept
        });
    }

    pub(super) fn remove(&mut self, key: &K) {
        self.bytes -= self.entries.swap_remove(key).map_or(0, |entry| entry_cost(&entry.bytes));
    }

    pub(super) fn clear(&mut self) {
        (self.entries, self.bytes) = (map(HASH_KEY), 0);
    }

    fn evict_down_to(&mut self, max_bytes: u64) {
        while self.bytes > max_bytes {
            if self.hand >= self.entries.len() {
                self.hand = 0;
            }
            let (_, entry) =
                self.entries.get_index_mut(self.hand).expect("a map over budget has entries");
            if !std::mem::take(&mut entry.is_marked) {
                self.bytes -= entry_cost(&entry.bytes);
                // The swap moves the newest entry into this slot. The hand then advances, so that entry is not evicted
                // next.
                self.entries.swap_remove_index(self.hand);
                self.evictions += 1;
            }
            self.hand += 1;
        }
    }
}

fn entry_cost(bytes: &[u8]) -> u64 {
    (bytes.len() as u64).saturating_add(ENTRY_OVERHEAD)
}
