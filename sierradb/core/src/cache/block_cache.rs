//! Blocks of files in memory, bounded in bytes.
//!
//! A block is a slice of a file at a multiple of [`BlockCache::block_len`]; its key is the file's id, given out by
//! the cache itself, and its number. Entries are `Bytes`: whoever got one keeps it alive after its eviction, and no
//! byte is copied after the read. What is stored has been verified by whoever loaded it, so a hit costs a look-up.
//!
//! Pages of index files are blocks of their own, and so are frames that were read without their neighbours. Those that
//! the page cache had are [offered](BlockCache::offer): a full cache takes few, so what is read once pushes out little.
//!
//! The cache is cut into shards, each with one lock that is held for a look-up and never over I/O or an await. A
//! shard evicts by [CLOCK](super::clock).
//!
//! *Single flight.* The first to miss a block loads it; others who want it meanwhile wait for the same bytes. A
//! loader that fails or is dropped wakes them, and one of them takes over.
//!
//! Invariants: a shard never holds more than its share of `capacity_bytes`; bytes that were being loaded while their
//! file was invalidated are handed to nobody but their loader and never stored.

use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use sierradb_io::{Map, map};
use tokio::sync::{Semaphore, oneshot};

use super::clock::{Clock, ENTRY_OVERHEAD};
use super::opened::OpenedFrames;
use crate::base::limits::{DEFAULT_BLOCK_BYTES, DEFAULT_CACHE_BYTES, LONG_READS, MAX_CACHE_SHARDS};

/// Fewest blocks of full length that a shard holds, unless the whole cache cannot.
const MIN_BLOCKS_PER_SHARD: u64 = 4;
/// A full shard takes one in so many offers.
const OFFERS_PER_ADMISSION: u64 = 16;
/// Blocks are whole pages of an `.idx` file.
const BLOCK_ALIGN: usize = 4096;
/// Odd constants that spread file ids and block numbers over shards.
const SPREAD_FILE: u64 = 0x9e37_79b9_7f4a_7c15;
const SPREAD_BLOCK: u64 = 0xbf58_476d_1ce4_e5b9;

/// Settings of a [`BlockCache`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CacheOptions {
    /// Most bytes held, overhead of entries included. Less than one block caches nothing.
    pub(crate) capacity_bytes: u64,
    /// Length of a block; rounded up to a multiple of 4096.
    pub(crate) block_bytes: usize,
}

impl Default for CacheOptions {
    fn default() -> Self {
        Self { capacity_bytes: DEFAULT_CACHE_BYTES, block_bytes: DEFAULT_BLOCK_BYTES }
    }
}

/// Names a file towards the cache; never used twice in a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct FileId(u64);

/// Names a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct BlockKey {
    /// Its file.
    pub(crate) file: FileId,
    /// Its number in the file, from 0.
    pub(crate) block: u64,
}

/// What the cache did and holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct CacheStats {
    /// Look-ups answered at once.
    pub(crate) hits: u64,
    /// Look-ups that began a load.
    pub(crate) misses: u64,
    /// Look-ups that joined a load begun by another.
    pub(crate) joins: u64,
    /// Blocks that had to go for others.
    pub(crate) evictions: u64,
    /// Blocks held.
    pub(crate) entries: u64,
    /// Bytes held, overhead included.
    pub(crate) bytes: u64,
}

/// The cache; share it in an `Arc`.
pub(crate) struct BlockCache {
    shards: Box<[Mutex<Shard>]>,
    block_len: usize,
    next_file: AtomicU64,
    /// Counts invalidations.
    epoch: AtomicU64,
    /// Frames that are longer than blocks, or take long to look through.
    pub(super) opened: OpenedFrames,
    /// Places for reads that pass the cache by: a large frame takes its memory only when its turn at the disk has come.
    pub(super) long_reads: Semaphore,
}

impl BlockCache {
    /// An empty cache.
    pub(crate) fn new(options: CacheOptions) -> Self {
        let block_len = options.block_bytes.max(1).next_multiple_of(BLOCK_ALIGN);
        let block_cost =
            u64::try_from(block_len).unwrap_or(u64::MAX).saturating_add(ENTRY_OVERHEAD);
        let fitting = options.capacity_bytes / block_cost.saturating_mul(MIN_BLOCKS_PER_SHARD);
        let count = fitting.clamp(1, MAX_CACHE_SHARDS);
        let share = options.capacity_bytes / count;
        let shards = (0..count).map(|_| Mutex::new(Shard::new(share))).collect();
        let (next_file, long_reads) = (AtomicU64::new(0), Semaphore::new(LONG_READS));
        let (epoch, opened) =
            (AtomicU64::new(0), OpenedFrames::beside_cache(options.capacity_bytes));
        Self { shards, block_len, next_file, epoch, opened, long_reads }
    }

    /// Length of every block but the last of a file.
    pub(crate) fn block_len(&self) -> usize {
        self.block_len
    }

    /// An id for one more file.
    pub(crate) fn next_file_id(&self) -> FileId {
        FileId(self.next_file.fetch_add(1, Ordering::Relaxed))
    }

    /// The block if it is here.
    pub(crate) fn get(&self, key: BlockKey) -> Option<Bytes> {
        self.shard(key).hit(key)
    }

    /// The block, or the duty to load it, or a place to wait for another's load.
    pub(crate) fn enter(&self, key: BlockKey) -> Entered<'_> {
        let mut shard = self.shard(key);
        if let Some(bytes) = shard.hit(key) {
            return Entered::Hit(bytes);
        }
        if let Some(load) = shard.loading.get_mut(&key) {
            let (sender, receiver) = oneshot::channel();
            load.waiters.push(sender);
            shard.joins += 1;
            return Entered::Wait(receiver);
        }
        let ticket = shard.next_ticket;
        shard.next_ticket += 1;
        shard.misses += 1;
        shard.loading.insert(key, Load { ticket, waiters: Vec::new() });
        Entered::Load(Flight { cache: self, key, ticket })
    }

    /// The block, loaded by `load` unless it is here or on its way. `load` runs at most once.
    ///
    /// # Errors
    /// What `load` returned; nothing is stored then, and others who waited try for themselves.
    pub(crate) async fn get_or_load<E, F>(
        &self,
        key: BlockKey,
        load: impl FnOnce() -> F,
    ) -> Result<Bytes, E>
    where
        F: Future<Output = Result<Bytes, E>>,
    {
        loop {
            match self.enter(key) {
                Entered::Hit(bytes) => return Ok(bytes),
                Entered::Wait(arrival) => {
                    if let Ok(bytes) = arrival.await {
                        return Ok(bytes);
                    }
                }
                Entered::Load(flight) => {
                    let bytes = load().await?;
                    flight.land(bytes.clone());
                    return Ok(bytes);
                }
            }
        }
    }

    /// To be taken before something is read for an [offer](Self::offer).
    pub(crate) fn epoch(&self) -> u64 {
        self.epoch.load(Ordering::Acquire)
    }

    /// Counts a miss, and may keep a copy of `bytes`; not if a file was invalidated since `epoch`.
    pub(crate) fn offer(&self, key: BlockKey, bytes: &[u8], epoch: u64) {
        let mut shard = self.shard(key);
        shard.misses += 1;
        let has_room = shard.blocks.has_room_for(bytes);
        // Not every sixteenth: a reader who goes round in as many steps would have the same one taken each time.
        let is_drawn = shard.misses.wrapping_mul(SPREAD_FILE) < u64::MAX / OFFERS_PER_ADMISSION;
        if (has_room || is_drawn) && epoch == self.epoch() {
            shard.blocks.store(key, Bytes::copy_from_slice(bytes));
        }
    }

    /// Forgets all blocks. Before all files are closed, since each of them would look through all that are left.
    pub(crate) fn clear(&self) {
        for shard in &self.shards {
            lock(shard).blocks.clear();
        }
    }

    /// Forgets every block and every open frame of `file`, also those being loaded now.
    pub(crate) fn invalidate(&self, file: FileId) {
        self.epoch.fetch_add(1, Ordering::AcqRel);
        for shard in &self.shards {
            lock(shard).invalidate(file);
        }
        self.opened.forget(file);
    }

    /// Sums over all shards.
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

    /// The locked shard of a block.
    fn shard(&self, key: BlockKey) -> MutexGuard<'_, Shard> {
        // Only the high bits of a product depend on all bits of its factors, and the offsets of frames are multiples of 8.
        let mixed = (key.file.0.wrapping_mul(SPREAD_FILE) ^ key.block).wrapping_mul(SPREAD_BLOCK);
        let at = usize::try_from(((mixed >> 32) * self.shards.len() as u64) >> 32).unwrap_or(0);
        lock(self.shards.get(at).expect("at is below the number of shards, which is not 0"))
    }
}

impl std::fmt::Debug for BlockCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("BlockCache").field("stats", &self.stats()).finish_non_exhaustive()
    }
}

/// A panic elsewhere cannot leave a shard half-changed in a way that gives wrong bytes, so its lock stays usable.
fn lock(shard: &Mutex<Shard>) -> MutexGuard<'_, Shard> {
    shard.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What [`BlockCache::enter`] found.
pub(crate) enum Entered<'a> {
    /// The block.
    Hit(Bytes),
    /// Another loads it: its bytes come here, or an error if that load came to nothing.
    Wait(oneshot::Receiver<Bytes>),
    /// Nobody loads it: the caller must, and then [`Flight::land`] it.
    Load(Flight<'a>),
}

/// The duty to load one block. Dropping it gives the duty back.
pub(crate) struct Flight<'a> {
    cache: &'a BlockCache,
    key: BlockKey,
    ticket: u64,
}

impl Flight<'_> {
    /// Stores the block and hands it to everyone waiting.
    pub(crate) fn land(self, bytes: Bytes) {
        let waiters = {
            let mut shard = self.cache.shard(self.key);
            let Some(load) = shard.take_load(self.key, self.ticket) else {
                return; // invalidated meanwhile: these bytes may be old
            };
            shard.blocks.store(self.key, bytes.clone());
            load.waiters
        };
        for waiter in waiters {
            // Someone who no longer waits needs no bytes.
            drop(waiter.send(bytes.clone()));
        }
    }
}

impl Drop for Flight<'_> {
    fn drop(&mut self) {
        let load = self.cache.shard(self.key).take_load(self.key, self.ticket);
        drop(load); // outside the lock: waking a waiter may run its code
    }
}

/// One load under way.
struct Load {
    ticket: u64,
    waiters: Vec<oneshot::Sender<Bytes>>,
}

/// A part of the cache under one lock.
struct Shard {
    blocks: Clock<BlockKey>,
    loading: Map<BlockKey, Load>,
    next_ticket: u64,
    hits: u64,
    misses: u64,
    joins: u64,
}

impl Shard {
    fn new(capacity: u64) -> Self {
        let (blocks, loading) = (Clock::new(capacity), map(SPREAD_BLOCK));
        Self { blocks, loading, next_ticket: 0, hits: 0, misses: 0, joins: 0 }
    }

    fn hit(&mut self, key: BlockKey) -> Option<Bytes> {
        let bytes = self.blocks.hit(&key)?;
        self.hits += 1;
        Some(bytes)
    }

    fn take_load(&mut self, key: BlockKey, ticket: u64) -> Option<Load> {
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
