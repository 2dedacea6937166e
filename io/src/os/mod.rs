//! The production implementation of `Io`: real files, sockets, clocks, threads and randomness.
//!
//! [`Io::os`](crate::Io::os) is for an embedded store. It starts its own threads and needs no runtime from its caller.
//! [`Io::os_on`](crate::Io::os_on) is for a process that has its own runtime.
//!
//! # Contents
//! - `setup` assembles the `Io` from `disk` and `file`, `net`, `clock_entropy` (clocks and randomness) and `task`.
//! - `thread_pools` has the thread pools for reads and syncs. For a runtime with one worker, `inline_tasks` runs log writers on
//!   that worker while the disk is fast, and `compute_thread` offloads CPU-heavy work.
//! - `errno` classifies errors, `poison` tracks files whose write or sync failed, and `locked_dirs` locks directories and
//!   detects when one is replaced.
//! - `log` writes log lines without stalling the process, and `file_limit` raises the limit on open files.
//!
//! # Threads that may block
//! On a thread that may block, a file future makes its system call in the first poll and returns `Ready`. These are the
//! threads of [`Spawner::dedicated`](crate::Spawner::dedicated), the threads of `thread_pools`, the helper thread of [`wait`],
//! and any thread outside a runtime. With [`Syncs::AmongTasks`], a runtime's thread may also block while it polls a task
//! started by [`Spawner::syncing`](crate::Spawner::syncing).
//!
//! # Invariants
//! - No other runtime task blocks on the disk. Its reads, listings and read-only opens go to the reader threads, and
//!   [`File::begin_durable_write`](crate::File::begin_durable_write) goes to the sync threads. Any other operation that
//!   changes the disk panics, because it would stall unrelated tasks.
//! - After a failed sync, or an I/O error in a write, the file rejects writes and syncs until the process exits.
//!
//! Callers decide when to sync and how to recover from an error.

#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this module wraps the OS calls that are banned elsewhere"
)]

mod clock_entropy;
mod disk;
mod errno;
mod file;
mod file_limit;
mod locked_dirs;
mod log;
mod net;
mod permissions;
mod poison;
mod thread_pools;

mod compute_thread;
mod inline_tasks;
mod setup;
mod task;

pub use clock_entropy::{OsClock, OsEntropy};
pub use disk::OsDisk;
pub use file_limit::raise_open_files_limit;
pub use log::LogOutput;
pub use net::OsNet;
pub use setup::OsOptions;
pub use task::{OnPanic, OsSpawner, Syncs, is_dedicated, wait};
