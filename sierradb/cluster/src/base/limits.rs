//! Limits and timeouts of this crate.
//!
//! A count, size or threshold that changes neither a format nor a documented result belongs in `knobs.rs`.

use std::time::Duration;

/// The shortest election timeout, in ticks. It is above ten, because voters refuse to vote for ten ticks after a
/// heartbeat.
pub const ELECTION_FIRST_TICK: u64 = 11;

/// The range of ticks over which election timeouts are spread. The `raft` crate requires every election timeout to be
/// below twice `ELECTION_TICKS`.
pub const ELECTION_SPREAD_TICKS: u64 = 9;

/// The maximum number of replicas on one node, as a percentage of the average number per node. The result is rounded
/// up.
pub const PLACEMENT_LOAD_PERCENT: u64 = 110;

/// Time between two ticks of a replica.
pub const TICK: Duration = Duration::from_millis(100);

/// Ticks without a heartbeat after which a follower considers its leader lost.
pub const ELECTION_TICKS: usize = 10;

/// Ticks between a leader's heartbeats.
pub const HEARTBEAT_TICKS: usize = 2;

/// If more than this many sent entries are uncommitted, a leader waits for them to commit before it sends the next
/// batch of entries to its followers.
pub const FEW_ENTRIES: u64 = 8;

/// Replaces [`FEW_ENTRIES`] while the node's other buckets have more uncommitted entries than that.
pub(crate) const FEW_ENTRIES_IF_BUSY: u64 = 2;

/// After replicating a batch of `n` entries, with `n` above [`FEW_ENTRIES`], the leader delays the next batch until
/// that batch has at least `n - n / COMPANY_LESS` entries.
pub const BATCH_SLACK_DIVISOR: usize = 8;

/// Maximum time that a leader waits for more entries before it replicates a batch. This is the only timer in the append
/// path. Without the wait, 64 clients without pipelining lose 20 % of their throughput and see higher latency. With
/// half the value they lose 10 %, and with twice the value 16 pipelining clients lose 10 %.
pub const BATCH_WAIT: Duration = Duration::from_millis(4);

/// A leader stops holding or awaiting a turn to store its round after this many ticks.
pub(crate) const PERMIT_TICKS: u32 = 2;

/// Maximum time for which a leader defers sending entries to a follower. With many busy buckets, the rounds of one
/// are tens of milliseconds apart, and a shorter time would merge none of them.
pub const MAX_DEFERRAL: Duration = Duration::from_millis(80);

/// Maximum length of the `context` field of a Raft message.
pub const MAX_CONTEXT_BYTES: usize = 32;

/// A leader whose disk has been slow, full or unreadable for this many ticks transfers leadership. A replica counts as
/// lagging once no pending write has completed for this long, or a reader has waited this long for an entry.
pub const SLOW_DISK_TICKS: u32 = 10;

/// A replica is reported as stuck once no write has completed for this many ticks. This is longer than a compaction
/// takes.
pub const STUCK_TICKS: u32 = 100;

/// How often a replica that is out of disk space asks for new removal notes (log records that erase or trim events).
pub const PREVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// Ticks after which an unanswered read index request is retried.
pub const READ_RETRY_TICKS: u32 = 4;

/// A read after `READONLY` reuses a read index that was requested less than this long ago.
pub const LOCAL_READ_AGE: Duration = Duration::from_secs(1);

/// How often a replica renews its read index while a client wants local reads.
pub const LOCAL_READ_RENEWAL: Duration = Duration::from_millis(300);

/// How often a node asks the peers that send no reports which buckets they lead.
pub const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A timer that fires this late shows that the process has stalled.
pub const STALL_MIN: Duration = Duration::from_millis(200);

/// A node transfers its leaderships once it has lost this much time in recent stalls.
pub const STARVED_AFTER: Duration = Duration::from_millis(1_500);

/// The most memory for replies that wait for room on their links. Further replies are dropped.
pub const WAITING_REPLIES_BYTES: usize = 128 << 20;

/// The memory that a waiting reply takes in addition to its content.
pub const WAITING_REPLY_OVERHEAD_BYTES: usize = 4 << 10;

/// Timeout for a request to another node.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Time after which a read that this node serves for a peer stops and returns a partial result.
pub const PEER_READ_TIME: Duration = Duration::from_secs(1);

/// When serving a peer's read, a node doubles the chunk size after each chunk that it reads within this time.
pub const FAST_CHUNK_TIME: Duration = Duration::from_millis(100);

/// If a search that this node serves for a peer takes longer than [`PEER_READ_TIME`], the node searches only this many
/// sequences instead of the whole range.
pub const SLOW_SEARCH_EVENTS: u64 = 32;

/// Before retrying a batch, a node asks the leader whether the batch's appends, and up to this many appends queued
/// after them, are stored.
pub const LATER_APPENDS_CHECKED: usize = 256;

/// How long an append waits for a leader before it checks again, unless it is woken earlier.
pub const LEADER_WAIT: Duration = Duration::from_millis(100);

/// Claims of stream ids wait for a bucket until it has been without a leader for this long, and then fail at once.
pub const CLAIM_LEADER_WAIT: Duration = Duration::from_secs(3);

/// How often a node checks whether it must write the pointers of older streams.
pub const BACKFILL_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Number of recent startup ids that a node keeps in its `cluster` file. A peer that has seen none of these ids cannot
/// distinguish an older copy of the node's data directory from the original.
pub const MAX_BOOT_IDS: usize = 100;

/// Interval at which a node resends its greeting (handshake message) while a new cluster waits for all of its nodes.
pub const GREETING_INTERVAL: Duration = Duration::from_millis(500);

/// Interval between log messages that say what a starting node is waiting for.
pub const WAIT_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Retry delay after the file `cluster` could not be saved.
pub const SAVE_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Timeout of one long poll for the watermarks of a bucket on another node.
pub const WATCH_TIMEOUT: Duration = Duration::from_secs(1);

/// Retry delay when a corrupt replica finds no leader to repair its log from.
pub const TAIL_RETRY_DELAY: Duration = Duration::from_millis(250);

/// The longest delay between attempts to repair a log in place. The delay starts at `TAIL_RETRY_DELAY` and doubles.
pub(crate) const HOLE_RETRY_MAX: Duration = Duration::from_secs(30);

/// Number of unanswered requests after which an attempt to repair a log in place goes on without that node.
pub(crate) const SALVAGE_ATTEMPTS: u32 = 3;

/// Time after which a corrupt replica that cannot be repaired is reported to the operator.
pub(crate) const UNREPAIRED_AFTER: Duration = Duration::from_secs(5);

/// Retry delay for fetching an intact copy of a corrupt entry.
pub const REPAIR_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Number of disk errors after which the repair of a corrupt segment gives up.
pub const REPAIR_ATTEMPTS: u32 = 10;

/// The timeouts of a replica's successive attempts to fetch log entry fingerprints from another node.
pub const SAMPLE_TIMEOUTS: [Duration; 4] =
    [TICK, Duration::from_millis(200), Duration::from_millis(500), CALL_TIMEOUT];

/// If a replica cannot compare its log with a new leader's log within this time, it follows the leader without the
/// comparison.
pub const COMPARE_TIMEOUT: Duration = Duration::from_secs(3);

/// After startup, local reads wait at most this long for the replica's log to be compared with the leader's log.
pub const UNVERIFIED_WAIT: Duration = Duration::from_secs(5);

/// How often a replica whose log differs from its leader's checks whether a majority has the leader's history.
pub const DISPUTE_INTERVAL: Duration = Duration::from_millis(250);

/// How often a node that lacks the file `history` checks for peers that it has not yet asked for their copy.
pub const HISTORY_INTERVAL: Duration = Duration::from_secs(1);

/// A leader counts as blocked for this many ticks after it failed to read entries for another replica.
pub const BLOCKED_TICKS: u32 = 20;

/// Timeout for a leadership transfer that an operator has requested.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// How long another node must lead at least two more buckets than this node before this node asks to take over one of
/// them.
pub const BALANCE_AFTER: Duration = Duration::from_secs(60);

/// Upper limit of the balancing delay, which doubles after each unsuccessful request.
pub const BALANCE_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// Interval between checks of the leader balance, and so the minimum time between two transfers.
pub const BALANCE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a node that shuts down waits for its leaderships to be transferred.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum time that a leadership transfer waits for the coordinator to save its state before proceeding anyway.
pub(crate) const PREPARE_TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);

/// The highest node id. Ids start at 1.
pub const MAX_NODE: u32 = 65_535;

/// How often a leader compares its bucket's members with the target placement. This is also the minimum time between
/// two steps of moving a replica to another node.
pub const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);

/// Interval at which a node resends the times of the last backups, because a message may have been lost.
pub(crate) const LAST_BACKUPS_INTERVAL: Duration = Duration::from_secs(30);

/// Interval at which a node resends its replica status report if nothing has changed.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Age after which a node's replica status report is ignored.
pub const REPORT_MAX_AGE: Duration = Duration::from_secs(4);

/// A replica that has sent its leader nothing for this many ticks does not count as caught up.
pub const SILENT_TICKS: u32 = 10;

/// Maximum length of the name of a zone or a node, which is that of a Kubernetes label value.
pub const MAX_LABEL_BYTES: usize = 63;

/// Maximum number of buckets that a node copies at once. Further buckets wait.
pub const MAX_COPIES: usize = 4;

/// A copy (a Raft learner) that has applied no entry for this many ticks no longer counts toward [`MAX_COPIES`].
pub const IDLE_TICKS: u32 = 50;

/// Default rate at which a leader reads its log for the learners of a bucket.
pub const DEFAULT_COPY_BYTES_PER_SECOND: u64 = 64 << 20;

/// Default downtime after which a node's replicas move elsewhere, if there are more nodes than replicas per bucket.
pub const DEFAULT_REPLACE_AFTER: Duration = Duration::from_secs(15 * 60);

/// An admitted node that does not connect within this time is removed from the node table.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Timeout for a change of the node table.
pub const TABLE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a request to drain or remove a node waits for a joining node to become active. After that, the request is
/// refused.
pub const ACTIVATION_WAIT: Duration = Duration::from_secs(5);

/// Polling interval while waiting for a change of the node table.
pub const TABLE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A replica that could not be opened or deleted is tried again after this long.
pub const HOST_RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long a cluster counts its events for a plain `EBACKUP MOMENT`. If no two counts agree, the request fails.
pub const STABLE_COUNT_TIMEOUT: Duration = Duration::from_secs(3);

const _: () = assert!(PEER_READ_TIME.as_millis() * 2 <= CALL_TIMEOUT.as_millis());
const _: () = assert!(MAX_DEFERRAL.as_millis() < TICK.as_millis());
const _: () = assert!(WATCH_TIMEOUT.as_millis() < CALL_TIMEOUT.as_millis());
const _: () = assert!(ELECTION_FIRST_TICK + ELECTION_SPREAD_TICKS <= 20);
const _: () = assert!(PLACEMENT_LOAD_PERCENT >= 100);

/// Maximum number of attempts to enable a feature when concurrent requests conflict. After the last attempt, the
/// request fails with a retryable error.
pub(crate) const ENABLE_ATTEMPTS: usize = 3;
