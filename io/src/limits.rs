//! The queue sizes, thread counts and timeouts of this crate.

use std::time::Duration;

/// The maximum number of reads queued for the reader threads. Further reads wait for room.
pub const READ_QUEUE: usize = 256;

/// The default number of reader threads.
pub const READ_THREADS: usize = 8;

/// The maximum number of durable writes queued for the sync threads. Further writes run on the caller's thread.
pub const SYNC_QUEUE: usize = 64;

/// The number of threads for background durable writes, which limits how many of them sync concurrently.
pub const SYNC_THREADS: usize = 8;

/// How long dropping a directory lock waits for in-flight writes whose futures were dropped. After this timeout, `drop`
/// returns, and the lock is released once those writes finish.
pub const LOCK_RELEASE_WAIT: Duration = Duration::from_secs(1);

/// How long the logger waits when its output is blocked. After this timeout, log lines are dropped without waiting
/// until the output accepts data again.
pub const LOG_PATIENCE: Duration = Duration::from_millis(100);

/// The largest write that a pipe accepts atomically (`PIPE_BUF`).
pub const LOG_PIECE_BYTES: usize = 4_096;

/// How long a connection attempt may stay unanswered before the host's next address is tried too.
pub const CONNECT_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// The maximum number of connections that the kernel queues until the listener accepts them. Further connection
/// attempts are refused or retried.
pub const LISTEN_BACKLOG: u32 = 1_024;

/// The idle time after which a socket sends TCP keepalive probes.
pub const KEEPALIVE_SECS: u32 = 300;

/// The maximum number of unsynced changes tracked per simulated file. Above this limit, the older half of the changes
/// becomes durable, as if the kernel had written it back.
#[cfg(feature = "sim")]
pub const SIM_PENDING_CHANGES: usize = 4_096;

/// The accept backlog of a simulated listener. When the backlog is full, `connect` is refused.
#[cfg(feature = "sim")]
pub const SIM_ACCEPT_QUEUE: usize = 128;

/// The buffer size of a simulated connection in each direction. Writes wait while the buffer is full.
#[cfg(feature = "sim")]
pub const SIM_STREAM_BYTES: usize = 65_536;

/// The simulated time after which [`sim::run`](crate::sim::run) considers its future stuck.
#[cfg(feature = "sim")]
pub const SIM_RUN_LIMIT: Duration = Duration::from_secs(24 * 3_600);

/// Closable files may use the process's limit on open files divided by this number. Beyond that, idle ones are closed.
pub(crate) const CLOSABLE_FILES_DIVISOR: u64 = 8;

/// The number of closable files that may stay open however low the limit is.
pub(crate) const MIN_CLOSABLE_FILES: u64 = 4;

/// The number of removed files that stay open for their closable handles, unless half of the cache is more. Further
/// handles fail.
pub(crate) const PINNED_FILES: usize = 64;

/// How often a closable handle tries to open its file while the process is out of descriptors. Then its caller fails.
pub(crate) const REOPEN_ATTEMPTS: u32 = 1_000;

/// The pause between those attempts.
pub(crate) const REOPEN_PAUSE: Duration = Duration::from_millis(10);
