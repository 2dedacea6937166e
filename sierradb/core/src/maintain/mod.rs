//! The background work of a store. Six kinds of task serve all buckets, each task on its own thread.
//!
//! # How it works
//! - `sealing` ([`Maintenance`]) seals rolled segments and rebuilds corrupt index files. It also extends checkpoints
//!   (`checkpoint`), and saves the ends of the logs and the lists of corrupt positions (`log_status`).
//! - `disk_space` ([`SpaceMonitor`]) checks the free disk space, and preallocates space ahead of each log.
//! - `indexes` ([`IndexManager`]) merges index files into runs (`merge`) and keeps filters in memory (`filters`). It also
//!   builds missing secondary indexes (`secondary`). `retries` provides the backoff after failures.
//! - `live_secondary` saves the secondary index of unsealed segments for `sealing`, and restores it for `indexes`.
//! - `scrub` ([`Scrub`]) slowly reads all stored data to find bit rot.
//! - `redaction` overwrites erased content, and `compaction` frees the space of erased and trimmed events
//!   where `compaction_gain` expects enough of it.
//!
//! # Invariants
//! - No task here changes a frame header, and a crash at any point loses no event.
//! - Appends and reads never wait for a checkpoint, a merge or the scrub. A log does wait if sealing falls too far behind,
//!   and a read waits for the rebuild of an index file that it needs.
//! - Failed work is retried, except that a failed sync or truncation of a segment poisons its bucket. A bucket whose segment
//!   cannot be sealed stops accepting appends.
//!
//! This module decides when work happens. The formats and most of the mechanics are in `bucket::seal`, `checkpoint`,
//! `index` and `directory`. `store` starts and stops the tasks.

mod checkpoint;
mod compaction;
mod compaction_gain;
mod disk_space;
mod filters;
mod indexes;
mod live_secondary;
mod log_status;
mod merge;
#[cfg(feature = "recompute")]
mod recompute;
mod redaction;
mod retries;
mod scrub;
mod sealing;
mod secondary;

pub(crate) use compaction::run_compaction;
pub(crate) use disk_space::SpaceMonitor;
pub(crate) use indexes::IndexManager;
pub(crate) use log_status::LogStatusFiles;
pub(crate) use redaction::run_redaction;
pub(crate) use scrub::Scrub;
pub(crate) use sealing::{Maintenance, MaintenanceSignals};
