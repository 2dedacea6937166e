//! Limits and timeouts of this crate.

use std::time::Duration;

/// First tick at which a voter may stand for election: votes are refused for ten ticks after a heartbeat.
pub const ELECTION_FIRST_TICK: u64 = 11;

/// Ticks the first stands of all voters are spread over; all lie below twice ten ticks, as raft demands.
pub const ELECTION_SPREAD_TICKS: u64 = 9;

/// A node holds at most this many hundredths of its even share of replicas, rounded up.
pub const PLACEMENT_LOAD_PERCENT: u64 = 110;

/// Time between two ticks of a replica.
pub const TICK: Duration = Duration::from_millis(100);

/// Without a heartbeat for so many ticks nobody is taken for a leader any more.
pub const ELECTION_TICKS: usize = 10;

/// A leader sends heartbeats every so many ticks.
pub const HEARTBEAT_TICKS: usize = 2;

/// Bytes of entries in one message, except for one larger entry.
pub const MAX_MESSAGE_BYTES: u64 = 256 << 10;

/// Messages with entries on their way to a replica.
pub const MAX_INFLIGHT_MESSAGES: usize = 64;

/// Bytes of entries that are committed at a time.
pub const MAX_COMMITTED_BYTES: u64 = 8 << 20;

/// With more entries on their way, a leader sends the next ones once those are committed.
pub const FEW_ENTRIES: u64 = 8;

/// Behind more than [`FEW_ENTRIES`], the next ones wait for company until they are fewer by no more than this part.
pub const COMPANY_LESS: usize = 8;

/// But no longer than this. It is the one timer on the way of an append: without it 64 clients that wait for each reply
/// got a fifth less through, and each of them waited longer. Half of it cost them a tenth, twice as much cost 16 clients
/// with pipelines a tenth.
pub const GATHER_TIME: Duration = Duration::from_millis(4);

/// A replica that is spared gets so many rounds in one message.
pub const OWED_ROUNDS: usize = 4;

/// But none of them later than this.
pub const OWED_TIME: Duration = Duration::from_millis(20);

/// A frame with messages is sent once it is so long.
pub const MAX_FRAME_BYTES: usize = 1 << 20;

/// Longest context of a message.
pub const MAX_CONTEXT_BYTES: usize = 32;

/// Messages that wait for a replica; further ones are dropped.
pub const MAX_INBOX_MESSAGES: usize = 1024;

/// Entries kept in memory for replicas that are a little behind.
pub const RING_BYTES: u64 = 4 << 20;

/// The same once all replicas have them: their memory is soon used again, and the processor still has it at hand.
pub const RING_SPARE_BYTES: u64 = 64 << 10;

/// Reads from disk for other replicas that wait; further ones are asked for again.
pub const MAX_FETCHES: usize = 64;

/// Entries read from disk at a time for a replica that is far behind.
pub const FETCH_BYTES: u64 = 1 << 20;

/// How often the library may want the same entries before they are read.
pub const FETCH_CONTEXTS: usize = 16;

/// A leader that could not do its work for so many ticks asks another node to lead. A replica is behind
/// once its disk has finished nothing for as long, though there is work, or a reader has waited so long for an entry.
pub const UNFIT_TICKS: u32 = 10;

/// A replica is reported as stuck once its disk has finished nothing for so many ticks. A compaction takes less time.
pub const STUCK_TICKS: u32 = 100;

/// How often a replica that is out of space asks for new removal notes.
pub const PREVIEW_INTERVAL: Duration = Duration::from_secs(1);

/// The most notes that it reads at once.
pub const PREVIEW_NOTES: usize = 64;

/// While so many orders are not durable, a replica takes no further entries: they come again. On a disk that works there
/// are never more than messages on their way.
pub const MAX_UNSTORED: usize = 2 * MAX_INFLIGHT_MESSAGES;

/// The same for the bytes of their entries, with the last one beyond it.
pub const MAX_UNSTORED_BYTES: u64 = 32 << 20;

/// Messages that wait until orders are durable; further ones are dropped.
pub const MAX_HELD: usize = 1024;

/// Ticks after which a question for the committed end of a log is asked again.
pub const READ_AGAIN_TICKS: u32 = 4;

/// The longest wait for the answer of another node.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Whoever reads for another node answers after this long with what it has.
pub const READ_WITHIN: Duration = Duration::from_secs(1);

/// Events that are read for another node at first; more at a time if that is quick.
pub const PIECE_EVENTS: usize = 32;

/// A piece that took less time was quick.
pub const PIECE_QUICK: Duration = Duration::from_millis(100);

/// Sequences that are searched for another node after a search of the whole range has taken longer than [`READ_WITHIN`].
pub const SLOW_SEARCH_EVENTS: u64 = 32;

/// The most events that are read at a time from a node of an older release, to be filtered on this node.
pub const UNFILTERED_EVENTS: usize = 1024;

/// The most bytes of those events, except for one larger event.
pub const UNFILTERED_BYTES: usize = 1 << 20;

/// Appends that travel to their leader together.
pub const PARCEL_APPENDS: usize = 256;

/// And their size by the rule of the transaction limit; a larger one travels alone.
pub const PARCEL_BYTES: u64 = 1 << 20;

/// Before a batch is tried again, the fate of so many appends behind it is asked for, too.
pub const MARKS_BEHIND: usize = 256;

/// How long an append without a leader waits before it looks again, if nothing tells it earlier.
pub const LEADER_WAIT: Duration = Duration::from_millis(100);

/// Starts of a node that its record names. Whoever heard of none of them cannot tell an older copy from the original.
pub const REMEMBERED_LIVES: usize = 100;

/// Until all nodes of a new cluster have met, each greets the others so often.
pub const GREET_AGAIN: Duration = Duration::from_millis(500);

/// And tells for whom it waits so often.
pub const WAITING_TOLD: Duration = Duration::from_secs(5);

/// A node that could not note the start of another one tries it again after this long.
pub const NOTE_AGAIN: Duration = Duration::from_secs(1);

/// How long a node waits for news of a bucket that it does not hold; then it asks again.
pub const WATCH_TIMEOUT: Duration = Duration::from_secs(1);

/// A damaged replica that found no leader asks again after this long.
pub const REFILL_AGAIN: Duration = Duration::from_millis(250);

/// Another node is asked again for a damaged entry after this long.
pub const MEND_AGAIN: Duration = Duration::from_secs(1);

/// So often a disk may fail while one of its damaged segments is mended.
pub const MEND_ATTEMPTS: u32 = 10;

/// The most entries whose fingerprints travel in one message; a longer range takes several.
pub const COMPARED_ENTRIES: usize = 4096;

/// How long a replica waits for fingerprints before it asks again, attempt by attempt.
pub const COMPARE_ANSWER_WAITS: [Duration; 4] =
    [TICK, Duration::from_millis(200), Duration::from_millis(500), CALL_TIMEOUT];

/// A replica that cannot compare its log with a new leader's within this time follows that leader unchecked.
pub const COMPARE_TIMEOUT: Duration = Duration::from_secs(3);

/// Messages of a new leader that wait for the comparison; further ones are dropped, and sent again.
pub const MAX_UNCHECKED_MESSAGES: usize = 64;

/// After startup, local reads wait at most this long for the first comparison with a leader.
pub const UNVERIFIED_WAIT: Duration = Duration::from_secs(5);

/// A disputed replica asks this often whether a majority holds the other history.
pub const DISPUTE_AGAIN: Duration = Duration::from_millis(250);

/// A node without the file `history` looks this often for nodes that it has not asked yet.
pub const HISTORY_AGAIN: Duration = Duration::from_secs(1);

/// A leader counts as blocked for this many ticks after it failed to read entries for another replica.
pub const BLOCKED_TICKS: u32 = 20;

/// The longest wait for another leader that an operator wants.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// A node asks for a bucket once another one has led two more than it does for so long.
pub const BALANCE_AFTER: Duration = Duration::from_secs(60);

/// For twice as long each time that did no good, up to this.
pub const BALANCE_AFTER_MAX: Duration = Duration::from_secs(3_600);

/// How often it looks, and so the least time between two buckets.
pub const BALANCE_LOOK: Duration = Duration::from_secs(1);

/// The longest wait, when a node stops, for others to lead what it led.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a transfer of leadership waits for the coordinator to save its state. Then it goes ahead.
pub(crate) const PREPARE_TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);

/// The highest number of a node, from 1.
pub const MAX_NODE: u32 = 65_535;

/// How often a node looks whether the buckets that it leads are where they should be, and so the least time between two
/// steps of one.
pub const RECONCILE_LOOK: Duration = Duration::from_millis(200);

/// A report that is no news is sent again after this long.
pub const REPORT_AGAIN: Duration = Duration::from_secs(1);

/// An older report says nothing.
pub const REPORT_STALE: Duration = Duration::from_secs(4);

/// A replica that its leader has not heard for so many ticks is not level.
pub const SILENT_TICKS: u32 = 10;

/// A learner that has got nothing for so many ticks no longer keeps its node from taking another one.
pub const FORSAKEN_TICKS: u32 = 50;

/// Messages with entries on their way to a learner.
pub const LEARNER_INFLIGHT_MESSAGES: usize = 16;

/// What a leader reads for the learners of a bucket, unless it is told otherwise.
pub const DEFAULT_COPY_BYTES_PER_SECOND: u64 = 64 << 20;

/// A node that is away for so long is replaced where there are more nodes than copies, unless it is told otherwise.
pub const DEFAULT_REPLACE_AFTER: Duration = Duration::from_secs(15 * 60);

/// A newcomer that has got a number and is not seen for so long is forgotten.
pub const JOIN_PATIENCE: Duration = Duration::from_secs(10 * 60);

/// The longest wait for a change of the table of nodes.
pub const AMEND_TIMEOUT: Duration = Duration::from_secs(10);

/// How often it is looked meanwhile whether it has come about.
pub const AMEND_AGAIN: Duration = Duration::from_millis(20);

/// A replica that could not be opened or deleted is tried again after this long.
pub const HOST_AGAIN: Duration = Duration::from_secs(1);

/// New appends wait for at most so long while a backup looks for its moment.
pub const HOLD_TIMEOUT: Duration = Duration::from_secs(1);

/// How often appends are held for one moment, and how long they flow in between; then the backup is told to try again.
pub const HOLDS: (u32, Duration) = (3, Duration::from_secs(1));

const _: () = assert!(READ_WITHIN.as_millis() * 2 <= CALL_TIMEOUT.as_millis());
const _: () = assert!(OWED_TIME.as_millis() < TICK.as_millis());
const _: () = assert!(WATCH_TIMEOUT.as_millis() < CALL_TIMEOUT.as_millis());
const _: () = assert!(ELECTION_FIRST_TICK + ELECTION_SPREAD_TICKS <= 20);
const _: () = assert!(PLACEMENT_LOAD_PERCENT >= 100);

/// Attempts to enable a feature while other requests do the same. After that, the request fails and can be retried.
pub(crate) const ENABLE_ATTEMPTS: usize = 3;
