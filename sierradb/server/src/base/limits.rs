//! The size limits, timeouts and intervals of this crate.
//!
//! A count, size or threshold that changes neither a format nor a documented result belongs in `knobs.rs`.

use std::time::Duration;

/// Maximum bytes of in-flight appends on the node. At the limit, no connection is read until some appends finish.
pub const MAX_APPEND_BYTES_IN_FLIGHT: usize = 512 << 20;

/// The smallest memory budget for in-flight appends that the simulator may choose.
pub const APPENDS_LEAST_BYTES: u64 = 64 << 10;

/// Commands queued in `MULTI` may use only `1 / QUEUED_PART` of the memory budget for in-flight appends, so that a
/// client that never sends `EXEC` cannot block other appends.
pub const QUEUED_DIVISOR: usize = 4;

/// The smallest memory budget for unsent replies that the simulator may choose.
pub const OUTPUT_LEAST_BYTES: u64 = 64 << 10;

/// The overhead charged for a command queued in `MULTI`, in addition to its arguments.
pub const QUEUED_COMMAND_BYTES: usize = 128;

/// The number of requests between `READ_AHEAD_BYTES` and `MEDIUM_REQUEST_BYTES` in size that the server receives
/// concurrently. Further requests of that size wait.
pub const MEDIUM_REQUESTS: usize = 128;

/// Total memory for receiving requests larger than `MEDIUM_REQUEST_BYTES`. Each such request is charged the maximum
/// request size.
pub const MAX_UPLOAD_BYTES: usize = 512 << 20;

/// How long a client may stall while sending a long request. After that it is disconnected if other clients are waiting
/// for an upload slot (a permit to receive a long request).
pub const UPLOAD_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A reply built directly from memory is cheaper than other reads, so its size is divided by this factor before it is
/// charged against `MAX_TURN_READ_BYTES`.
pub(crate) const IMMEDIATE_REPLY_SPEEDUP: usize = 4;

/// Maximum number of users. The limit applies separately to the users file and to the `auth.users` setting.
pub const MAX_USERS: usize = 1_000;

/// Maximum size of the users file, for both reading and writing.
pub const MAX_USERS_FILE_BYTES: usize = 4 << 20;

/// Maximum length of a user name.
pub const MAX_USER_NAME_BYTES: usize = 128;

/// Maximum rules in one `ACL SETUSER`.
pub const MAX_RULES: usize = 512;

/// Maximum length of an ACL rule, including any password in it.
pub const MAX_RULE_BYTES: usize = 1_024;

/// Maximum passwords per user. This bounds the cost of a login, which may compute one hash per password.
pub const MAX_PASSWORDS: usize = 8;

/// Maximum stream patterns in one user's ACL rules. This bounds the cost of permission checks, which may match each
/// stream of a request against every pattern.
pub const MAX_STREAM_RULES: usize = 256;

/// Maximum password length in a login. A longer password is rejected without being checked.
pub const MAX_LOGIN_BYTES: usize = 64 << 10;

/// Maximum memory cost of a stored password hash, in KiB.
pub const HASH_MAX_KIB: u32 = 256 << 10;

/// Maximum number of passes (time cost) of a stored password hash.
pub const HASH_MAX_PASSES: u32 = 16;

/// After a failed password check, logins from clients that have already closed their connection are delayed by this
/// long.
pub const CLOSED_LOGIN_PAUSE: Duration = Duration::from_secs(2);

/// Within `CLOSED_LOGIN_PAUSE` after a failed password check, a login waits this long before its password is hashed.
/// The wait lets the server notice a client that disconnects right after sending its login.
pub const LOGIN_GRACE: Duration = Duration::from_millis(5);

/// How long an ACL change waits for another server to release the lock on the users file. The change is then refused.
pub const USERS_LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between attempts to lock the users file.
pub const USERS_LOCK_PAUSE: Duration = Duration::from_millis(5);

/// How long an ACL change retries if opening the users lock file fails with a permission error, before the change is
/// refused. The error can be temporary, because the process that created the file may not have set its permissions yet.
pub(crate) const USERS_LOCK_DENIED_TIMEOUT: Duration = Duration::from_millis(200);

/// The timeout for each of two phases of a change to the cluster's shared users: waiting for earlier changes on this
/// node, and retrying after conflicting changes on other nodes.
pub const USERS_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest random pause before a change of shared users is retried, in milliseconds.
pub const USERS_RETRY_PAUSE_MS: u64 = 20;

/// How often a node compares its local users with the shared users in the log. Also how long an ACL change waits for
/// the other nodes to apply it.
pub const USERS_TICK: Duration = Duration::from_secs(1);

/// How long a starting node tries to bring its local copy of the shared users up to date.
pub const USERS_STARTUP_WAIT: Duration = Duration::from_secs(2);

/// The pause between attempts to update the shared users at startup.
pub const USERS_STARTUP_PAUSE: Duration = Duration::from_millis(20);

/// Maximum bytes of user definitions in one internal log record (note).
pub const USERS_NOTE_MAX_BYTES: usize = 64 << 10;

/// Maximum symbolic links to follow when resolving the path of the users file. A longer chain is rejected as a loop.
pub const MAX_SYMLINKS: usize = 40;

/// Maximum entries in `ACL LOG`. The oldest is evicted first.
pub const MAX_DENIALS: usize = 128;

/// A denial is merged into a matching `ACL LOG` entry that is no older than this.
pub const DENIALS_GROUPED_MS: u64 = 60_000;

/// The delay of the reply to the first wrong password. It doubles with each further failure.
pub const LOGIN_DELAY_FIRST: Duration = Duration::from_millis(50);

/// Maximum delay of the reply to a wrong password. It is kept short because clients time out after about five seconds,
/// and would then never see the error.
pub const LOGIN_DELAY_MAX: Duration = Duration::from_secs(2);

/// The login delay resets after this long without a wrong password.
pub const LOGIN_DELAY_RESET: Duration = Duration::from_secs(60);

/// Minimum interval between log messages about wrong passwords.
pub const LOGIN_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Minimum size of the ring buffer that records requests for debug bundles.
pub const OP_LOG_MIN_BYTES: u64 = 1 << 20;

/// Maximum size of one request's arguments in the request log, after payloads have been replaced with hashes. A longer
/// request is recorded without arguments.
pub const OP_LOG_ARGUMENT_BYTES: usize = 1 << 20;

/// How many values at the start of an encoded reply the request log searches for integers. Later ones are not recorded.
pub const OP_LOG_REPLY_VALUES: usize = 16;

/// The size of the ring buffer that records server events for debug bundles.
pub const EVENT_RING_BYTES: u64 = 1 << 20;

/// Maximum bytes that a debug log buffers in memory. The buffer is also limited to a quarter of the log's size. Lines
/// that do not fit are dropped and counted.
pub const DEBUG_PENDING_BYTES: usize = 4 << 20;

/// How long a debug log collects lines before writing them to disk together. A crash can lose the lines collected in
/// this period.
pub const DEBUG_FLUSH_DELAY: Duration = Duration::from_millis(10);

/// How long a starting server waits for a debug log file to open. After that it accepts clients anyway.
pub const DEBUG_OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a stopping server waits for a debug log to flush its buffered lines.
pub const DEBUG_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the server samples its own state for debug bundles.
pub const STATE_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// An outage is logged once buckets have refused appends in this many consecutive state samples. A normal leader
/// election ends sooner, so it is not logged as an outage.
pub const OUTAGE_MIN_SAMPLES: u32 = 5;

/// A task that wakes up this late indicates that the whole runtime stalled.
pub const STALL_MIN: Duration = Duration::from_millis(500);

/// A wall clock jump is detected if the wall clock and the monotonic clock diverge by this much between two samples of
/// the server's state.
pub const CLOCK_STEP_MIN: Duration = Duration::from_secs(1);

/// How long `debug-bundle` waits for each answer of a server.
pub const BUNDLE_REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum size of a reply that `debug-bundle` accepts.
pub const BUNDLE_REPLY_MAX_BYTES: usize = 16 << 20;

/// The maximum payload or metadata length for which a redacted debug bundle replaces the hash in the request log with
/// the hash of the filler bytes. For a greater length, which no valid request has, the hash becomes null.
pub const MAX_HASHED_BYTES: usize = 1 << 30;

/// Compressed bytes of a debug bundle that are buffered before a write.
pub const BUNDLE_WRITE_BYTES: usize = 1 << 20;

/// Maximum subscriptions per connection. More are refused.
pub const MAX_SUBSCRIPTIONS: usize = 1_024;

/// A client that has not finished its TLS handshake within this time is disconnected.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How often the TLS files are checked for changes.
pub const TLS_FILES_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum number of subscriptions for which lag metrics are tracked. A subscription that starts after the limit is
/// reached has no lag metrics.
pub const LAG_SUBSCRIPTIONS: usize = 1_000;

/// The time limit for measuring subscription lags in one request. The remaining subscriptions are omitted.
pub const LAG_TIMEOUT: Duration = Duration::from_secs(1);

/// Buckets of a latency histogram: eight per power of two, up to about a minute.
pub const LATENCY_BUCKETS: usize = 200;

/// A client that reads nothing for this long is disconnected if other connections need its output memory.
pub const OUTPUT_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The minimum of `network.output_max_bytes`, which is enough for two replies of the default maximum size.
pub const OUTPUT_MIN_BYTES: u64 = 32 << 20;

/// How long a stop waits for a startup to finish its disk operations. A longer recovery is abandoned, as in a crash.
pub(crate) const STARTUP_STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a stopping server waits for in-flight requests.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Idle seconds before the operating system sends TCP keepalive probes.
pub const KEEP_ALIVE_SECS: u32 = 300;

/// How long a connection stays open after a pub/sub channel has failed and sent its last message. Client libraries
/// reconnect and resubscribe immediately, so without this pause they would retry in a busy loop.
pub const BROKEN_CHANNEL_PAUSE: Duration = Duration::from_secs(2);

/// How long a closing connection keeps reading input, so that its final reply reaches the client.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum corrupt ranges that `INFO` lists. Further ones are only counted.
pub const INFO_CORRUPT_RANGES: usize = 16;

/// Maximum milliseconds that an `EREAD` blocks if its start position is beyond the end of the stream or partition.
pub const AHEAD_WAIT_MS: u64 = 1_000;

/// The timeout for looking up optional details of a reply: the stored event behind a duplicate id error, or whether a
/// subscription starts beyond the end of its source. On timeout, the details are omitted.
pub const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Soft limit on the event bytes that one `ESTREAMS` scans.
pub const LIST_SCANNED_BYTES: usize = 256 << 20;

/// Bytes that `import` reads at a time.
pub const IMPORT_READ_BYTES: usize = 1 << 20;

/// The maximum size of a JSON object or a transaction in `import`. It fits 16 MiB of event data even if every byte is
/// escaped.
pub const IMPORT_MAX_BYTES: usize = 256 << 20;

/// Maximum consecutive events with the same transaction id in an import. Equal to the server's limit per transaction.
pub const IMPORT_TRANSACTION_EVENTS: usize = 65_535;

/// Maximum bytes in an `import` batch. At any time, one batch is in flight, one is queued and one is being read.
pub const IMPORT_BATCH_BYTES: usize = 8 << 20;

/// Maximum unacknowledged appends that `import` has in flight. It is just below the 1,024 requests that a server reads
/// ahead per connection.
pub const IMPORT_WINDOW: usize = 1_000;

/// Maximum unacknowledged events of `import`, so that their replies fit in the server's output buffer even if `import`
/// reads them slowly.
pub const IMPORT_WINDOW_EVENTS: usize = 16_384;

/// Maximum unacknowledged bytes of `import`, so that appends do not time out on a slow link.
pub const IMPORT_WINDOW_BYTES: usize = 4 << 20;

/// A filtered read searches for this many milliseconds, and then replies with the position that it has reached.
pub(crate) const SEARCH_TIME_MS: u64 = 1_000;

/// The matches that a span of a backward read may have beyond those that are wanted. A span with more is halved.
pub(crate) const SPAN_SPARE_EVENTS: usize = 8;

/// The factor by which a search from the end of a partition widens its steps while it finds nothing.
pub(crate) const SPAN_GROWTH: u64 = 8;

/// How long a blocking `EALL ORDERED` pauses after an attempt that made no progress although newer events exist. The
/// pause prevents a busy loop while the global order of those events is not final.
pub(crate) const ORDERED_RETRY_PAUSE: Duration = Duration::from_millis(10);

/// Maximum events that one step of an erasure, a trim or a retention rule examines. Larger operations use several
/// steps.
pub(crate) const REMOVAL_STEP_EVENTS: u64 = 1_024;

/// The time limit for one step of an erasure or trim that looks up many events. It is well below the timeout of
/// requests between nodes.
pub(crate) const REMOVAL_STEP_TIME: Duration = Duration::from_millis(100);

/// The pause before a step of an erasure or trim is retried. Retries end after the append timeout, and the command then
/// fails with `CLUSTERDOWN`.
pub(crate) const REMOVAL_RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The polling interval of the background tasks for trims and erasures. They check feature flags, sample the clock,
/// advance the grace period of trims, and purge the request log.
pub(crate) const REMOVAL_TICK: Duration = Duration::from_secs(1);

/// The minimum interval of the background tasks for trims and retention, which run more often if `trim.grace_ms` is
/// short.
pub(crate) const REMOVAL_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The largest `trim.grace_ms`, which is ten years. A larger one is refused.
pub(crate) const TRIM_GRACE_MAX_MS: u64 = 315_360_000_000;

/// A bucket's leader periodically checks whether to record the elapsed grace time of trims. This is the number of
/// checks per grace period. The resulting interval is clamped between `REMOVAL_INTERVAL_MIN` and `REMOVAL_TICK`.
pub(crate) const GRACE_CHECKS: u32 = 32;

/// How often a node fetches `trim.grace_ms` from the other nodes to compare it with its own setting. A trim can trigger
/// an earlier comparison.
pub(crate) const GRACE_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How often the warning about an ongoing problem with trims or retention is repeated.
pub(crate) const REMOVAL_WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// Maximum warnings about trims and retention per `REMOVAL_WARNING_INTERVAL`. Further ones are dropped.
pub(crate) const REMOVAL_WARNINGS_MAX: usize = 1_024;

/// The user name in the log record of an erasure or trim is truncated to this length.
pub(crate) const AUDIT_USER_MAX_BYTES: usize = 255;

/// Maximum events that a bucket's leader has marked as erased but not yet overwritten on disk. At the limit, further
/// erasures fail with `TRYAGAIN`.
pub(crate) const UNREDACTED_MAX: u64 = 2_000_000;

/// How long `EERASE` waits for all nodes to overwrite the erased content. Nodes that have not confirmed by then are
/// reported as pending.
pub(crate) const ERASURE_WAIT: Duration = Duration::from_secs(1);

/// Maximum event ids listed in one `sierradb.erased` notification event. A larger erasure appends several
/// notifications.
pub(crate) const ERASURE_NOTICE_IDS: usize = 1_000;

/// The time limit for building one page of an `EERASURE` reply. Also the timeout when `EERASE STREAM` looks for the
/// same stream id in another partition.
pub(crate) const ERASURE_LOOKUP_TIME: Duration = Duration::from_secs(2);

/// Maximum events of a stream that are read to learn its partition key. If all of them are corrupt, the command fails
/// with `READERR`.
pub(crate) const STREAM_KEY_PROBES: u64 = 16;

/// When a destructive command is logged, the request text is truncated to this length.
pub(crate) const AUDIT_REQUEST_MAX_BYTES: usize = 1_024;

pub(crate) const RETENTION_RULES_MAX: usize = 256;

/// Upper limit for the number of retention rules multiplied by the number of partitions. A database with many
/// partitions therefore allows fewer than `RETENTION_RULES_MAX` rules.
pub(crate) const RETENTION_CURSORS_MAX: usize = 1 << 18;

/// Maximum attempts to change the retention rules when concurrent changes conflict. The request then fails with
/// `TRYAGAIN`.
pub(crate) const RULE_CHANGE_ATTEMPTS: usize = 8;

pub(crate) const RETENTION_INTERVAL: Duration = Duration::from_secs(60);

/// The timeout for fetching retention rules, consumer group positions or clock readings from other nodes. If a required
/// lookup times out, retention trims nothing.
pub(crate) const RETENTION_LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The time slice for applying one retention rule to a bucket, after which the next rule is applied.
pub(crate) const RETENTION_TIME_SLICE: Duration = Duration::from_millis(250);

/// After each batch of reads, retention pauses for at most this multiple of the time that the reads took.
pub(crate) const RETENTION_PAUSE_FACTOR: u32 = 30;

/// A retention rule aims to scan events this many times as fast as they are appended. After each time slice in which
/// the scan misses that rate, the pauses between its batches are halved.
pub(crate) const RETENTION_HEADROOM: u64 = 3;

/// When a retention rule runs at full speed, without pauses, its batches are larger by this factor, so that it waits
/// for fewer disk syncs.
pub(crate) const RETENTION_STEP_GROWTH: usize = 8;

/// If a consumer group delays a retention rule's trims by at least this long, the group is reported in the server log.
pub(crate) const RETENTION_HELD_LAG: Duration = Duration::from_secs(1);

/// The shortest pause between retention batches. Shorter pauses are postponed and added up until they reach this
/// duration.
pub(crate) const RETENTION_PAUSE_MIN: Duration = Duration::from_millis(1);

/// The longest pause between retention batches. Pauses are proportional to a batch's duration, but a very slow batch
/// has mostly waited for the disk or for other requests, and needs no longer pause.
pub(crate) const RETENTION_PAUSE_MAX: Duration = Duration::from_millis(50);

/// The pause allowed per event read in a retention batch. The pause after a batch is limited to this duration times the
/// number of events, or to `RETENTION_PAUSE_MAX` if that is longer.
pub(crate) const RETENTION_PAUSE_MAX_PER_EVENT: Duration = Duration::from_micros(200);

/// Maximum consumer groups that one bucket reports as preventing a retention rule from trimming. Further groups are
/// omitted.
pub(crate) const RETENTION_HOLDERS_MAX: usize = 16;

/// The wall clock is considered to have jumped if, between two readings, it advances this much further than the
/// monotonic clock.
pub(crate) const CLOCK_JUMP_MIN: Duration = Duration::from_secs(1);

/// Maximum consumer groups per database. At the limit, `EGROUP CREATE` is refused.
pub(crate) const GROUPS_MAX: usize = 10_000;

/// Upper limit for the lanes of all consumer groups multiplied by the number of partitions. A database with many
/// partitions therefore allows fewer than `GROUPS_MAX` groups.
pub(crate) const GROUP_CURSORS_MAX: usize = 1 << 20;

/// Upper limit for a group's `LANES` multiplied by the partitions of one bucket, because one note holds all of their
/// positions. A larger `LANES` is refused, but one lane is always allowed.
pub(crate) const GROUP_BUCKET_LANES_MAX: usize = 1_024;

/// The estimated memory overhead of each name, prefix or tag in an event filter, in addition to its text.
pub(crate) const FILTER_VALUE_OVERHEAD_BYTES: usize = 160;

/// The memory budget for the filters of all consumer groups. An `EGROUP CREATE` that would exceed it is refused, but
/// existing groups are always loaded.
pub(crate) const GROUP_FILTERS_MAX_BYTES: usize = 64 << 20;

/// The memory budget for the large filters of all subscriptions and reads on a node. A request that would exceed it
/// fails with `TRYAGAIN`.
pub(crate) const LARGE_FILTERS_MAX_BYTES: usize = 64 << 20;

/// A filter up to this size is exempt from the `LARGE_FILTERS_MAX_BYTES` budget, so it is never refused.
pub(crate) const SMALL_FILTER_MAX_BYTES: usize = 8 << 10;

/// How long a founder tries to enable the capabilities before it serves clients. It goes on trying afterwards.
pub(crate) const FIRST_CAPABILITIES_WAIT: Duration = Duration::from_secs(10);

/// The pause between a node's attempts to enable the capabilities.
pub(crate) const CAPABILITIES_PAUSE: Duration = Duration::from_secs(1);

/// The same pause while a founder serves no clients yet.
pub(crate) const FIRST_CAPABILITIES_PAUSE: Duration = Duration::from_millis(20);

/// Maximum parked streams per lane of a partition. At the limit, `EGROUP PARK` is refused.
pub(crate) const PARKED_MAX: usize = 1_000;

/// The streams that each tenant can park in a lane that has [`PARKED_MAX`].
pub(crate) const TENANT_PARKED_MAX: usize = 100;

/// Maximum streams listed in the reply to `EGROUP PARKED`. Further streams are omitted.
pub(crate) const PARKED_LISTED_MAX: usize = 10_000;

/// The reason given to `EGROUP PARK` is truncated to this length.
pub(crate) const PARK_REASON_MAX_BYTES: usize = 1_000;

/// Controls how often a full snapshot of a bucket's consumer group progress is saved. A snapshot is saved once the
/// progress items that a new leader would have to replay exceed twice the items in a snapshot, plus this constant.
pub(crate) const PROGRESS_SPARE_ITEMS: u64 = 1_024;

/// How often a node refreshes the consumer group definitions and checks which buckets it leads. It also limits how long
/// a forwarded group request blocks, so it must be shorter than the timeout of requests between nodes.
pub(crate) const GROUP_TICK: Duration = Duration::from_secs(1);

/// How often changed consumer group positions are saved. After a crash, events acknowledged since the last save are
/// delivered again.
pub(crate) const GROUP_SAVE_INTERVAL: Duration = Duration::from_secs(5);

/// How long a leader suspends consumer group deliveries after preparing a leadership transfer. Deliveries resume if it
/// is still the leader afterwards.
pub(crate) const GROUP_TRANSFER_PAUSE: Duration = Duration::from_secs(2);

/// Once a node has offered a batch, `EGROUP READ` waits this long for each further leader to reply.
pub(crate) const GROUP_OFFER_WAIT: Duration = Duration::from_millis(200);

/// A prefetched batch is dropped if its turn has not come within this time.
pub(crate) const PREFETCH_TTL: Duration = Duration::from_secs(1);

/// The pause before a request is sent again to a bucket without a leader.
pub(crate) const GROUP_LEADER_WAIT: Duration = Duration::from_millis(20);

/// Maximum attempts to change or look up a consumer group when changes on other nodes conflict. The request then fails
/// with `TRYAGAIN`.
pub(crate) const GROUP_CHANGE_ATTEMPTS: usize = 8;

/// A connection with `CLIENT ORDERED` looks for new stream ids in its input only if it has buffered at most this much.
pub(crate) const PREVIEW_MAX_BYTES: usize = 512 << 10;
