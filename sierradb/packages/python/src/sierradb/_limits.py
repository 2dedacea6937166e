"""The limits and intervals of the client. The manual's page on Store lists them too."""

SERVER_VERSION_MIN = (0, 7, 0)

# A request is not retried after this time. One attempt gets a third of it, which by default is
# longer than the 8 s for which a server waits for a commit.
TIMEOUT_SECONDS = 30.0
ATTEMPTS_PER_TIMEOUT = 3
RETRY_PAUSE_MIN_SECONDS = 0.02
RETRY_PAUSE_MAX_SECONDS = 1.0
# After this time, a host's next address is tried. It doubles each time that an address is silent.
CONNECT_ATTEMPT_SECONDS = 0.25

# Further requests wait for a connection until their timeout. Further idle connections are closed.
CONNECTIONS_MAX = 32
BLOCKING_CONNECTIONS_MAX = 256
IDLE_CONNECTIONS_MAX = 64

# Each node is asked for its buckets this often. A leader that fails is avoided for as long.
LAYOUT_INTERVAL_SECONDS = 5.0
# Requests look for due polls at most this often, which limits the polls after errors.
LAYOUT_CHECK_SECONDS = 0.5
# A node that takes longer to answer counts as down until it does.
LAYOUT_OVERDUE_SECONDS = 1.0
# After an idle period, requests wait this long to learn their leader, and are then forwarded.
LAYOUT_WAIT_SECONDS = 0.1
LAYOUT_WAIT_STEP_SECONDS = 0.001

# A blocking read is sent again after this time, which shows that the server is alive.
BLOCK_SECONDS = 2.0
# The same for a worker. An idle worker stops within about this time.
WORKER_BLOCK_SECONDS = 0.25
# A thread or task that waits checks this often whether it should stop.
TICK_SECONDS = 0.05
# The interval for reads that the server cannot block on.
POLL_SECONDS = 0.2
# The reply to an erasure may take this much longer, because it can cover millions of events.
ERASE_SECONDS = 600.0

PAGE_EVENTS = 500
SNAPSHOT_INTERVAL = 100
STREAM_BYTES_MAX = 255
WRITE_ID_BYTES_MAX = 255
CONDITIONS_MAX = 64
VERSION_MAX = 2**63 - 1

# After this many repeated decisions, transact raises the last conflict.
CONFLICT_RETRIES_MAX = 10
CONFLICT_PAUSE_MIN_SECONDS = 0.01
CONFLICT_PAUSE_MAX_SECONDS = 1.0

CONCURRENCY_MAX = 256
HANDLER_TIMEOUT_SECONDS = 300.0
FAIL_DELAY_MIN_SECONDS = 0.1
FAIL_DELAY_MAX_SECONDS = 30.0
