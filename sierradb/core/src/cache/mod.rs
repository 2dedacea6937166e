//! The caches between the store's files and their readers.
//!
//! # How it works
//! - `block_cache` holds blocks of segments, single frames and index pages within a memory budget. It is sharded, and
//!   lets concurrent misses on one block share a read.
//! - `streams` holds the events of recently read streams, each stream's next to each other.
//! - `clock_map` is the bounded map that both of them use.
//! - `cached_file` reads a byte range of a file. It tries the block cache, then the kernel's page cache without blocking, and
//!   then the disk. Very long ranges bypass the block cache.
//! - `decoded_blocks` reads single frames of compacted segments, and caches their decoded blocks.
//! - `parsed_frames` keeps recently used large frames together with the position of each event, so that paging through a large
//!   transaction does not decode it again for every page.
//!
//! A full block cache admits only one in 16 frames from the page cache. If it is too small for one block, a partition
//! scan keeps its current block itself.
//!
//! # Invariants
//! - Only bytes below a file's stable end are cached, because later bytes may still be written.
//! - Bytes that were being loaded while their file was invalidated are never stored.
//! - No shard's lock is held across I/O or an await.
//! - Eviction never invalidates bytes that a reader already holds.
//!
//! `cached_file` does not verify checksums: `index` verifies its pages and `read` its frames. The newest frames of a
//! log, the filters and the stream heads are cached in `index`.

pub(crate) mod block_cache;
pub(crate) mod cached_file;
mod clock_map;
mod decoded_blocks;
pub(crate) mod parsed_frames;
#[cfg(feature = "recompute")]
mod recompute;
pub(crate) mod streams;
#[cfg(test)]
pub(crate) mod testing;
