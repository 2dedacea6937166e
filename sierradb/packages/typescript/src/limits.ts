// The limits and intervals of the client. The manual's page on Store lists them too.

export const SERVER_VERSION_MIN = "0.7.0";

// A request is not retried after this time. One attempt gets a third of it, which by default is
// longer than the 8 s for which a server waits for a commit.
export const TIMEOUT_MS = 30_000;
export const ATTEMPTS_PER_TIMEOUT = 3;
export const RETRY_PAUSE_MS = { min: 20, max: 1000 };
// Node.js fires a longer timer at once.
export const TIMER_MAX_MS = 2 ** 31 - 1;

// Further requests wait for a connection until their timeout. Further idle connections are closed.
export const CONNECTIONS_MAX = 32;
export const BLOCKING_CONNECTIONS_MAX = 256;
export const IDLE_CONNECTIONS_MAX = 64;
// Further requests of the same turn of the event loop take another connection.
export const PIPELINE_MAX = 32;

// Each node is asked for its buckets this often. A leader that fails is avoided for as long.
export const LAYOUT_INTERVAL_MS = 5000;
// Requests look for due polls at most this often, which limits the polls after errors.
export const LAYOUT_CHECK_MS = 500;
// A node that takes longer to answer counts as down until it does.
export const LAYOUT_OVERDUE_MS = 1000;
// After an idle period, requests wait this long to learn their leader, and are then forwarded.
export const LAYOUT_WAIT_MS = 100;
export const LAYOUT_WAIT_STEP_MS = 1;

// A blocking read is sent again after this time, which shows that the server is alive.
export const BLOCK_MS = 2000;
// The same for a worker. An idle worker stops within this time.
export const WORKER_BLOCK_MS = 250;
// A worker acknowledges its progress this often.
export const TICK_MS = 50;
// The interval for reads that the server cannot block on.
export const POLL_MS = 200;
// The reply to an erasure may take this much longer, because it can cover millions of events.
export const ERASE_MS = 600_000;

export const PAGE_EVENTS = 500;
export const SNAPSHOT_INTERVAL = 100;
export const STREAM_BYTES_MAX = 255;
export const WRITE_ID_BYTES_MAX = 255;
export const CONDITIONS_MAX = 64;

// After this many repeated decisions, transact throws the last conflict.
export const CONFLICT_RETRIES_MAX = 10;
export const CONFLICT_PAUSE_MS = { min: 10, max: 1000 };

export const CONCURRENCY_MAX = 256;
export const HANDLER_TIMEOUT_MS = 300_000;
export const FAIL_DELAY_MS = { min: 100, max: 30_000 };
