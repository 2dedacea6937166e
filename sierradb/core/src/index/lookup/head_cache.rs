//! A bounded cache of the heads (next versions) of streams whose last event is in a sealed segment.
//!
//! An entry has 16 bytes: the stream's hash, a second 32-bit hash that confirms a match (the check word), and the
//! stream's next version across all sealed segments (0 if it has no events there).
//!
//! Entries never go stale, so a hit needs no index lookup. To ensure this, sealing a segment first replaces the entries
//! of all its streams. From then on, the cache ignores results of lookups that did not search that segment.
//!
//! The upper bits of a hash select a shard, and the lower bits a set of eight entries, of which the oldest is evicted.
//! A lookup therefore costs one CPU cache miss. Sealing inserts streams in hash order, so it updates one shard at a
//! time.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use sierradb_protocol::StreamId;
use sierradb_protocol::id::default_partition_key;
use uuid::Uuid;

use crate::base::hash::NO_CHECK_WORD;
use crate::index::file::filter::hash_range_index;

/// The number of hash bits that select a shard. Shards are small, so that a resize or a seal blocks appends only
/// briefly.
const SHARD_BITS: u32 = 8;

/// The associativity of the cache: the number of entries per set. One set fills two adjacent CPU cache lines.
const WAYS: usize = 8;

/// A shard doubles its size when its sets average this many entries. At that load, about 1 % of the entries have been
/// evicted from full sets.
const GROW_AT: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StreamHead {
    pub(crate) next_version: u64,
    /// The partition key that all events of the stream share.
    pub(crate) partition_key: Uuid,
}

/// The partition key that all events of a stream share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamKey {
    /// The default key, which is computed from the stream id only when needed.
    Default,
    /// An explicit key, which may equal the default key.
    Chosen(Uuid),
}

impl StreamKey {
    /// Returns the key, deriving a default key from `stream_id`.
    pub(crate) fn resolve(self, stream_id: &StreamId) -> Uuid {
        match self {
            Self::Default => default_partition_key(stream_id.as_bytes()),
            Self::Chosen(key) => key,
        }
    }
}

/// A cache of the next version of streams whose last event is in a sealed segment.
#[derive(Debug)]
pub(crate) struct HeadCache {
    shards: Vec<Mutex<Shard>>,
    /// The newest segment whose heads have been added or are being added.
    through_segment: AtomicU64,
}

#[derive(Debug, Default)]
struct Shard {
    sets: Vec<CacheSet>,
    entries: usize,
    max_sets: usize,
}

/// A set of entries, newest first, with the free slots at the end.
#[derive(Debug, Clone, Copy, Default)]
#[repr(align(128))]
struct CacheSet([Entry; WAYS]);

/// A cached head. The slot is free if `check` is `NO_CHECK_WORD`.
#[derive(Debug, Clone, Copy, Default)]
struct Entry {
    hash: u64,
    check: u32,
    next_version: u32,
}

const _: () = assert!(size_of::<CacheSet>() == WAYS * 16 && NO_CHECK_WORD == 0);

impl HeadCache {
    /// Creates a cache with no memory budget, for the sealed segments up to `through_segment`.
    pub(crate) fn new(through_segment: u64) -> Self {
        let shards = (0..1 << SHARD_BITS).map(|_| Mutex::default()).collect();
        Self { shards, through_segment: through_segment.into() }
    }

    /// Sets the memory limit. Memory is allocated only as entries need it.
    pub(crate) fn set_max_bytes(&self, max_bytes: u64) {
        let sets = usize::try_from(max_bytes).unwrap_or(usize::MAX) / size_of::<CacheSet>();
        for (nth, mut shard) in self.shards.iter().map(lock).enumerate() {
            let max_sets = (sets + nth) >> SHARD_BITS; // the last shards share the remainder
            if shard.sets.len() > max_sets {
                *shard = Shard::default();
            }
            shard.max_sets = max_sets;
        }
    }

    /// Returns the cached next version of the stream identified by `hash` and the second, confirming hash `check`.
    pub(crate) fn get(&self, hash: u64, check: u32) -> Option<u64> {
        self.shard(hash).get(hash, check)
    }

    /// Caches a head that was found in the segments up to `through_segment`, unless a newer segment has been sealed
    /// since.
    pub(crate) fn insert(&self, through_segment: u64, hash: u64, check: u32, next_version: u64) {
        let mut shard = self.shard(hash);
        // Compare `through_segment` while holding the shard lock. A concurrent seal has then either already raised it,
        // or will later overwrite this stream's entry if the stream changed.
        let is_current = through_segment == self.through_segment.load(Ordering::Acquire);
        if is_current && shard.get(hash, check).is_none() {
            shard.put(hash, check, next_version);
        }
    }

    /// Starts sealing segment `number`. The caller must then [refresh](Self::refresh) each of its streams.
    pub(crate) fn begin_segment(&self, number: u64) {
        self.through_segment.store(number, Ordering::Release);
    }

    /// Stores a stream's new head, and removes all other entries with the same hash.
    pub(crate) fn refresh(&self, hash: u64, check: u32, next_version: u64) {
        let mut shard = self.shard(hash);
        shard.remove(hash);
        shard.put(hash, check, next_version);
    }

    pub(crate) fn len(&self) -> usize {
        self.shards.iter().map(|shard| lock(shard).entries).sum()
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.shards.iter().map(|shard| size_of_val(lock(shard).sets.as_slice())).sum()
    }

    fn shard(&self, hash: u64) -> MutexGuard<'_, Shard> {
        let at = usize::try_from(hash >> (u64::BITS - SHARD_BITS)).unwrap_or(0);
        lock(self.shards.get(at).expect("the shard index is in range"))
    }
}

impl Shard {
    fn get(&self, hash: u64, check: u32) -> Option<u64> {
        let CacheSet(entries) = self.sets.get(self.set_index(hash))?;
        let found = entries.iter().find(|entry| entry.hash == hash && entry.check == check);
        found.map(|entry| entry.next_version.into())
    }

    /// Inserts a stream's next version, unless it exceeds 32 bits. A stream with that many events almost certainly
    /// appears in the newest segments, where lookups find it quickly without the cache.
    fn put(&mut self, hash: u64, check: u32, next_version: u64) {
        assert!(self.sets.len() <= self.max_sets, "the head cache exceeds its budget");
        let Ok(next_version) = u32::try_from(next_version) else { return };
        if self.entries >= self.sets.len() * GROW_AT && self.sets.len() < self.max_sets {
            self.resize((self.sets.len() * 2).clamp(1, self.max_sets));
        }
        self.push(Entry { hash, check, next_version });
    }

    fn set_index(&self, hash: u64) -> usize {
        usize::try_from(hash_range_index(hash << 32, self.sets.len() as u64)).unwrap_or(0)
    }

    fn push(&mut self, entry: Entry) {
        let at = self.set_index(entry.hash);
        let Some(CacheSet(entries)) = self.sets.get_mut(at).filter(|_| !entry.is_free()) else {
            return;
        };
        self.entries += usize::from(entries[WAYS - 1].is_free());
        entries.copy_within(..WAYS - 1, 1);
        entries[0] = entry;
    }

    fn remove(&mut self, hash: u64) {
        let at = self.set_index(hash);
        let Some(CacheSet(entries)) = self.sets.get_mut(at) else { return };
        while let Some(at) = entries.iter().position(|it| it.hash == hash && !it.is_free()) {
            entries.copy_within(at + 1.., at);
            entries[WAYS - 1] = Entry::default();
            self.entries -= 1;
        }
    }

    fn resize(&mut self, sets: usize) {
        let old = std::mem::replace(&mut self.sets, vec![CacheSet::default(); sets]);
        self.entries = 0;
        old.iter().flat_map(|set| set.0.iter().rev()).for_each(|entry| self.push(*entry));
    }
}

impl Entry {
    fn is_free(&self) -> bool {
        self.check == NO_CHECK_WORD
    }
}

fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use sierradb_io::Prng;

    use super::*;

    fn cache(max_bytes: u64) -> HeadCache {
        let cache = HeadCache::new(1);
        cache.set_max_bytes(max_bytes);
        cache
    }

    #[test]
    fn head_cache_returns_the_latest_stream_version_and_stays_within_its_memory_limit() {
        let (cache, mut told, mut prng) = (cache(100_000), BTreeMap::new(), Prng::new(5));
        let mut hits = 0;
        for step in 1..60_000 {
            // Simulate hash collisions: each hash is shared by two streams, which differ only in `check`.
            let hash = Prng::new(prng.below(10_000)).next_u64();
            let check = 1 + u32::from(prng.chance(1, 2));
            let next_version = told.entry((hash, check)).or_insert(0);
            if prng.chance(1, 2) {
                *next_version = step;
                cache.refresh(hash, check, step);
            } else if let Some(found) = cache.get(hash, check) {
                assert_eq!(found, *next_version);
                hits += 1;
            } else {
                cache.insert(1, hash, check, *next_version);
            }
        }
        assert!(hits > 5_000, "{hits}");
        assert!((90_000..=100_000).contains(&cache.memory_bytes()), "{}", cache.memory_bytes());
        cache.set_max_bytes(0);
        assert_eq!((cache.len(), cache.memory_bytes()), (0, 0));
    }

    #[test]
    fn head_cache_evicts_few_entries_when_streams_are_inserted_in_hash_order() {
        let (cache, mut prng) = (cache(1 << 30), Prng::new(5));
        let mut hashes: Vec<u64> = (0..50_000).map(|_| prng.next_u64()).collect();
        hashes.sort_unstable();
        hashes.iter().for_each(|hash| cache.refresh(*hash, 1, 1));
        assert!(cache.len() > 48_000, "{}", cache.len());
        assert!(cache.memory_bytes() < 50_000 * 64, "{}", cache.memory_bytes());
    }

    #[test]
    fn head_looked_up_before_the_latest_segment_was_sealed_is_not_cached() {
        let cache = cache(1 << 20);
        cache.begin_segment(2);
        cache.insert(1, 7, 1, 5);
        assert_eq!(cache.get(7, 1), None);
        cache.insert(2, 7, 1, 6);
        assert_eq!(cache.get(7, 1), Some(6));
    }

    #[test]
    fn refreshing_with_an_uncacheable_stream_head_removes_the_stale_cache_entry() {
        for (check, next_version) in [(NO_CHECK_WORD, 6), (1, 1 << 32)] {
            let cache = cache(1 << 20);
            cache.insert(1, 7, 1, 5);
            cache.refresh(7, check, next_version);
            assert_eq!((cache.get(7, 1), cache.len()), (None, 0));
        }
    }
}
