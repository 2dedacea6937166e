//! The limits and intervals of a store. The manual's page on Store lists them too.

use std::time::Duration;

pub(crate) const SERVER_VERSION_MIN: &str = "0.7.0";

/// A connection or reply may be silent for this share of the timeout. By default, that is longer than the 8 s for which
/// a server waits for a commit.
pub(crate) const ATTEMPTS_PER_TIMEOUT: u32 = 3;
pub(crate) const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);

/// Connecting may be silent this long at first. The limit doubles each time that a request finds the address silent.
pub(crate) const CONNECT_LIMIT_MIN: Duration = Duration::from_secs(1);
/// After this many refused certificates at each address, a request is denied. A load balancer can hide several nodes.
pub(crate) const CERTIFICATE_REFUSALS_MAX: u32 = 5;
/// Retries pass over an address for this long after it was silent.
pub(crate) const SILENT_ADDRESS_PAUSE: Duration = Duration::from_secs(2);
/// Beyond this, the kernel takes no more of a request. It hides the progress of the bytes that it holds.
#[cfg(target_os = "linux")]
pub(crate) const UNSENT_MAX_BYTES: u32 = 128 << 10;

/// After this much silence, a request starts probes. A blocking request adds its block time, up to the second limit.
pub(crate) const PROBE_AFTER: Duration = Duration::from_millis(500);
pub(crate) const PROBE_AFTER_MAX: Duration = Duration::from_secs(1);
/// An address is probed at most this often, and has this long to answer.
pub(crate) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const PROBE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Further requests that need their own connection wait until their timeout. Followers have as many again.
pub(crate) const DEDICATED_CONNECTIONS_MAX: usize = 256;
/// Further idle connections are closed.
pub(crate) const IDLE_CONNECTIONS_MAX: usize = 64;
/// A larger write gets its own connection, because the server closes a connection whose request exceeds its limit.
pub(crate) const SHARED_WRITE_MAX_BYTES: usize = 256 << 10;

/// Each node is asked for its buckets this often. A leader that fails is avoided for as long.
pub(crate) const LAYOUT_INTERVAL: Duration = Duration::from_secs(5);
/// Requests look for due polls at most this often, which limits the polls after errors.
pub(crate) const LAYOUT_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A node that takes longer to answer counts as down until it does.
pub(crate) const LAYOUT_OVERDUE: Duration = Duration::from_secs(1);
/// After an idle period, requests wait this long to learn their leader, and are then forwarded.
pub(crate) const LAYOUT_WAIT: Duration = Duration::from_millis(100);
pub(crate) const LAYOUT_WAIT_STEP: Duration = Duration::from_millis(1);

/// A blocking read is sent again after this time, which shows that the server is alive before a probe is due.
pub(crate) const READ_BLOCK_TIME: Duration = Duration::from_millis(800);
/// The same for a worker. An idle worker stops within this time.
pub(crate) const WORKER_BLOCK_TIME: Duration = Duration::from_millis(250);
/// The interval for reads that the server cannot block on.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The interval in which a worker acknowledges its progress.
pub(crate) const ACK_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) const PAGE_EVENTS: u64 = 500;
pub(crate) const SNAPSHOT_INTERVAL: u64 = 100;
/// A load ignores snapshots that are older than this many of the stream.
pub(crate) const SNAPSHOT_SEARCH_MAX: u64 = 100;

/// Warnings about further subjects are not logged.
pub(crate) const WARNING_SUBJECTS_MAX: usize = 1000;

/// A `wait` that gets no reply ends this long after its timeout. With a timeout of zero, it gets the second time.
pub(crate) const WAIT_GRACE: Duration = Duration::from_millis(200);
pub(crate) const WAIT_ONCE_TIME: Duration = Duration::from_secs(1);

/// The server lists no more parked streams than this, so a seek to `Pending` refuses a list of this length.
pub(crate) const PARKED_LIST_MAX: usize = 10_000;
/// A seek to `Pending` fails if streams are parked during this many attempts.
pub(crate) const SEEK_ATTEMPTS_MAX: u32 = 10;

/// After this many repeated decisions, `transact` returns the last conflict.
pub(crate) const CONFLICT_RETRIES_MAX: u32 = 10;

pub(crate) const CONCURRENCY_MAX: usize = 256;
pub(crate) const HANDLER_TIMEOUT: Duration = Duration::from_secs(300);
pub(crate) const FAIL_DELAY_MIN: Duration = Duration::from_millis(100);
pub(crate) const FAIL_DELAY_MAX: Duration = Duration::from_secs(30);
/// While this many handlers still run after their timeout, a worker takes no more events.
pub(crate) const ABANDONED_HANDLERS_MAX: usize = 100;
/// A handler that keeps its thread this long counts as blocking the runtime. It is half of the shortest lease.
pub(crate) const BLOCKING_POLL_MIN: Duration = Duration::from_millis(50);
/// A worker is unhealthy once one of its requests has taken this long.
pub(crate) const HEALTHY_REQUEST_MAX: Duration = Duration::from_secs(5);

/// An idle projection reads its mark this often, to notice a rebuild.
pub(crate) const MARK_INTERVAL: Duration = Duration::from_secs(2);
/// The pause of a `wait` between two reads of the mark doubles from the first time to the second.
pub(crate) const MARK_POLL_MIN: Duration = Duration::from_millis(5);
pub(crate) const MARK_POLL_MAX: Duration = Duration::from_millis(100);
/// A projection stops after this many commits in a row that succeed without moving the mark.
pub(crate) const UNSAVED_MARKS_MAX: u32 = 2;
/// The size of a page when only the first event that is no snapshot matters.
pub(crate) const SEARCH_PAGE_EVENTS: u64 = 8;
