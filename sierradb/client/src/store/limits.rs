//! The limits and intervals of a store. The manual's page on Store lists them too.

use std::time::Duration;

pub(super) const SERVER_VERSION_MIN: &str = "0.7.0";

/// One wait for a connection or reply gets this share of the timeout. By default, that is longer than the 8 s for which
/// a server waits for a commit.
pub(super) const ATTEMPTS_PER_TIMEOUT: u32 = 3;
pub(super) const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);

/// Further requests that need their own connection wait until their timeout.
pub(super) const DEDICATED_CONNECTIONS_MAX: usize = 256;
/// Further idle connections are closed.
pub(super) const IDLE_CONNECTIONS_MAX: usize = 64;
/// A larger write gets its own connection, because the server closes a connection whose request exceeds its limit.
pub(super) const SHARED_WRITE_MAX_BYTES: usize = 256 << 10;

/// Each node is asked for its buckets this often. A leader that fails is avoided for as long.
pub(super) const LAYOUT_INTERVAL: Duration = Duration::from_secs(5);
/// Requests look for due polls at most this often, which limits the polls after errors.
pub(super) const LAYOUT_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A node that takes longer to answer counts as down until it does.
pub(super) const LAYOUT_OVERDUE: Duration = Duration::from_secs(1);
/// After an idle period, requests wait this long to learn their leader, and are then forwarded.
pub(super) const LAYOUT_WAIT: Duration = Duration::from_millis(100);
pub(super) const LAYOUT_WAIT_STEP: Duration = Duration::from_millis(1);

/// A blocking read is sent again after this time, which shows that the server is alive.
pub(super) const READ_BLOCK_TIME: Duration = Duration::from_secs(2);
/// The same for a worker. An idle worker stops within this time.
pub(super) const WORKER_BLOCK_TIME: Duration = Duration::from_millis(250);
/// The interval for reads that the server cannot block on.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval in which a worker acknowledges its progress.
pub(super) const ACK_INTERVAL: Duration = Duration::from_millis(50);

pub(super) const PAGE_EVENTS: u64 = 500;
pub(super) const SNAPSHOT_INTERVAL: u64 = 100;

/// After this many repeated decisions, `transact` returns the last conflict.
pub(super) const CONFLICT_RETRIES_MAX: u32 = 10;

pub(super) const CONCURRENCY_MAX: usize = 256;
pub(super) const HANDLER_TIMEOUT: Duration = Duration::from_secs(300);
pub(super) const FAIL_DELAY_MIN: Duration = Duration::from_millis(100);
pub(super) const FAIL_DELAY_MAX: Duration = Duration::from_secs(30);
