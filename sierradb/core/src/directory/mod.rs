//! The layout of a data directory, and its files other than segments, indexes and checkpoints.
//!
//! # Contents
//! - `data_dir` defines the names in a data directory and takes its lock.
//! - `manifest` stores the format version, ids, counts and sizes of the database.
//! - `state_file` stores a bucket's term, vote, members and durable log index, in two alternating slots.
//! - `log_ends` records the end of each log in the file `ends`, so that startup can detect missing files.
//! - `log_space` shares a log's preallocated space between the writer and the background task that extends it.
//! - `reserve` defines the free space that appends must leave.
//! - `offline` opens segments for tools that work without a running store.
//! - `corrupt_copies` saves copies of data that is removed from a log.
//!
//! # Invariants
//! - Every task that writes holds the directory lock until it ends.
//! - A crash leaves the old or the new version of the manifest and of `ends`, and at least one valid state slot.
//! - The manifest's counts and segment size never change, and its transaction limit only rises.
//! - `ends` may lag behind a log but is never ahead of it. A missing or corrupt `ends` file proves nothing.
//! - Preallocation never writes zeros over a frame.
//!
//! `store` and `recovery` decide what to do with these files at startup, and `maintain` schedules the background writes.

pub(crate) mod corrupt_copies;
pub(crate) mod data_dir;
pub(crate) mod journal;
pub(crate) mod log_ends;
pub(crate) mod log_space;
pub(crate) mod manifest;
pub(crate) mod offline;
pub(crate) mod overwrite;
pub(crate) mod reserve;
pub(crate) mod state_file;
