//! The size limits, timeouts and intervals of this crate.

use std::time::Duration;

/// Maximum requests in flight per connection. At the limit, no more are read.
pub const MAX_REQUESTS_IN_FLIGHT: usize = 1_024;

/// Maximum bytes of in-flight appends on the node. At the limit, no connection is read until some appends finish.
pub const MAX_APPEND_BYTES_IN_WORK: usize = 512 << 20;

/// The smallest append budget that the simulator may choose.
pub const APPENDS_LEAST_BYTES: u64 = 64 << 10;

/// Commands queued in `MULTI` may use only the append budget divided by this. Their clients may never send `EXEC`, and
/// must not block other appends.
pub const QUEUED_PART: usize = 4;

/// The smallest output budget that the simulator may choose.
pub const OUTPUT_LEAST_BYTES: u64 = 64 << 10;

/// The overhead charged for a command queued in `MULTI`, in addition to its arguments.
pub const QUEUED_COMMAND_BYTES: usize = 128;

/// Bytes of an incomplete request that a connection may buffer without an upload slot. Equal to the read-ahead limit.
pub const OWN_REQUEST_BYTES: usize = READ_AHEAD_BYTES;

/// Maximum size of a medium request. Medium requests have their own pool of upload slots.
pub const MEDIUM_REQUEST_BYTES: usize = 1 << 20;

/// The number of upload slots for medium requests. A further request is not received until a slot is free.
pub const MEDIUM_REQUESTS: usize = 128;

/// Total memory for receiving requests above the medium size. Each counts as the maximum request size.
pub const MAX_UPLOAD_BYTES: usize = 512 << 20;

/// A client that stalls this long in the middle of a long request is disconnected if others are waiting for its upload
/// slot.
pub const UPLOAD_PATIENCE: Duration = Duration::from_secs(10);

/// The argument count above which a request is parsed on another thread. Fewer take less than a millisecond.
pub const LONG_REQUEST_WORDS: usize = 4_096;

/// The event count above which an append is built and validated on another thread.
pub const LARGE_APPEND_EVENTS: usize = 1_024;

/// The size of payloads and metadata above which an append is built and validated on another thread.
pub const LARGE_APPEND_BYTES: usize = 1 << 20;

/// Maximum event bytes in finished reads that wait for earlier replies on one connection. At the limit, no more
/// requests start.
pub const MAX_HELD_REPLY_BYTES: usize = 8 << 20;

/// Maximum reads per connection that wait for the disk. A further request waits for one to finish.
pub const MAX_ACTIVE_READS: usize = 16;

/// Event bytes that a connection reads before it yields: about 0.1 ms of work.
pub const MAX_TURN_READ_BYTES: usize = 32 << 10;

/// The size of a reply that is built directly from memory is divided by this before it counts towards
/// [`MAX_TURN_READ_BYTES`].
pub(crate) const IMMEDIATE_REPLY_SPEEDUP: usize = 4;

/// Maximum users in the users file, and separately in the settings. More are refused.
pub const MAX_USERS: usize = 1_000;

/// Maximum size of the users file, for both reading and writing.
pub const MAX_USERS_FILE_BYTES: usize = 4 << 20;

/// Maximum length of a user name.
pub const MAX_USER_NAME_BYTES: usize = 128;

/// Maximum rules in one `ACL SETUSER`.
pub const MAX_RULES: usize = 512;

/// Maximum length of an ACL rule, including any password in it.
pub const MAX_RULE_BYTES: usize = 1_024;

/// Maximum passwords per user. A login may compute one hash for each.
pub const MAX_PASSWORDS: usize = 8;

/// Maximum stream patterns per user. Each stream of a request may be matched against all of them.
pub const MAX_STREAM_RULES: usize = 256;

/// Maximum password length in a login. A longer password is rejected without being checked.
pub const MAX_LOGIN_BYTES: usize = 64 << 10;

/// Maximum memory cost of a stored password hash, in KiB.
pub const HASH_MAX_KIB: u32 = 256 << 10;

/// Maximum number of passes (time cost) of a stored password hash.
pub const HASH_MAX_PASSES: u32 = 16;

/// Wrong guesses cached per stored password until the correct one is seen. An evicted guess is hashed again.
pub const WRONG_GUESSES_KEPT: usize = 32;

/// The number of recent failed password hashes that are kept to prioritise waiting logins. The oldest is evicted first.
pub const FAILED_HASHES_KEPT: usize = 64;

/// After a failed password hash, logins of clients that have closed their connection wait this long.
pub const CLOSED_LOGIN_PAUSE: Duration = Duration::from_secs(2);

/// During `CLOSED_LOGIN_PAUSE`, other logins wait this long before hashing, in case their clients disconnect too.
pub const LOGIN_GRACE: Duration = Duration::from_millis(5);

/// How long a change of users waits for another server that changes the same file. It is then refused.
pub const USERS_LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between attempts to lock the users file.
pub const USERS_LOCK_PAUSE: Duration = Duration::from_millis(5);

/// How long a change of users retries when access to the lock file is denied, since the file's creator may be about to
/// grant it. The change is then refused.
pub(crate) const USERS_LOCK_DENIED_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a change of shared users waits for earlier changes, and again how long it retries after changes on other nodes.
pub const USERS_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest random pause before a change of shared users is retried, in milliseconds.
pub const USERS_RETRY_PAUSE_MS: u64 = 20;

/// Time between two comparisons of a node's users with the shared ones. A change also waits this long for the other nodes.
pub const USERS_TICK: Duration = Duration::from_secs(1);

/// How long a starting node that has a copy of the shared users tries to update it.
pub const USERS_STARTUP_WAIT: Duration = Duration::from_secs(2);

/// The pause between attempts to update the shared users at startup.
pub const USERS_STARTUP_PAUSE: Duration = Duration::from_millis(20);

/// Maximum bytes of text in one log note of the shared users.
pub const USERS_NOTE_MAX_BYTES: usize = 64 << 10;

/// All shared users are written again after this many changes, or after as many changes as there are users if that is more.
pub const USERS_CHANGES_PER_REPLACEMENT: u64 = 64;

/// Symbolic links that are followed to the users file. More are refused as a loop.
pub const MAX_LINKS: usize = 40;

/// Maximum entries in `ACL LOG`. The oldest is evicted first.
pub const DENIALS_KEPT: usize = 128;

/// A denial is merged into a matching `ACL LOG` entry that is no older than this.
pub const DENIALS_GROUPED_MS: u64 = 60_000;

/// The delay of the reply to the first wrong password. It doubles with each further failure.
pub const LOGIN_DELAY_FIRST: Duration = Duration::from_millis(50);

/// Maximum delay of the reply to a wrong password. Clients time out after about five seconds and would miss the error.
pub const LOGIN_DELAY_MAX: Duration = Duration::from_secs(2);

/// The login delay resets after this long without a wrong password.
pub const LOGIN_CALM: Duration = Duration::from_secs(60);

/// Minimum interval between log messages about wrong passwords.
pub const LOGIN_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Minimum size of the ring buffer that records requests for debug bundles.
pub const OP_LOG_MIN_BYTES: u64 = 1 << 20;

/// The size of the ring buffer that records server events for debug bundles.
pub const EVENT_RING_BYTES: u64 = 1 << 20;

/// Maximum unwritten bytes of a debug ring, also capped at a quarter of its size. Further lines are dropped and
/// counted.
pub const DEBUG_PENDING_BYTES: usize = 4 << 20;

/// How long lines of a debug ring are batched before a write. A crash can lose the lines of this period.
pub const DEBUG_GATHER_TIME: Duration = Duration::from_millis(10);

/// How long a starting server waits for the files of a ring to be opened. After that it accepts clients anyway.
pub const DEBUG_OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a stopping server waits for the last lines of a ring.
pub const DEBUG_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the server samples its own state for debug bundles.
pub const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// The number of consecutive samples in which buckets refuse appends before an outage is logged. An election takes less
/// time.
pub const OUTAGE_TOLD_AFTER: u32 = 5;

/// A task that wakes up this late indicates that the whole runtime stalled.
pub const STALL_MIN: Duration = Duration::from_millis(500);

/// The wall clock counts as stepped if it diverges from the monotonic clock by this much between two samples.
pub const CLOCK_STEP_MIN: Duration = Duration::from_secs(1);

/// How long `debug-bundle` waits for each answer of a server.
pub const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of a reply that `debug-bundle` accepts.
pub const ASK_REPLY_BYTES: usize = 16 << 20;

/// Maximum filler that is generated only to compute its hash. No request is longer.
pub const MAX_HASHED_BYTES: usize = 1 << 30;

/// Compressed bytes of a debug bundle that are buffered before a write.
pub const BUNDLE_WRITE_BYTES: usize = 1 << 20;

/// Maximum subscriptions per connection. More are refused.
pub const MAX_SUBSCRIPTIONS: usize = 1_024;

/// Events a subscription reads at a time.
pub const SUBSCRIPTION_BATCH_EVENTS: usize = 256;

/// Bytes of events a subscription reads at a time, but at least one event.
pub const SUBSCRIPTION_BATCH_BYTES: usize = 1 << 20;

/// A client that has not finished its TLS handshake within this time is disconnected.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the TLS files are checked for changes.
pub const TLS_FILES_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum subscriptions with lag metrics. A subscription that starts at the limit gets none.
pub const LAG_SUBSCRIPTIONS: usize = 1_000;

/// The time limit for measuring subscription lags in one request. The remaining subscriptions are omitted.
pub const LAG_TIMEOUT: Duration = Duration::from_secs(1);

/// Buckets of a latency histogram: eight per power of two, up to about a minute.
pub const LATENCY_BUCKETS: usize = 200;

/// A client that reads nothing for this long is disconnected if other connections need its output memory.
pub const OUTPUT_PATIENCE: Duration = Duration::from_secs(10);

/// Minimum output budget for all connections together: two replies of the usual size.
pub const OUTPUT_MIN_BYTES: u64 = 32 << 20;

/// How long a stopping server waits for in-flight requests.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Idle seconds before the operating system sends TCP keepalive probes.
pub const KEEP_ALIVE_SECS: u32 = 300;

/// Batches that subscriptions read before they yield: a few milliseconds of work.
pub const SUBSCRIPTION_READS_PER_ROUND: usize = 4;

/// Subscriptions of one connection that hold a batch in memory at a time; others wait their turn.
pub const SUBSCRIPTION_READERS: usize = 4;

/// How long a connection stays open after the last message of a failed channel. Client libraries reconnect and
/// resubscribe immediately, so they would otherwise spin.
pub const BROKEN_CHANNEL_PAUSE: Duration = Duration::from_secs(2);

/// How long a closing connection keeps reading input, so that its final reply reaches the client.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Bytes that a connection reads ahead while a request waits for earlier ones.
pub const READ_AHEAD_BYTES: usize = 64 << 10;

/// Bytes that a connection receives before it yields: about a millisecond of parsing if the arguments are short.
pub const RECEIVE_TURN_BYTES: u64 = 256 << 10;

/// Rounds of reading, working and writing before a connection lets others run.
pub const ROUNDS_PER_WAKE: usize = 32;

/// The number of times a connection yields before it writes a small batch of replies, so that replies to further
/// appends can share the write.
pub const GATHER_TURNS: usize = 16;

/// Pending replies of this size are written at once, without waiting for more.
pub const GATHER_REPLY_BYTES: usize = 8 << 10;

/// Maximum corrupt ranges that `INFO` lists. Further ones are only counted.
pub const INFO_DAMAGED_PLACES: usize = 16;

/// Minimum events for a scan to run on another thread. A shorter scan takes less time than the handoff.
pub const LONG_SCAN_EVENTS: u64 = 16;

/// Maximum bytes preallocated for the reply to a scan. A longer reply grows incrementally.
pub const SCAN_ROOM_MAX_BYTES: usize = 256 << 10;

/// The size of the first read of a timestamp search, in events. It doubles with each read, up to `TIME_RUN_EVENTS`.
pub(crate) const FIRST_TIMES_READ: u64 = 16;

/// The number of events in a run. `ESEEK` and `EPSEEK` cache one latest timestamp per run.
pub const TIME_RUN_EVENTS: u64 = 4_096;

/// Maximum runs in the timestamp cache, at 8 bytes each. The least recently used are evicted.
pub const TIME_RUNS_KEPT: usize = 1 << 20;

/// Maximum milliseconds that an `EREAD` blocks if its position is beyond the next event.
pub const AHEAD_WAIT_MS: u64 = 1_000;

/// The timeout for looking up optional details of a reply: the event that already has an id, or whether a subscription
/// starts beyond the next event. On timeout, the details are omitted.
pub const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Bytes written to a long reply before its task yields: about 0.1 ms of work.
pub const PAGE_TURN_BYTES: usize = 64 << 10;

/// Events that `ESTREAMS` reads between checks of its limits.
pub const LIST_BATCH_EVENTS: usize = 4_096;

/// Soft limit on the event bytes that one `ESTREAMS` scans.
pub const LIST_SCANNED_BYTES: usize = 256 << 20;

/// Bytes that `import` reads at a time.
pub const IMPORT_READ_BYTES: usize = 1 << 20;

/// Bytes of a compressed file that are decompressed at a time. They expand at most a thousandfold.
pub const UNPACK_PIECE_BYTES: usize = 4 << 10;

/// The size of the reusable output buffer for zstd decompression.
pub const UNPACKED_PIECE_BYTES: usize = 128 << 10;

/// The longest JSON object, and the largest transaction, that `import` takes: more than 16 MiB with each byte escaped.
pub const IMPORT_MAX_BYTES: usize = 256 << 20;

/// Maximum consecutive events with the same transaction id in an import. Equal to the server's limit per transaction.
pub const IMPORT_TRANSACTION_EVENTS: usize = 65_535;

/// Maximum appends in an `import` batch. A batch completes before the next one starts.
pub const IMPORT_BATCH_APPENDS: usize = 8_192;

/// Maximum bytes in an `import` batch. At any time, one batch is in flight, one is queued and one is being read.
pub const IMPORT_BATCH_BYTES: usize = 8 << 20;

/// Maximum unacknowledged appends of `import`. A server reads at most 1,024 requests ahead.
pub const IMPORT_WINDOW: usize = 1_000;

/// Maximum unacknowledged events of `import`, so that the replies fit in the server's buffer for a slow reader.
pub const IMPORT_WINDOW_EVENTS: usize = 16_384;

/// Maximum unacknowledged bytes of `import`, so that appends do not time out on a slow link.
pub const IMPORT_WINDOW_BYTES: usize = 4 << 20;

/// An ordered read fetches events from this many partitions at a time.
pub(crate) const ORDERED_READS_AT_ONCE: usize = 8;

/// An ordered read encodes this many events at a time, and then lets other tasks run if the reply has grown enough.
pub(crate) const ORDERED_ENCODED_EVENTS: usize = 128;

/// A filtered read searches for this many milliseconds, and then replies with the position that it has reached.
pub(crate) const SEARCH_TIME_MS: u64 = 1_000;

/// A blocking ordered read waits this long before it closes a new horizon, if the last one let it make no progress.
pub(crate) const ORDERED_RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The most events that one step of an erasure, a trim or a retention rule examines. The next step goes on from there.
pub(crate) const REMOVAL_STEP_EVENTS: u64 = 1_024;

/// Maximum event bytes that one removal step examines, unless its first event is larger.
pub(crate) const REMOVAL_STEP_BYTES: usize = 1 << 20;

/// A step of many lookups ends after this time, well before a request between nodes times out.
pub(crate) const REMOVAL_STEP_TIME: Duration = Duration::from_millis(100);

/// The pause before a removal step is retried. After the append timeout, its command gets `CLUSTERDOWN`.
pub(crate) const REMOVAL_RETRY_PAUSE: Duration = Duration::from_millis(20);

/// How often a node checks its feature flags, its clock, the grace period of trims, and its request log.
pub(crate) const REMOVAL_TICK: Duration = Duration::from_secs(1);

/// A short grace period shortens the intervals of trims and retention, but not below this.
pub(crate) const REMOVAL_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The largest `trim.grace_ms`, which is ten years. A larger one is refused.
pub(crate) const TRIM_GRACE_MAX_MS: u64 = 315_360_000_000;

/// How many times per grace period a leader checks whether to save its progress. The interval is clamped between
/// `REMOVAL_INTERVAL_MIN` and `REMOVAL_TICK`.
pub(crate) const GRACE_CHECKS: u32 = 32;

/// How often a node compares its `trim.grace_ms` with that of the other nodes, if no trim makes it ask earlier.
pub(crate) const GRACE_SURVEY_INTERVAL: Duration = Duration::from_secs(5);

/// A warning about a lasting state of trims or retention is repeated after this time.
pub(crate) const REMOVAL_WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// Maximum warnings about trims and retention per `REMOVAL_WARNING_INTERVAL`. Further ones are dropped.
pub(crate) const REMOVAL_WARNINGS_MAX: usize = 1_024;

/// The name of the user in a removal note is cut to this length.
pub(crate) const AUDIT_USER_MAX_BYTES: usize = 255;

/// While a leader has this many erased events that it has not overwritten, further erasures get `TRYAGAIN`.
pub(crate) const UNREDACTED_MAX: u64 = 2_000_000;

/// `EERASE` waits this long for the nodes, and reports the others as pending.
pub(crate) const ERASURE_WAIT: Duration = Duration::from_secs(1);

/// The most ids in one event `sierradb.erased`. More take several events.
pub(crate) const ERASURE_NOTICE_IDS: usize = 1_000;

/// `EERASURE` ends its page after this time, and `EERASE STREAM` gives up a lookup of its stream id in another partition.
pub(crate) const ERASURE_LOOKUP_TIME: Duration = Duration::from_secs(2);

/// Maximum lookups that `EERASURE` and `EERASE` have in flight for one bucket. Further ones wait.
pub(crate) const ERASURE_LOOKUPS: usize = 32;

/// The most events that are tried for the partition key of a stream with corrupt events. Then its command gets `READERR`.
pub(crate) const STREAM_KEY_PROBES: u64 = 16;

/// The log line of a destructive command cuts the request to this length.
pub(crate) const AUDIT_REQUEST_MAX_BYTES: usize = 1_024;

/// The most retention rules of a database. Another one is refused.
pub(crate) const RETENTION_RULES_MAX: usize = 256;

/// Maximum product of retention rules and partitions. It lowers the rule limit of a database with many partitions.
pub(crate) const RETENTION_CURSORS_MAX: usize = 1 << 18;

/// How often a change of the rules is tried while others change them too. Then it gets `TRYAGAIN`.
pub(crate) const RULE_CHANGE_ATTEMPTS: usize = 8;

/// The time between two passes of the retention rules.
pub(crate) const RETENTION_INTERVAL: Duration = Duration::from_secs(60);

/// The longest wait for rules, groups or clocks of other nodes. Without those that it needs, retention trims nothing.
pub(crate) const RETENTION_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// A rule continues its pass for this long. Then the other rules of the bucket get their turns.
pub(crate) const RETENTION_TURN: Duration = Duration::from_millis(250);

/// After each slice, retention pauses at most this many times as long as it has read.
pub(crate) const RETENTION_PAUSE_FACTOR: u32 = 30;

/// A rule halves its pauses after each turn in which it has not passed this many times as many events as were appended.
pub(crate) const RETENTION_HEADROOM: u64 = 3;

/// A rule that makes no pauses takes steps of this many times the usual size, so that it waits for fewer syncs.
pub(crate) const RETENTION_STEP_GROWTH: usize = 8;

/// A group that holds a rule back is logged once the rule lags by this much.
pub(crate) const RETENTION_HELD_LAG: Duration = Duration::from_secs(1);

/// The shortest retention pause. Shorter ones accumulate until they reach it.
pub(crate) const RETENTION_PAUSE_MIN: Duration = Duration::from_millis(1);

/// The longest retention pause. A slice that would earn a longer one has mostly waited for the disk or for other
/// requests.
pub(crate) const RETENTION_PAUSE_MAX: Duration = Duration::from_millis(50);

/// For a large slice, the cap on the retention pause rises to this much per event read.
pub(crate) const RETENTION_PAUSE_MAX_PER_EVENT: Duration = Duration::from_micros(200);

/// The most groups that one bucket names as holding a rule back. The others are left out.
pub(crate) const RETENTION_HOLDERS_MAX: usize = 16;

/// The wall clock has jumped if it gains more than this on the monotonic clock between two readings.
pub(crate) const CLOCK_JUMP_MIN: Duration = Duration::from_secs(1);

/// The most consumer groups of a database. Another `EGROUP CREATE` is refused.
pub(crate) const GROUPS_MAX: usize = 10_000;

/// Maximum product of consumer groups and partitions. It lowers the group limit of a database with many partitions.
pub(crate) const GROUP_CURSORS_MAX: usize = 1 << 20;

/// The memory that one value of a filter takes besides its text.
pub(crate) const FILTER_VALUE_OVERHEAD_BYTES: usize = 160;

/// The memory for the filters of all groups. `EGROUP CREATE` is refused beyond it, but stored groups always load.
pub(crate) const GROUP_FILTERS_MAX_BYTES: usize = 64 << 20;

/// The memory for the large filters of all subscriptions and reads on a node. Another one gets `TRYAGAIN`.
pub(crate) const LARGE_FILTERS_MAX_BYTES: usize = 64 << 20;

/// A filter up to this size does not count as large, so it is never refused.
pub(crate) const SMALL_FILTER_MAX_BYTES: usize = 8 << 10;

/// The log reports each kind of probable mistake in requests at most this often.
pub(crate) const MISTAKE_WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// How long a founder of a new cluster tries to enable the first feature flags. After that, their first use enables them.
pub(crate) const FIRST_FEATURES_WAIT: Duration = Duration::from_secs(10);

/// The pause between attempts to enable the first feature flags.
pub(crate) const FIRST_FEATURES_PAUSE: Duration = Duration::from_millis(20);

/// The most parked streams of a group in one partition. Another `EGROUP PARK` is refused.
pub(crate) const PARKED_MAX: usize = 1_000;

/// The most streams in the reply of `EGROUP PARKED`. The others are left out.
pub(crate) const PARKED_LISTED_MAX: usize = 10_000;

/// The reason given to `EGROUP PARK` is truncated to this length.
pub(crate) const PARK_REASON_MAX_BYTES: usize = 1_000;

/// A batch of a group ends before the event that would exceed this size, unless that is its first.
pub(crate) const GROUP_BATCH_MAX_BYTES: usize = 1 << 20;

/// A note of progress ends with the item that exceeds this size, or a quarter of the transaction limit.
pub(crate) const PROGRESS_NOTE_BYTES: usize = 256 << 10;

/// A bucket's group progress is rewritten in full once the items that a new leader would replay exceed twice the full
/// size plus this margin.
pub(crate) const PROGRESS_SPARE_ITEMS: u64 = 1_024;

/// A group position that has only skipped non-matching events is saved after this many.
pub(crate) const GROUP_SKIPS_UNSAVED: u64 = 10_000;

/// How often a node reads new definitions of groups and checks which buckets it leads. It is also the longest wait of a
/// request on another node, and must be shorter than the timeout of such requests.
pub(crate) const GROUP_TICK: Duration = Duration::from_secs(1);

/// How often changed positions are saved. After a crash, the events that were acknowledged since then come again.
pub(crate) const GROUP_SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// How long a leader delivers nothing after it has prepared a transfer. If it still leads then, it goes on.
pub(crate) const GROUP_TRANSFER_PAUSE: Duration = Duration::from_secs(2);

/// The pause before a request is sent again to a bucket without a leader.
pub(crate) const GROUP_LEADER_WAIT: Duration = Duration::from_millis(20);

/// How often a change of the definitions is tried while other nodes change them too. Then it gets `TRYAGAIN`.
pub(crate) const GROUP_CHANGE_ATTEMPTS: usize = 8;
