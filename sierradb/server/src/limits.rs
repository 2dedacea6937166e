//! Named bounds of this crate.

use std::time::Duration;

/// Requests of one connection in work; beyond it no more are read.
pub const MAX_REQUESTS_IN_FLIGHT: usize = 1_024;

/// Bytes of appends in work on the whole node; beyond it no connection is read until some ended.
pub const MAX_APPEND_BYTES_IN_WORK: usize = 512 << 20;

/// The least that it may be, in the simulation.
pub const APPENDS_LEAST_BYTES: u64 = 64 << 10;

/// Commands that wait for EXEC have this part of it: their clients may never send it, and appends must go on.
pub const QUEUED_PART: usize = 4;

/// The least memory for output, in the simulation.
pub const OUTPUT_LEAST_BYTES: u64 = 64 << 10;

/// What a command that waits for EXEC counts beside its words.
pub const QUEUED_COMMAND_BYTES: usize = 128;

/// Of a request that is not complete, each connection may hold so much: what it also may send ahead of its turn.
pub const OWN_REQUEST_BYTES: usize = READ_AHEAD_BYTES;

/// Longer ones up to this many bytes have places of their own.
pub const MEDIUM_REQUEST_BYTES: usize = 1 << 20;

/// Places for them; a further one is not received until another is complete.
pub const MEDIUM_REQUESTS: usize = 128;

/// Requests longer than that, as long as they may be, take so many bytes while they are received.
pub const MAX_UPLOAD_BYTES: usize = 512 << 20;

/// Who sends nothing for so long in the middle of a long request is closed if others wait for its place.
pub const UPLOAD_PATIENCE: Duration = Duration::from_secs(10);

/// Words of a request that another thread looks through; fewer take less than a millisecond.
pub const LONG_REQUEST_WORDS: usize = 4_096;

/// Events of an append that another thread makes and judges.
pub const LARGE_APPEND_EVENTS: usize = 1_024;

/// The same by the bytes of their data.
pub const LARGE_APPEND_BYTES: usize = 1 << 20;

/// Event data of finished reads that wait for their turn on one connection; beyond it no more requests are run.
pub const MAX_HELD_REPLY_BYTES: usize = 8 << 20;

/// Reads of one connection that wait for the disk; a further request waits for one of them.
pub const MAX_ACTIVE_READS: usize = 16;

/// Event data that reads of one connection bring before the others have their turn: some 0.1 ms of work.
pub const MAX_TURN_READ_BYTES: usize = 32 << 10;

/// A reply that is built from memory at once counts this many times less towards [`MAX_TURN_READ_BYTES`].
pub(crate) const IMMEDIATE_REPLY_SPEEDUP: usize = 4;

/// Users in the file, and again in the settings; one more is refused.
pub const MAX_USERS: usize = 1_000;

/// Longest file of users that is read or written.
pub const MAX_USERS_FILE_BYTES: usize = 4 << 20;

/// Longest name of a user.
pub const MAX_USER_NAME_BYTES: usize = 128;

/// Rules in one `ACL SETUSER`.
pub const MAX_RULES: usize = 512;

/// Longest rule, a password included.
pub const MAX_RULE_BYTES: usize = 1_024;

/// Passwords of one user: each may cost a login one hash.
pub const MAX_PASSWORDS: usize = 8;

/// Patterns of one user: each stream of a request may be held against all of them.
pub const MAX_STREAM_RULES: usize = 256;

/// A longer password of a login is wrong without a look.
pub const MAX_LOGIN_BYTES: usize = 64 << 10;

/// Most memory that a stored hash may ask for, in KiB.
pub const HASH_MAX_KIB: u32 = 256 << 10;

/// Most passes over it.
pub const HASH_MAX_PASSES: u32 = 16;

/// Wrong guesses that are remembered for a stored password until it is known. An older one is hashed again.
pub const WRONG_GUESSES_KEPT: usize = 32;

/// Failed password hashes that decide which login is hashed next. The oldest one is forgotten first.
pub const FAILED_HASHES_KEPT: usize = 64;

/// After a failed password hash, logins of clients that have closed their connection wait this long.
pub const CLOSED_LOGIN_PAUSE: Duration = Duration::from_secs(2);

/// During that time, other logins wait this long before their hash, in case their clients close too.
pub const LOGIN_GRACE: Duration = Duration::from_millis(5);

/// How long a change of users waits for another server that changes the same file. It is then refused.
pub const USERS_LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Time between two attempts to lock that file.
pub const USERS_LOCK_PAUSE: Duration = Duration::from_millis(5);

/// How long a change retries if it may not open that lock file, whose creator may be about to grant access. Then it is refused.
pub(crate) const USERS_LOCK_DENIED_TIMEOUT: Duration = Duration::from_millis(200);

/// How long a change of shared users waits for earlier changes, and again how long it retries after changes on other nodes.
pub const USERS_CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest random pause before such a retry, in milliseconds.
pub const USERS_RETRY_PAUSE_MS: u64 = 20;

/// Time between two comparisons of a node's users with the shared ones. A change also waits this long for the other nodes.
pub const USERS_TICK: Duration = Duration::from_secs(1);

/// How long a starting node that has a copy of the shared users tries to update it.
pub const USERS_STARTUP_WAIT: Duration = Duration::from_secs(2);

/// Time between two such attempts.
pub const USERS_STARTUP_PAUSE: Duration = Duration::from_millis(20);

/// The most text in one note of the shared users.
pub const USERS_NOTE_MAX_BYTES: usize = 64 << 10;

/// All shared users are written again after this many changes, or after as many changes as there are users if that is more.
pub const USERS_CHANGES_PER_REPLACEMENT: u64 = 64;

/// Symbolic links that are followed to the users file. More are refused as a loop.
pub const MAX_LINKS: usize = 40;

/// Entries of `ACL LOG`; the oldest makes room.
pub const DENIALS_KEPT: usize = 128;

/// A refusal is counted with one that is alike and no older than this.
pub const DENIALS_GROUPED_MS: u64 = 60_000;

/// How long the answer to a wrong password waits; each further one waits twice as long.
pub const LOGIN_DELAY_FIRST: Duration = Duration::from_millis(50);

/// The longest such wait: clients give up after some five seconds and would not see the reason.
pub const LOGIN_DELAY_MAX: Duration = Duration::from_secs(2);

/// After so long without a wrong password the next one waits as the first.
pub const LOGIN_CALM: Duration = Duration::from_secs(60);

/// Time between two lines of the log about wrong passwords.
pub const LOGIN_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Smallest ring of requests for debug bundles.
pub const OP_LOG_MIN_BYTES: u64 = 1 << 20;

/// The ring of events for debug bundles.
pub const EVENT_RING_BYTES: u64 = 1 << 20;

/// Lines of a ring that wait to be written, but at most a quarter of it; further ones are dropped and counted.
pub const DEBUG_PENDING_BYTES: usize = 4 << 20;

/// How long lines of a ring wait for each other: what a crash takes away of them.
pub const DEBUG_GATHER_TIME: Duration = Duration::from_millis(10);

/// How long a starting server waits for the files of a ring to be opened. After that it accepts clients anyway.
pub const DEBUG_OPEN_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a stopping server waits for the last lines of a ring.
pub const DEBUG_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the server looks at itself for what belongs into a debug bundle.
pub const WATCH_INTERVAL: Duration = Duration::from_secs(1);

/// How many of these looks in a row find buckets without appends before the log tells: an election is shorter.
pub const OUTAGE_TOLD_AFTER: u32 = 5;

/// A task that is woken so late tells that all of them waited.
pub const STALL_MIN: Duration = Duration::from_millis(500);

/// The wall clock was set if it runs apart from the other by so much between two looks.
pub const CLOCK_STEP_MIN: Duration = Duration::from_secs(1);

/// How long `debug-bundle` waits for each answer of a server.
pub const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest answer it takes.
pub const ASK_REPLY_BYTES: usize = 16 << 20;

/// Filler of more bytes is not made for its hash alone; no request is longer.
pub const MAX_HASHED_BYTES: usize = 1 << 30;

/// Compressed bytes of a bundle that collect before they are written.
pub const BUNDLE_WRITE_BYTES: usize = 1 << 20;

/// Subscriptions of one connection; a further one is refused.
pub const MAX_SUBSCRIPTIONS: usize = 1_024;

/// Events a subscription reads at a time.
pub const SUBSCRIPTION_BATCH_EVENTS: usize = 256;

/// Bytes of events a subscription reads at a time, but at least one event.
pub const SUBSCRIPTION_BATCH_BYTES: usize = 1 << 20;

/// A client that has not finished its TLS handshake after so long is hung up on.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// So often the files of TLS are looked at.
pub const TLS_FILES_INTERVAL: Duration = Duration::from_secs(2);

/// Subscriptions whose lag is a metric; one that begins while there are so many has none.
pub const LAG_SUBSCRIPTIONS: usize = 1_000;

/// So long their lags are looked up for one request; the rest is left out.
pub const LAG_TIMEOUT: Duration = Duration::from_secs(1);

/// Buckets of a latency histogram: eight per power of two, up to about a minute.
pub const LATENCY_BUCKETS: usize = 200;

/// Who reads nothing for so long is closed if others need the memory that its output takes.
pub const OUTPUT_PATIENCE: Duration = Duration::from_secs(10);

/// Smallest memory for the output of all connections: two replies of usual size.
pub const OUTPUT_MIN_BYTES: u64 = 32 << 20;

/// How long a stopping server waits for requests under way.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Seconds without traffic before the system asks whether the other end is there.
pub const KEEP_ALIVE_SECS: u32 = 300;

/// Batches that subscriptions read before others have their turn: some milliseconds of work.
pub const SUBSCRIPTION_READS_PER_ROUND: usize = 4;

/// Subscriptions of one connection that hold a batch in memory at a time; others wait their turn.
pub const SUBSCRIPTION_READERS: usize = 4;

/// How long a connection stays open behind the last message of a channel that cannot go on. Libraries connect and subscribe
/// again at once, and would do nothing else.
pub const BROKEN_CHANNEL_PAUSE: Duration = Duration::from_secs(2);

/// How long a connection that ends with an answer is read on, so that the answer arrives.
pub const LINGER_TIMEOUT: Duration = Duration::from_secs(1);

/// While a request waits for others, so much is received behind it.
pub const READ_AHEAD_BYTES: usize = 64 << 10;

/// Bytes that a connection receives before others have their turn: about a millisecond, if they are many short words.
pub const RECEIVE_TURN_BYTES: u64 = 256 << 10;

/// Rounds of reading, working and writing before a connection lets others run.
pub const ROUNDS_PER_WAKE: usize = 32;

/// Turns that few replies wait for those of further appends of the same connection, to be written with them.
pub const GATHER_TURNS: usize = 16;

/// Replies of so many bytes do not wait for company: one write of them is large enough.
pub const GATHER_REPLY_BYTES: usize = 8 << 10;

/// Damaged places that INFO lists; of more it tells the number.
pub const INFO_DAMAGED_PLACES: usize = 16;

/// A scan of fewer events is done before another thread would have begun it.
pub const LONG_SCAN_EVENTS: u64 = 16;

/// Bytes that the reply to a scan gets at once; a longer one grows step by step.
pub const SCAN_ROOM_MAX_BYTES: usize = 256 << 10;

/// Events that a search by time reads at first; then twice as many each time, up to a run.
pub(crate) const FIRST_TIMES_READ: u64 = 16;

/// Of so many events, ESEEK and EPSEEK keep the latest time.
pub const TIME_RUN_EVENTS: u64 = 4_096;

/// Of so many runs of events they keep it, 8 bytes each; beyond it, what was asked for longest ago is forgotten.
pub const TIME_RUNS_KEPT: usize = 1 << 20;

/// An EREAD whose position lies beyond the next event is answered within so many milliseconds.
pub const AHEAD_WAIT_MS: u64 = 1_000;

/// How long a server looks for what it tells beside an answer: the event that has an id already, or that a subscription
/// begins beyond the next event. Then it does without.
pub const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Bytes that a long reply grows by before others have their turn: about 0.1 ms of work.
pub const PAGE_TURN_BYTES: usize = 64 << 10;

/// Events that ESTREAMS looks at before it asks whether that was enough.
pub const LIST_BATCH_EVENTS: usize = 4_096;

/// Bytes of events that one ESTREAMS looks through, and a little more.
pub const LIST_SCANNED_BYTES: usize = 256 << 20;

/// Bytes that `import` reads at a time.
pub const IMPORT_READ_BYTES: usize = 1 << 20;

/// Bytes of a packed file that are unpacked at a time: at most a thousand times as many come out.
pub const UNPACK_PIECE_BYTES: usize = 4 << 10;

/// Room for what comes out of a file packed by zstd; it is used again and again.
pub const UNPACKED_PIECE_BYTES: usize = 128 << 10;

/// The longest JSON object, and the largest transaction, that `import` takes: more than 16 MiB with each byte escaped.
pub const IMPORT_MAX_BYTES: usize = 256 << 20;

/// Events in a row that may have the same transaction: as many as a server stores together.
pub const IMPORT_TRANSACTION_EVENTS: usize = 65_535;

/// Appends that `import` sees through before it begins the next ones.
pub const IMPORT_BATCH_APPENDS: usize = 8_192;

/// Bytes of such appends. One batch is under way, one waits, one is read.
pub const IMPORT_BATCH_BYTES: usize = 8 << 20;

/// Appends sent and not answered; a server reads no more than 1,024 requests ahead.
pub const IMPORT_WINDOW: usize = 1_000;

/// Their events: few enough that the answers fit what a server holds back for a slow reader.
pub const IMPORT_WINDOW_EVENTS: usize = 16_384;

/// Their bytes: few enough to be sent and answered in time on a slow line.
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

/// The same for their size, unless the first event is larger.
pub(crate) const REMOVAL_STEP_BYTES: usize = 1 << 20;

/// A step of many lookups ends after this time, well before a request between nodes times out.
pub(crate) const REMOVAL_STEP_TIME: Duration = Duration::from_millis(100);

/// The pause before a step is repeated. After the append timeout, its command gets `CLUSTERDOWN`.
pub(crate) const REMOVAL_RETRY_PAUSE: Duration = Duration::from_millis(20);

/// How often a node checks its feature flags, its clock, the grace period of trims, and its request log.
pub(crate) const REMOVAL_TICK: Duration = Duration::from_secs(1);

/// A short grace period shortens the intervals of trims and retention, but not below this.
pub(crate) const REMOVAL_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The largest `trim.grace_ms`, which is ten years. A larger one is refused.
pub(crate) const TRIM_GRACE_MAX_MS: u64 = 315_360_000_000;

/// A leader checks this often in each grace period whether to save its progress, within those two intervals.
pub(crate) const GRACE_CHECKS: u32 = 32;

/// How often a node compares its `trim.grace_ms` with that of the other nodes, if no trim makes it ask earlier.
pub(crate) const GRACE_SURVEY_INTERVAL: Duration = Duration::from_secs(5);

/// A warning about a lasting state of trims or retention is repeated after this time.
pub(crate) const REMOVAL_WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// The most such warnings in that time. Further ones are left out.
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

/// The most lookups that these commands have in flight for one bucket. The others wait.
pub(crate) const ERASURE_LOOKUPS: usize = 32;

/// The most events that are tried for the partition key of a stream with corrupt events. Then its command gets `READERR`.
pub(crate) const STREAM_KEY_PROBES: u64 = 16;

/// The log line of a destructive command cuts the request to this length.
pub(crate) const AUDIT_REQUEST_MAX_BYTES: usize = 1_024;

/// The most retention rules of a database. Another one is refused.
pub(crate) const RETENTION_RULES_MAX: usize = 256;

/// The most rules times partitions, which lowers that limit for a database with many partitions.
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

/// Shorter pauses are added up.
pub(crate) const RETENTION_PAUSE_MIN: Duration = Duration::from_millis(1);

/// Longer pauses are cut, because such a slice has mostly waited for the disk or for other requests.
pub(crate) const RETENTION_PAUSE_MAX: Duration = Duration::from_millis(50);

/// After a large slice, pauses are cut only at this time for each event that it has read.
pub(crate) const RETENTION_PAUSE_MAX_PER_EVENT: Duration = Duration::from_micros(200);

/// The most groups that one bucket names as holding a rule back. The others are left out.
pub(crate) const RETENTION_HOLDERS_MAX: usize = 16;

/// The wall clock has jumped if it gains more than this on the monotonic clock between two readings.
pub(crate) const CLOCK_JUMP_MIN: Duration = Duration::from_secs(1);

/// The most consumer groups of a database. Another `EGROUP CREATE` is refused.
pub(crate) const GROUPS_MAX: usize = 10_000;

/// The most groups times partitions, which lowers that limit for a database with many partitions.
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

/// The time between two such attempts.
pub(crate) const FIRST_FEATURES_PAUSE: Duration = Duration::from_millis(20);

/// The most parked streams of a group in one partition. Another `EGROUP PARK` is refused.
pub(crate) const PARKED_MAX: usize = 1_000;

/// The most streams in the reply of `EGROUP PARKED`. The others are left out.
pub(crate) const PARKED_LISTED_MAX: usize = 10_000;

/// The reason of a park is cut to this length.
pub(crate) const PARK_REASON_MAX_BYTES: usize = 1_000;

/// A batch of a group ends before the event that would exceed this size, unless that is its first.
pub(crate) const GROUP_BATCH_MAX_BYTES: usize = 1 << 20;

/// A note of progress ends with the item that exceeds this size, or a quarter of the transaction limit.
pub(crate) const PROGRESS_NOTE_BYTES: usize = 256 << 10;

/// All progress of a bucket is written again once a new leader would replay this many items more than twice that.
pub(crate) const PROGRESS_SPARE_ITEMS: u64 = 1_024;

/// A position that has only passed unwanted events is saved once it has passed this many.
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
