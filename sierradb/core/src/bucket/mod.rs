//! A running bucket: one log, its indexes, and the path from a planned append to its commit.
//!
//! # How it works
//! - `state` defines `Bucket`, which connects admission, the indexes and the watermarks. `open_buckets` lists the buckets
//!   of a store.
//! - `writer` is the write loop of a single node. It takes everything that was planned during the previous sync as one batch.
//! - `log_writer` obtains space, writes, syncs and rolls segments, both for `writer` and for a replica's writer.
//! - `apply` commits a durable batch: it updates the index, raises the watermarks and wakes the waiting appends.
//! - `seal` finalises a rolled segment and builds its index file, using `index_entries` and `digest`.
//! - `disk_space` stops and resumes appends according to the free disk space.
//! - `find_event` looks up an event by its id, and `claims` claims the ids of new streams in other buckets.
//!
//! # Invariants
//! - Each log has one writer. At most one batch is unsynced, and it lies in one file. Recovery depends on this.
//! - An append is acknowledged only after it is synced and indexed.
//! - The index and the watermarks change under one lock, so a reader sees both changes or neither.
//! - A failed write or sync is never retried. It poisons the bucket until the next restart.
//!
//! `append` validates and numbers appends, `maintain` decides when to seal, and `recovery` opens the log. In a cluster,
//! `replica` takes the place of `writer`, and consensus decides what is committed.
//!
//! Only the writer appends to a segment, and writes the state file and the sync markers. Besides it,
//! `segment::preallocate` extends a segment, `seal` truncates it, `replica::repair` restores corrupt bytes,
//! `maintain::redaction` overwrites erased content, and `maintain::compaction` replaces a sealed file.

pub(crate) mod append_times;
pub(crate) mod apply;
mod claims;
mod digest;
mod disk_space;
pub(crate) mod find_event;
pub(crate) mod index_entries;
pub(crate) mod log_writer;
pub(crate) mod open_buckets;
mod partition_search;
#[cfg(feature = "recompute")]
mod recompute;
mod removals;
pub(crate) mod seal;
pub(crate) mod state;
pub(crate) mod writer;
