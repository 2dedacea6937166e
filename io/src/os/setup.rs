//! Builds the production [`Io`] from the real operating system.

use std::sync::Arc;

use tokio::runtime::Handle;

use super::clock_entropy::{OsClock, OsEntropy};
use super::disk::OsDisk;
use super::file_limit::open_files_limit;
use super::net::OsNet;
use super::task::{OnPanic, OsSpawner, SharedRuntime, Syncs};
use crate::file_cache::FileCache;
use crate::{Io, limits};

/// The thread settings of the production `Io`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OsOptions {
    /// The number of threads for reads that miss the page cache; at least 1.
    pub read_threads: usize,
    /// Where log writer tasks run. [`Syncs::AmongTasks`] is meant for a single-threaded runtime.
    pub syncs: Syncs,
}

impl Default for OsOptions {
    fn default() -> Self {
        Self { read_threads: limits::READ_THREADS, syncs: Syncs::default() }
    }
}

impl Io {
    /// Creates the production `Io` for an embedded store. Shared tasks run on one internal thread, named `drivers` and
    /// started on first use, so the caller needs no runtime. A panic ends only its task.
    ///
    /// The thread exits when all clones, including those held by tasks, have been dropped.
    pub fn os() -> Self {
        Self::os_with(OsOptions::default())
    }

    /// Like [`Io::os`], with the given thread settings.
    pub fn os_with(options: OsOptions) -> Self {
        Self::from_runtime(Arc::default(), options, OnPanic::EndTask)
    }

    /// Creates the production `Io` on an existing runtime, which runs the shared tasks and must have timers and I/O
    /// enabled. A panic in a task aborts the process.
    pub fn os_on(runtime: Handle, options: OsOptions) -> Self {
        let shared = Arc::new(SharedRuntime::from_handle(runtime));
        Self::from_runtime(shared, options, OnPanic::EndProcess)
    }

    /// Like [`Io::os_on`], for a runtime whose tasks never block and which outlives the store. Log writers then hand work
    /// to its workers, and background work scales with their number.
    pub fn os_on_own_runtime(runtime: Handle, options: OsOptions) -> Self {
        let shared = Arc::new(SharedRuntime::from_own_handle(runtime));
        Self::from_runtime(shared, options, OnPanic::EndProcess)
    }

    fn from_runtime(home: Arc<SharedRuntime>, options: OsOptions, on_panic: OnPanic) -> Self {
        let disk = Arc::new(OsDisk::with_read_threads(options.read_threads));
        let clock = Arc::new(OsClock::new(Arc::clone(&home)));
        let closable_files = open_files_limit() / limits::CLOSABLE_FILES_DIVISOR;
        Self::new(
            Arc::new(FileCache::new(disk, clock.clone(), closable_files)),
            Arc::new(OsNet::new(Arc::clone(&home))),
            clock,
            Arc::new(OsEntropy::new()),
            Arc::new(OsSpawner::new(home, on_panic, options.syncs)),
        )
    }
}
