//! A cache of file blocks with a memory limit.
//!
//! A block is a slice of a file that starts at a multiple of [`BlockCache::block_len`]. Its key is the block number and
//! a file id that the cache assigns. Entries are `Bytes`, so a reader keeps a block alive after its eviction, and
//! nothing is copied after the read. The loader does any verification before storing, so a hit costs only a lookup.
//!
//! Index pages and individually read frames are cached as blocks of their own. Those that came from the kernel's page
//! cache are only [offered](BlockCache::offer). A full cache accepts few offers, so data that is read once evicts
//! little.
//!
//! The cache is sharded. Each shard has one lock, which is never held across I/O or an await, and evicts by
//! [CLOCK](super::clock_map).
//!
//! *Single flight.* The first reader to miss a block loads it, and concurrent readers wait for the same bytes. If the
//! loader fails or is dropped, one of the waiters takes over.
//!
//! Invariants: a shard never holds more than its share of `capacity_bytes`. Bytes that were being loaded while their
//! file was invalidated are returned only to their loader, and are never stored.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use sierradb_io::{Map, map};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};

use super::clock_map::{ClockMap, ENTRY_OVERHEAD};
use super::parsed_frames::ParsedFrameCache;
use crate::base::knobs::{LONG_READS, MAX_CACHE_SHARDS};
use crate::base::limits::{DEFAULT_BLOCK_BYTES, DEFAULT_CACHE_BYTES};

/// The minimum capacity of a shard in full blocks, unless the whole cache is smaller.
const MIN_BLOCKS_PER_SHARD: u64 = 4;
/// When a shard is full, it caches only one in this many of the blocks passed to `BlockCache::offer`.
const OFFERS_PER_ADMISSION: u64 = 16;
/// Long reads in progress may take half of the cache's capacity, but at least this much. Further ones wait.
const LONG_READS_MIN_BYTES: u64 = 16 << 20;

/// Block sizes are multiples of this, the page size of an `.idx` file.
const BLOCK_ALIGN: usize = 4096;
/// Odd constants that spread file ids and block numbers over shards.
const SPREAD_FILE: u64 = 0x9e37_79b9_7f4a_7c15;
const SPREAD_BLOCK: u64 = 0xbf58_476d_1ce4_e5b9;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CacheOptions {
    /// The memory limit, including per-entry overhead. Less than one block disables caching.
    pub(crate) capacity_bytes: u64,
    /// Length of a block; rounded up to a multiple of 4096.
    pub(crate) block_bytes: usize,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self { capacity_bytes: DEFAULT_CACHE_BYTES, block_bytes: DEFAULT_BLOCK_BYTES }
    }
}

/// Identifies a file in the cache. Ids are never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FileId(u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BlockKey {
    pub(crate) file: FileId,
    pub(crate) block: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CacheStats {
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    /// The number of lookups that waited for another reader's load.
    pub(crate) joins: u64,
    pub(crate) evictions: u64,
    pub(crate) entries: u64,
    /// The memory in use, in bytes, including per-entry overhead.
    pub(crate) bytes: u64,
}

/// The sharded block cache. Share it in an `Arc`.
pub(crate) struct BlockCache {
    pub(super) shards: Box<[Mutex<Shard>]>,
    block_len: usize,
    /// Whether the capacity is enough for a full block.
    pub(super) keeps_blocks: bool,
    shard_bytes: u64,
    next_file: AtomicU64,
    /// Incremented whenever a file is invalidated, so that `offer` can reject data that was read earlier.
    epoch: AtomicU64,
    /// A separate cache of parsed frames, for frames that are too long for the block cache or slow to scan.
    pub(super) parsed: ParsedFrameCache,
    /// Limits concurrent long reads that bypass the cache. A read allocates its buffer only once it has a permit.
    pub(super) long_reads: Semaphore,
    /// The bytes that one permit of `long_reads` stands for.
    long_read_permit_bytes: u64,
}

impl BlockCache {
    pub(crate) fn new(options: CacheOptions) -> Self {
        let block_len = options.block_bytes.max(1).next_multiple_of(BLOCK_ALIGN);
        let block_cost =
            u64::try_from(block_len).unwrap_or(u64::MAX).saturating_add(ENTRY_OVERHEAD);
        let fitting = options.capacity_bytes / block_cost.saturating_mul(MIN_BLOCKS_PER_SHARD);
        let count = fitting.clamp(1, MAX_CACHE_SHARDS.get());
        let share = options.capacity_bytes / count;
        let shards = (0..count).map(|_| Mutex::new(Shard::new(share))).collect();
        let (next_file, long_reads) = (AtomicU64::new(0), Semaphore::new(LONG_READS.get()));
        let (epoch, parsed) =
            (AtomicU64::new(0), ParsedFrameCache::for_block_cache(options.capacity_bytes));
        let long_read_permit_bytes =
            (options.capacity_bytes / 2).max(LONG_READS_MIN_BYTES) / LONG_READS.get() as u64;
        let keeps_blocks = share >= block_cost;
        Self {
            shards,
            block_len,
            keeps_blocks,
            shard_bytes: share,
            next_file,
            epoch,
            parsed,
            long_reads,
            long_read_permit_bytes,
        }
    }

    /// Waits until there is memory for a long read. One that exceeds the whole budget runs alone.
    pub(super) async fn reserve_long_read(&self, len: usize) -> Option<SemaphorePermit<'_>> {
        let permits =
            (len as u64).div_ceil(self.long_read_permit_bytes).min(LONG_READS.get() as u64);
        self.long_reads.acquire_many(u32::try_from(permits).ok()?).await.ok()
    }

    /// Length of every block but the last of a file.
    pub(crate) fn block_len(&self) -> usize {
        self.block_len
    }

    /// Whether an entry of `len` bytes fits into the cache.
    pub(crate) fn can_hold(&self, len: u64) -> bool {
        len.saturating_add(ENTRY_OVERHEAD) <= self.shard_bytes
    }

    pub(crate) fn next_file_id(&self) -> FileId {
        FileId(self.next_file.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn get(&self, key: BlockKey) -> Option<Bytes> {
        self.shard(key).get(key)
    }

    /// Looks up a block. On a miss, the caller either becomes its loader or waits for the load in progress.
    pub(crate) fn get_or_claim(&self, key: BlockKey) -> BlockLookup<'_> {
        let mut shard = self.shard(key);
        if let Some(bytes) = shard.get(key) {
            return BlockLookup::Hit(bytes);
        }
        if let Some(load) = shard.loading.get_mut(&key) {
            let (sender, receiver) = oneshot::channel();
            load.waiters.push(sender);
            shard.joins += 1;
            return BlockLookup::Wait(receiver);
        }
        let ticket = shard.next_ticket;
        shard.next_ticket += 1;
        shard.misses += 1;
        shard.loading.insert(key, PendingLoad { ticket, waiters: Vec::new() });
        BlockLookup::Load(LoadGuard { cache: self, key, ticket })
    }

    /// Returns a block, calling `load` at most once if it is neither cached nor being loaded.
    ///
    /// # Errors
    /// Returns the error of `load`. Nothing is stored then, and waiting readers try their own loads.
    pub(crate) async fn get_or_load<E, F>(
        &self,
        key: BlockKey,
        load: impl FnOnce() -> F,
    ) -> Result<Bytes, E>
    where
        F: Future<Output = Result<Bytes, E>>,
    {
        loop {
            match self.get_or_claim(key) {
                BlockLookup::Hit(bytes) => return Ok(bytes),
                BlockLookup::Wait(arrival) => {
                    if let Ok(bytes) = arrival.await {
                        return Ok(bytes);
                    }
                }
                BlockLookup::Load(flight) => {
                    let bytes = load().await?;
                    flight.complete(bytes.clone());
                    return Ok(bytes);
                }
            }
        }
    }

    /// Returns the invalidation counter. Call this before reading the data for an [offer](Self::offer).
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Records a cache miss, and caches a copy of `bytes` if there is room. A full cache accepts only a pseudo-random
    /// fraction of such offers. Nothing is cached if any file was invalidated since `epoch`.
    pub(crate) fn offer(&self, key: BlockKey, bytes: &[u8], epoch: u64) {
        let mut shard = self.shard(key);
        shard.misses += 1;
        let has_room = shard.blocks.has_room_for(bytes);
        // A full shard accepts about one offered block in 16, chosen pseudo-randomly. Accepting exactly every 16th
        // would always pick the same block if a workload cycles through 16 blocks.
        let is_drawn = shard.misses.wrapping_mul(SPREAD_FILE) < u64::MAX / OFFERS_PER_ADMISSION;
        if (has_room || is_drawn) && epoch == self.epoch() {
            shard.blocks.store(key, Bytes::copy_from_slice(bytes));
        }
    }

    /// Removes all blocks. Call this before closing all files, because each close would scan the remaining blocks.
    pub(crate) fn clear(&self) {
        for shard in &self.shards {
            lock(shard).blocks.clear();
        }
    }

    /// Removes all blocks and parsed frames of `file`, and discards its loads in progress.
    pub(crate) fn invalidate(&self, file: FileId) {
        self.epoch.fetch_add(1, Ordering::AcqRel);
        for shard in &self.shards {
            lock(shard).invalidate(file);
        }
        self.parsed.remove_file(file);
    }

    pub(crate) fn stats(&self) -> CacheStats {
        let mut sum = CacheStats::default();
        for shard in &self.shards {
            let shard = lock(shard);
            sum.hits += shard.hits;
            sum.misses += shard.misses;
            sum.joins += shard.joins;
            sum.evictions += shard.blocks.evictions();
            sum.entries += shard.blocks.len();
            sum.bytes += shard.blocks.bytes();
        }
        sum
    }

    fn shard(&self, key: BlockKey) -> MutexGuard<'_, Shard> {
        // Pick the shard from the high bits of the product. Its low bits are poorly mixed, because keys can be frame
        // offsets, which are multiples of 8.
        let mixed = (key.file.0.wrapping_mul(SPREAD_FILE) ^ key.block).wrapping_mul(SPREAD_BLOCK);
        let at = usize::try_from(((mixed >> 32) * self.shards.len() as u64) >> 32).unwrap_or(0);
        lock(self.shards.get(at).expect("the shard index is in range"))
    }
}

impl std::fmt::Debug for BlockCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BlockCache").field("stats", &self.stats()).finish_non_exhaustive()
    }
}

/// Locks `shard`, ignoring poisoning: a panic cannot leave a shard in a state that returns wrong bytes.
fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) enum BlockLookup<'a> {
    Hit(Bytes),
    /// Another reader is loading the block. The receiver gets its bytes, or an error if that load is abandoned.
    Wait(oneshot::Receiver<Bytes>),
    /// The caller must load the block and pass it to [`LoadGuard::complete`].
    Load(LoadGuard<'a>),
}

/// A guard held by the reader that loads a block. Dropping it lets a waiting reader take over.
pub(crate) struct LoadGuard<'a> {
    cache: &'a BlockCache,
    key: BlockKey,
    ticket: u64,
}

impl LoadGuard<'_> {
    /// Stores the block and hands it to everyone waiting.
    pub(crate) fn complete(self, bytes: Bytes) {
        let waiters = {
            let mut shard = self.cache.shard(self.key);
            let Some(load) = shard.take_load(self.key, self.ticket) else {
                return; // invalidated meanwhile: these bytes may be old
            };
            shard.blocks.store(self.key, bytes.clone());
            load.waiters
        };
        for waiter in waiters {
            // The send fails harmlessly if the waiter has gone.
            drop(waiter.send(bytes.clone()));
        }
    }
}

impl Drop for LoadGuard<'_> {
    fn drop(&mut self) {
        let load = self.cache.shard(self.key).take_load(self.key, self.ticket);
        drop(load); // outside the lock: waking a waiter may run its code
    }
}

struct PendingLoad {
    ticket: u64,
    waiters: Vec<oneshot::Sender<Bytes>>,
}

/// A part of the cache under one lock.
pub(super) struct Shard {
    pub(super) blocks: ClockMap<BlockKey>,
    loading: Map<BlockKey, PendingLoad>,
    next_ticket: u64,
    hits: u64,
    misses: u64,
    joins: u64,
}

impl Shard {
    fn new(capacity: u64) -> Self {
        let (blocks, loading) = (ClockMap::new(capacity), map(SPREAD_BLOCK));
        Self { blocks, loading, next_ticket: 0, hits: 0, misses: 0, joins: 0 }
    }

    fn get(&mut self, key: BlockKey) -> Option<Bytes> {
        let bytes = self.blocks.get(&key)?;
        self.hits += 1;
        Some(bytes)
    }

    fn take_load(&mut self, key: BlockKey, ticket: u64) -> Option<PendingLoad> {
        let mine = self.loading.get(&key).is_some_and(|load| load.ticket == ticket);
        mine.then(|| self.loading.swap_remove(&key)).flatten()
    }

    fn invalidate(&mut self, file: FileId) {
        self.blocks.retain(|key| key.file != file);
        self.loading.retain(|key, _| key.file != file);
    }
}

#[cfg(test)]
mod tests;
