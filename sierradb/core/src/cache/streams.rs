//! The stream cache of a bucket. It keeps the events of a stream together, so that a load costs one lookup instead of one
//! read for each event.
//!
//! A stream's versions are divided into ranges of 64. An [`Entry`] holds consecutive events of one such range, up to 64 KiB.
//! Reads [add](FillBuffer) the events that they have fetched from the log, and commits extend entries that end just before them.
//!
//! On a single node, a first append with an expected version also creates an entry. A commit of up to 16 KiB extends an
//! entry, but only eight times between reads, so streams that are only written do not fill the cache.
//!
//! Invariants:
//! - An entry holds only verified, committed events. Readers hide those that were erased or trimmed since.
//! - The cache never says how long a stream is. A reader takes that from the index.
//! - A hit compares the partition and the whole stream id, so a hash collision is a miss.
//! - A shard is locked only for a lookup or an insertion. Entries are immutable, and are built and read without the lock.

mod entry;
mod fill;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use sierradb_io::{Io, MutantFlag, mutant_flag, site};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) use self::entry::Entry;
use self::entry::{StreamIdentity, decode_versions};
pub(crate) use self::fill::FillBuffer;
use super::clock_map::ClockMap;
use crate::base::knobs::UNREAD_EXTENSIONS_MAX;
use crate::base::limits::{STREAM_CACHE_SHARDS, STREAM_ENTRY_VERSIONS};
use crate::base::stats::StreamCacheStats;

#[derive(Debug, Clone, Copy)]
pub(crate) struct StreamName<'a> {
    pub(crate) partition: u16,
    pub(crate) stream_id: &'a [u8],
    /// The [hash](crate::base::hash::stream_hash) of the partition and the stream id.
    pub(crate) hash: u64,
}

/// The key of a cache entry: the stream hash, and the stream version divided by `entry_versions`.
type Key = (u64, u64);

pub(super) struct Shard {
    pub(super) entries: ClockMap<Key>,
    hits: u64,
}

/// Caches the events of recently read streams. It holds nothing until it is given a [budget](Self::set_max_bytes).
pub(crate) struct StreamCache {
    pub(super) shards: [Mutex<Shard>; STREAM_CACHE_SHARDS],
    /// The number of consecutive stream versions that one entry covers.
    entry_versions: u64,
    is_enabled: AtomicBool,
    /// Whether anything was ever stored. Until then, commits need not look for entries.
    is_used: AtomicBool,
    misses: AtomicU64,
    /// Deliberate bug: streams with the same id share cache entries across partitions.
    ignores_partition: MutantFlag,
}

impl Default for StreamCache {
    fn default() -> Self {
        Self {
            shards: std::array::from_fn(|_| {
                Mutex::new(Shard { entries: ClockMap::new(0), hits: 0 })
            }),
            entry_versions: STREAM_ENTRY_VERSIONS,
            is_enabled: AtomicBool::new(false),
            is_used: AtomicBool::new(false),
            misses: AtomicU64::new(0),
            ignores_partition: MutantFlag::default(),
        }
    }
}

impl StreamCache {
    pub(crate) fn new(io: &Io) -> Self {
        let ignores_partition = mutant_flag!(io, cache_ignores_partition);
        let entry_versions = io.knob(site!("streams.entry_versions"), STREAM_ENTRY_VERSIONS, 2);
        Self { entry_versions, ignores_partition, ..Self::default() }
    }

    /// Sets the memory budget, and evicts what no longer fits.
    pub(crate) fn set_max_bytes(&self, max_bytes: u64) {
        let share = max_bytes / STREAM_CACHE_SHARDS as u64;
        self.is_enabled.store(share > 0, Ordering::Relaxed);
        self.shards.iter().for_each(|shard| lock(shard).entries.set_capacity(share));
    }

    /// Whether the cache has a nonzero memory budget.
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Whether the cache has ever stored an entry.
    pub(crate) fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Returns the entry that has `version` of a stream.
    pub(crate) fn get(&self, name: StreamName<'_>, version: u64) -> Option<Entry> {
        let key = self.key(name, version);
        let mut shard = self.shard(key);
        let entry = Entry(shard.entries.get(&key)?);
        let StreamIdentity { partition, stream_id, .. } = entry.identity();
        let is_hit = entry.versions().contains(&version)
            && stream_id == name.stream_id
            && (partition == name.partition || self.ignores_partition.is_on());
        shard.hits += u64::from(is_hit);
        is_hit.then_some(entry)
    }

    pub(crate) fn count_miss(&self) {
        self.misses.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns true if a newly committed event at `version` should be cached, because a recently read cache entry for
    /// this stream hash ends at the previous version. A hash collision can give a false positive.
    pub(crate) fn should_extend(&self, hash: u64, version: u64) -> bool {
        let Some(previous) = version.checked_sub(1) else { return false };
        let key = (hash, self.entry_number(previous));
        let shard = self.shard(key);
        let entry = shard.entries.peek_if_read(&key, UNREAD_EXTENSIONS_MAX.get());
        let end = entry.map(|bytes| decode_versions(bytes).end);
        end.is_some_and(|end| end == version)
    }

    /// Removes entries, so that erased content does not stay in memory.
    pub(crate) fn remove(&self, keys: Vec<Key>) {
        for key in keys {
            self.shard(key).entries.remove(&key);
        }
    }

    pub(crate) fn add_stats(&self, stats: &mut StreamCacheStats) {
        stats.misses += self.misses.load(Ordering::Relaxed);
        for shard in self.shards.iter().map(lock) {
            stats.hits += shard.hits;
            stats.evictions += shard.entries.evictions();
            stats.entries += shard.entries.len();
            stats.bytes += shard.entries.bytes();
        }
    }

    /// Caches the encoded `events`, whose stream versions are `versions`. If the existing cache entry overlaps or
    /// adjoins that range, the events are merged into it. Otherwise they replace it. Does nothing if the resulting
    /// entry would be too large.
    fn add(
        &self,
        name: StreamName<'_>,
        owner: StreamIdentity<'_>,
        mut versions: Range<u64>,
        events: &[&[u8]],
    ) {
        let key = self.key(name, versions.start);
        let old = self.shard(key).entries.peek(&key).cloned().map(Entry);
        let old = old.filter(|old| old.identity() == owner);
        let held = old.as_ref().map_or(0..0, Entry::versions);
        let (mut before, mut after): (&[u8], &[u8]) = (&[], &[]);
        if let Some(old) = &old
            && held.start <= versions.end
            && versions.start <= held.end
        {
            (before, after) = (old.encoded_before(versions.start), old.encoded_from(versions.end));
            versions = versions.start.min(held.start)..versions.end.max(held.end);
        }
        let parts = [before].into_iter().chain(events.iter().copied()).chain([after]);
        if versions != held
            && let Some(entry) = Entry::new(owner, versions, parts)
        {
            self.is_used.store(true, Ordering::Relaxed);
            self.shard(key).entries.store(key, entry.0);
        }
    }

    fn entry_number(&self, version: u64) -> u64 {
        version / self.entry_versions
    }

    pub(crate) fn key(&self, name: StreamName<'_>, version: u64) -> Key {
        let hash = if self.ignores_partition.is_on() { xxh3_64(name.stream_id) } else { name.hash };
        (hash, self.entry_number(version))
    }

    /// Locks the shard of a key. A long stream's entries are spread over all shards, so that it can use the whole
    /// budget.
    fn shard(&self, (hash, number): Key) -> MutexGuard<'_, Shard> {
        let at = usize::try_from(hash.wrapping_add(number) % STREAM_CACHE_SHARDS as u64);
        lock(self.shards.get(at.unwrap_or(0)).expect("the shard index is in range"))
    }
}

impl std::fmt::Debug for StreamCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StreamCache").finish_non_exhaustive()
    }
}

/// Locks `shard`, ignoring poisoning: a panic cannot leave a shard with wrong bytes.
fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}
