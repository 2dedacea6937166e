//! Named bounds of this crate. A bound that others must agree on lives here and nowhere else.

use std::time::Duration;

/// How often a read waits for the rebuild of a damaged index before it gives up: each time it can be another segment.
pub(crate) const INDEX_REPAIRS_PER_READ: u32 = 16;

/// So many rebuilds of one index may fail for the disk's error of the moment; then there is none before the next start.
pub(crate) const INDEX_REBUILD_ATTEMPTS: u32 = 8;

/// How long an open waits for the lock of its directory.
pub(crate) const LOCK_PATIENCE: Duration = Duration::from_secs(1);

/// And how often it tries to get it.
pub(crate) const LOCK_AGAIN: Duration = Duration::from_millis(5);

/// Where a log may open no further file, it tries again after this long.
pub(crate) const HANDLE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Pause behind a rebuild that failed so.
pub(crate) const INDEX_REBUILD_PAUSE: Duration = Duration::from_millis(100);

/// Longest stream id in bytes; the shortest has 1.
pub const MAX_STREAM_ID_LEN: usize = 255;

/// Longest event name in bytes; an appended one has at least 1.
pub const MAX_EVENT_NAME_LEN: usize = 255;

/// Most events in one transaction.
pub const MAX_EVENTS_PER_TRANSACTION: usize = 65_535;

/// Longest extension area of one event in bytes.
pub const MAX_EXTENSIONS_LEN: usize = 65_535;

/// Most tags of one event.
pub const MAX_TAGS: usize = 64;

/// Longest tag, id, key, hash or nonce in an extension, in bytes; the shortest has 1.
pub const MAX_EXTENSION_VALUE_LEN: usize = 255;

/// Largest transaction body unless configured otherwise; never above a quarter of a segment.
pub const DEFAULT_MAX_TRANSACTION_BYTES: u64 = 16 << 20;

/// Smallest size limit of a segment; only tests go below 128 KiB.
pub const MIN_SEGMENT_SIZE_BYTES: u64 = 64 << 10;

/// Size limit of a segment unless configured otherwise.
pub const DEFAULT_SEGMENT_SIZE_BYTES: u64 = 256 << 20;

/// Largest size limit of a segment.
pub const MAX_SEGMENT_SIZE_BYTES: u64 = 10 << 30;

/// Largest segment number: ten digits of a file name.
pub const MAX_SEGMENT_NUMBER: u64 = 9_999_999_999;

/// A batch of frames is closed once it holds this many bytes. Part of the format: recovery reasons with it.
pub const MAX_BATCH_BYTES: u64 = 1 << 20;

/// A batch of frames is closed once it holds this many frames. Part of the format: recovery reasons with it.
pub const MAX_BATCH_FRAMES: u64 = 4096;

/// A batch of at least this many frames is worth a coverage mark.
pub const GROUP_COMMIT_MARK: usize = 8;

/// Bytes of a cached block unless configured otherwise.
pub const DEFAULT_BLOCK_BYTES: usize = 64 << 10;

/// Bytes of the block cache unless configured otherwise.
pub const DEFAULT_CACHE_BYTES: u64 = 256 << 20;

/// Most shards of the block cache; a small cache has fewer, since each must hold several blocks.
pub const MAX_CACHE_SHARDS: u64 = 16;

/// Longest range that is read through the block cache; a longer one would push out too much else.
pub const MAX_CACHED_RANGE: usize = 1 << 20;

/// Reads of longer ranges that have memory at a time while they wait for the disk; others wait for one of them.
pub const LONG_READS: usize = 8;

/// Space in front of the log is made ready in steps of this many bytes, unless zeros are written.
pub const SPACE_STEP_BYTES: u64 = 16 << 20;

/// A step that is filled with zeros takes so many: the next sync of the log writes them, too, and logs that grow alike
/// make their steps at the same time.
pub const ZERO_STEP_BYTES: u64 = 2 << 20;

/// What is written to a log ends at a multiple of this, the usual block of a file system. Of a block that is written in
/// part the rest must be read first, unless it is still in memory.
pub(crate) const BLOCK_BYTES: u64 = 4 << 10;

/// Zeros of a step are written in pieces of this length: the log of the same file waits for one of them at most.
pub(crate) const SPACE_PIECE_BYTES: u64 = 1 << 20;

/// Time left to the log between two pieces. With it, space grows by some 300 MB a second.
pub(crate) const SPACE_PAUSE: Duration = Duration::from_millis(1);

/// A step that the writer itself must make is shorter: on a thread that also serves connections they wait for it.
pub(crate) const SPACE_URGENT_BYTES: u64 = 1 << 20;

/// Another step is made once less than this is ready in front of the log.
pub const SPACE_AHEAD_BYTES: u64 = 8 << 20;

/// A step is not filled with zeros while the log grows faster than this: batches are large then and share the
/// cost that zeros would save.
pub const ZERO_BELOW_BYTES_PER_SECOND: u64 = 32 << 20;

/// Nor while its writes have this length on average: zeros would double what is written, to save each sync a small part
/// of its time.
pub(crate) const ZERO_BELOW_BYTES_PER_WRITE: u64 = 16 << 10;

/// Where reserved space is filled with zeros after all, so much is left to the log meanwhile, or a 16th of a segment.
pub(crate) const SPACE_LEFT_BYTES: u64 = 64 << 10;

/// How fast a log grows is found over this time at least.
pub(crate) const SPACE_RATE_TIME: Duration = Duration::from_millis(100);

/// First read of a walk over frames; later ones double up to [`MAX_READ_AHEAD_BYTES`].
pub const MIN_READ_AHEAD_BYTES: usize = 256 << 10;

/// Largest read of a walk over frames, except for one larger frame.
pub const MAX_READ_AHEAD_BYTES: usize = 1 << 20;

/// Bytes that an event counts for in the transaction limit, beside its stream id, name, payload and metadata.
pub const EVENT_SIZE_OVERHEAD: u64 = 128;

/// Latest timestamp: what still fits milliseconds on the wire, in nanoseconds.
pub const MAX_TIMESTAMP_NS: u64 = 9_223_372_036_854_999_999;

/// Event data in one reply unless configured otherwise.
pub const DEFAULT_REPLY_MAX_BYTES: usize = 16 << 20;

/// Partitions of a new directory.
pub const DEFAULT_PARTITION_COUNT: u16 = 32;

/// Buckets of a new directory.
pub const DEFAULT_BUCKET_COUNT: u16 = 4;

/// Most buckets of a directory.
pub const MAX_BUCKET_COUNT: u16 = 1024;

/// Smallest segment size that a configuration may ask for; tests go down to [`MIN_SEGMENT_SIZE_BYTES`].
pub const CONFIG_MIN_SEGMENT_SIZE_BYTES: u64 = 128 << 10;

/// Appends in work per bucket unless configured otherwise; beyond it they wait their turn.
pub const DEFAULT_APPEND_BUFFER_COUNT: usize = 1000;

/// The longest an append waits for a place or for its sync, unless configured otherwise.
pub const DEFAULT_APPEND_TIMEOUT: Duration = Duration::from_secs(8);

/// Bytes of entries in flight per bucket; beyond it appends wait their turn.
pub const MAX_IN_FLIGHT_BYTES: u64 = 64 << 20;

/// Appends that wait their turn per bucket; beyond it they are refused at once.
pub const MAX_WAITING_APPENDS: usize = 65_536;

/// Memory for stored blocks unless configured otherwise.
pub const DEFAULT_CACHE_CAPACITY_BYTES: u64 = DEFAULT_CACHE_BYTES;

/// Appends are refused while less is free, unless configured otherwise.
pub const DEFAULT_MIN_FREE_BYTES: u64 = 64 << 20;

/// To give compaction room, the reserve is raised to at most this multiple of the configured one.
pub(crate) const RESERVE_RAISE_FACTOR: u64 = 4;

/// No event takes less space, so this bounds the number of events in a segment.
pub(crate) const SMALLEST_EVENT_BYTES: u64 = 32;

/// Longest manifest that is read.
pub const MAX_MANIFEST_BYTES: usize = 64 << 10;

/// Longest file with notes about a directory that is read.
pub(crate) const MAX_NOTE_BYTES: usize = 256 << 10;

/// Has no effect: heads of streams are bounded by [`DEFAULT_HEAD_BYTES`].
pub const HEAD_CACHE_ENTRIES: usize = 1 << 18;

/// Memory for heads of streams that only sealed segments know, unless configured otherwise; then old ones are forgotten.
pub const DEFAULT_HEAD_BYTES: u64 = 96 << 20;

/// Memory for filters of index files unless configured otherwise; look-ups do without those that do not fit.
pub const DEFAULT_FILTER_BYTES: u64 = 256 << 20;

/// Events of a transaction whose streams are looked up before it is planned; for others it may wait for a reader.
pub(crate) const PREFETCHED_HEADS: usize = 16;

/// Index files that are merged into one run. Each level of runs writes all entries once more.
pub(crate) const RUN_INPUTS: u64 = 16;

/// Most segments of a run; runs of so many are not merged further.
pub(crate) const MAX_RUN_SEGMENTS: u64 = 4_096;

/// A run is merged again once the disk has failed so often to read it: one error may pass, and a merge may take an hour.
pub(crate) const RUN_READ_ATTEMPTS: u32 = 3;

/// Index files that a look-up reads before others have their turn on its thread.
pub(crate) const SEARCH_TURN_SOURCES: u32 = 64;

/// A merge writes no faster: the disk is for logs first.
pub(crate) const MERGE_BYTES_PER_SECOND: u64 = 32 << 20;

/// A merge syncs after so many bytes, so that no sync of a log waits for more, and looks at the free space.
pub(crate) const MERGE_SYNC_BYTES: u64 = 4 << 20;

/// A merge, or the read of a filter, that failed is tried again after this long, then after twice as long, and so on.
pub(crate) const INDEX_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The longest of these waits.
pub(crate) const INDEX_RETRY_MAX: Duration = Duration::from_secs(600);

/// A rolled segment whose live index takes more memory than this is sealed in a burst, too.
pub(crate) const SEAL_AT_ONCE_INDEX_BYTES: usize = 24 << 20;

/// Bytes of frames kept in memory per bucket for followers of the tail.
pub const RECENT_FRAMES_BYTES: usize = 4 << 20;

/// The same while nobody follows: about one batch of a busy log.
pub const UNREAD_FRAMES_BYTES: usize = 128 << 10;

/// Longest memory of a batch that a bucket keeps for the next one.
pub(crate) const SPARE_MEMORY_BYTES: usize = 256 << 10;

/// A frame of so many events is kept open for readers who come back; to walk over a shorter one takes some microseconds.
pub const LARGE_FRAME_EVENTS: u16 = 512;

/// Bytes of frames that are kept open, beside the block cache. One of any length may be.
pub const OPENED_FRAMES_BYTES: usize = 32 << 20;

/// Memory for the stream cache, unless configured otherwise. When it is full, streams that were not read recently are evicted.
pub const DEFAULT_STREAM_CACHE_BYTES: u64 = 256 << 20;

/// How far beyond its newest committed entry a leader may close the order. A longer lease needs fewer ticks, and puts
/// timestamps further ahead after a change of leader. All nodes must agree on it.
pub(crate) const ORDER_LEASE_NS: u64 = 1_000_000_000;

/// An entry of the stream cache holds events of a range of this many versions.
pub(crate) const STREAM_ENTRY_VERSIONS: u64 = 64;

/// Commits extend an entry of the stream cache this many times without a read. After that, the next read fetches the new
/// events from the log. Each extension copies the entry, and a stream that nobody reads would displace the others.
pub(crate) const UNREAD_EXTENSIONS_MAX: u8 = 8;

/// The number of separately locked parts of a bucket's stream cache.
pub(crate) const STREAM_CACHE_SHARDS: usize = 8;

/// The most entries of the stream cache that a read takes without yielding. A longer read takes the asynchronous path.
pub(crate) const IMMEDIATE_READ_ENTRIES: usize = 3;

/// The most disk reads of frames that a scan has in flight. It locates the rest when it has read these.
pub(crate) const PREFETCHED_FRAMES: u64 = 128;

/// The most index pages that a lookup requests at once.
pub(crate) const PREFETCHED_INDEX_PAGES: usize = 16;

/// Event data that a scan shows before others have their turn on its thread: about 0.1 ms of work.
pub const SCAN_TURN_BYTES: usize = 64 << 10;

/// Events located at a time during a scan.
pub const SCAN_CHUNK_EVENTS: usize = 256;

/// The work after which a search returns what it has. An index lookup, an event and [`SEARCH_UNIT_BYTES`] each count as one.
pub(crate) const SEARCH_WORK: u64 = 8_192;

/// The same for one disk read of a condition. The planner then asks for the rest, unless the append has timed out.
pub(crate) const CONDITION_WORK: u64 = 8 * SEARCH_WORK;

/// The bytes of events that count as one unit of a search's work.
pub(crate) const SEARCH_UNIT_BYTES: usize = 512;

/// A search yields to other tasks after this much work.
pub(crate) const SEARCH_TURN_WORK: u64 = 1_024;

/// A search reads through this many events between two candidates, which is cheaper than another lookup.
pub(crate) const SEARCH_GAP_EVENTS: u64 = 4;

/// The events of a key's own stream whose sequences a search looks up at a time.
pub(crate) const SEARCH_OWN_STREAM_EVENTS: usize = 32;

/// The most secondary index files that a bucket keeps open. Beyond that, the least recently used one is closed.
pub(crate) const OPEN_SECONDARY_FILES: u64 = 128;

/// The growth of an unsealed segment after which its secondary index is saved. After a crash, this much is scanned again.
pub(crate) const SECONDARY_SAVE_BYTES: u64 = 32 << 20;

/// A long segment must also have grown by its length divided by this.
pub(crate) const SECONDARY_SAVE_GROWTH: u64 = 8;

/// Appends of a bucket that are read for at once, and for each of them the event ids, or streams, looked up at once.
pub const COLD_READS_AT_ONCE: usize = 16;

/// Waiting appends of a bucket that are looked at again in one go after a seal, under its lock; the others follow.
pub(crate) const LOOKS_AT_ONCE: usize = 256;

/// How often appends that waited too long are looked for.
pub const EXPIRY_INTERVAL: Duration = Duration::from_millis(250);

/// Heads of streams that a bucket's planner keeps behind their commit, for the next event; then it forgets them.
pub const KEPT_HEADS: usize = 1_024;

/// Rolled segments per bucket that may wait for their index file; then the log waits.
pub const MAX_ROLLED_SEGMENTS: usize = 2;

/// Longer frames are written from memory of their own, which is free after that; shorter ones are made in one piece,
/// which is kept for readers of the tail.
pub const JOINED_FRAME_BYTES: u64 = 16 << 10;

/// Bytes of log between two checkpoints.
pub const DELTA_LOG_BYTES: u64 = 32 << 20;

/// Longest checkpoint file that is read; a longer one is as if damaged behind this.
pub const MAX_CHECKPOINT_BYTES: usize = 1 << 30;

/// Attempts of a start to read a log. What the last one cannot read either, and not when asked so often again, is damage.
pub const START_READ_ATTEMPTS: u32 = 3;

/// Time between them.
pub const START_READ_PAUSE: Duration = Duration::from_millis(300);

/// Frames that a start asks for the time of the newest event below a checkpoint: the last one as a rule, others if it rotted.
pub(crate) const MAX_TIME_PROBES: usize = 64;

/// What a start accepts of a log without proof that it was synced is kept in memory up to this length, then written at once.
pub(crate) const UNPROVEN_IN_MEMORY_BYTES: u64 = 4 << 20;

/// Pages of 4 KiB that may be unreadable in a file that is looked through: with more than that it is the disk that fails.
pub const MAX_UNREADABLE_PAGES: usize = 1024;

/// Damaged places noted per bucket while serving; further ones are not listed.
pub const MAX_DAMAGES_NOTED: usize = 256;

/// Letters of a cause that are kept with a damaged place for the next start.
pub(crate) const MAX_CAUSE_CHARS: usize = 200;

/// Frames whose facts are taken from memory at a time, while a damaged segment is sealed.
pub const RECALLED_FRAMES: usize = 4096;

/// Frames of a stream, spread over a sealed segment, that are asked for its identity if its first one is damaged.
pub const IDENTITY_PROBES: u32 = 64;

/// Copies of damaged ranges kept per bucket.
pub const MAX_DAMAGED_BYTES: u64 = 64 << 20;

/// Longest single copy of a damaged range.
pub const MAX_DAMAGED_COPY_BYTES: u64 = 32 << 20;

/// Frames that a repair lists one by one; of more it tells the number and the ranges.
pub const MAX_LOST_FRAMES_LISTED: usize = 10_000;

/// Longest body of which a repair puts a single flipped bit right: with longer ones chance would find one too often.
pub(crate) const MAX_CORRECTED_BYTES: u32 = 4 << 10;

/// Stand-ins for lost events of one stream go into frames of no more than this, or of a quarter of a segment.
pub(crate) const MAX_STAND_INS_BYTES: u64 = 64 << 10;

/// Piece of a file copied at a time by a repair.
pub const REPAIR_COPY_BYTES: u64 = 1 << 20;

/// Piece of a file that an export hands out at a time.
pub const EXPORT_PIECE_BYTES: usize = 1 << 20;

/// Piece of a file read at a time for its digest.
pub const DIGEST_READ_BYTES: u64 = 1 << 20;

/// Without new work checkpoints are extended after this long.
pub const CHECKPOINT_IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// A seal that failed is tried again after this long, then after twice as long, and so on.
pub const SEAL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The longest wait before a seal is tried again: appends may wait as long once its cause has passed.
pub const SEAL_RETRY_MAX: Duration = Duration::from_secs(4);

/// How long a log is watched before one of its segments is sealed.
pub const SEAL_WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// A log that grows faster than this is in a burst, and one rolled segment waits.
pub const SEAL_BURST_BYTES_PER_SECOND: u64 = 4 << 20;

/// A segment shorter than this is sealed in a burst, too: that takes a few milliseconds.
pub const SEAL_AT_ONCE_BYTES: u64 = 8 << 20;

/// Entries of another node that wait for a proof that they are what was lost, before any is written.
pub const MAX_UNPROVEN_BYTES: usize = 64 << 20;

/// Attempts to seal a segment that fail, unless for lack of space, before the bucket refuses appends.
pub const SEAL_ATTEMPTS: u32 = 16;

/// In quiet times as much is made ready in front of a log as it is long, but no more than this: each start reads it.
pub const SPACE_BURST_BYTES: u64 = 128 << 20;

/// And no more than this part of the free space for each bucket.
pub(crate) const SPACE_BURST_PART_OF_FREE: u64 = 64;

/// Times are quiet once all logs together have grown by less than this for [`SPACE_QUIET_TIME`].
pub(crate) const SPACE_QUIET_BYTES: u64 = 256 << 10;

/// See [`SPACE_QUIET_BYTES`].
pub(crate) const SPACE_QUIET_TIME: Duration = Duration::from_millis(250);

/// How often free space is looked at.
pub const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The scrub reads all segments once in this time, unless configured otherwise.
pub const DEFAULT_SCRUB_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3_600);

/// A longer interval counts as this one, ten years.
pub const MAX_SCRUB_INTERVAL: Duration = Duration::from_secs(3_650 * 24 * 3_600);

/// The scrub reads no faster, unless configured otherwise; where that is too slow, a pass takes longer.
pub const DEFAULT_SCRUB_BYTES_PER_SECOND: u64 = 16 << 20;

/// What the scrub reads of a log before it leaves the disk to others.
pub(crate) const SCRUB_PIECE_BYTES: u64 = 1 << 20;

/// After a start the scrub reads its next segment within this time. As often it looks whether a pause is still right.
pub(crate) const SCRUB_FIRST_PAUSE: Duration = Duration::from_secs(600);

/// The scrub notes how far it has come no more often; after a start it reads again what came since.
pub(crate) const SCRUB_NOTE_INTERVAL: Duration = Duration::from_secs(10);

/// A close waits this long for appends in work.
pub const CLOSE_DEADLINE: Duration = Duration::from_secs(5);

/// First read of a frame that is read without its block; most frames end within it.
pub const UNSTABLE_READ_BYTES: usize = 2 << 10;

/// Event ids and streams that an offline check keeps in memory at once; more take further passes over the log.
pub const VERIFY_ENTRIES_PER_PASS: usize = 16 << 20;

/// Findings an offline check lists; further ones are only counted.
pub const MAX_FINDINGS: usize = 1000;

/// Index files whose filters an append asks at once, some 0.1 µs each, before it would rather wait for a reader.
pub const INLINE_FILTERS: usize = 256;

/// A busy writer writes a sync marker after this many syncs. More markers would gain little: each costs a system call,
/// and the kernel may take seconds to write it to disk.
pub(crate) const SYNCS_PER_MARKER: u32 = 16;

/// A replica that has been idle for this long writes a sync marker, however few syncs it has made.
pub(crate) const MARKER_PAUSE: Duration = Duration::from_millis(10);

/// A batch of more appends, or bytes, lets other writers on its thread write before it syncs.
pub(crate) const LONE_BATCH_APPENDS: usize = 1;

/// A batch of so many appends is written without waiting for more: the disk works while others are served. Measured with
/// 64 pipelines of 16, where a bucket gets 256 appends at once: 64 to 150 are a fifth faster than 200 or all of them, and
/// with 40 the syncs take too much of the processor.
pub(crate) const LARGE_BATCH_APPENDS: usize = 100;

/// Turns of all other tasks that a smaller batch waits at most, each only if the one before brought more appends.
pub(crate) const GATHER_TURNS: usize = 8;

/// After so long no further turn begins: beside long scans a single one may take some milliseconds.
pub(crate) const GATHER_TIME: Duration = Duration::from_millis(2);

/// Bytes of a lone batch.
pub(crate) const LONE_BATCH_BYTES: u64 = 32 << 10;

/// Of committed entries in unsealed segments, every so many-th place is remembered in a cluster, for replicas that ask for
/// them again.
pub(crate) const MARKED_ENTRIES: u64 = 64;

/// A backup gets so much of a log at once, or one frame that is longer.
pub const BACKUP_READ_BYTES: usize = 512 << 10;

/// A copy of a log is synced after so many bytes: a server on the same disk never waits behind more.
pub const BACKUP_SYNC_BYTES: u64 = 4 << 20;

/// How often a restore looks whether its last full segments are sealed, and for how long; else the next start seals them.
pub const RESTORE_SEALS: (Duration, Duration) =
    (Duration::from_millis(20), Duration::from_secs(600));

/// How often a restore reports how far its indexes are.
pub(crate) const RESTORE_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// How often a backup saves its progress. An interrupted run loses no more work than that.
pub(crate) const BACKUP_SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// The runs of a backup re-read all of its old data within this time, whatever the time between them.
pub(crate) const BACKUP_REREAD_PERIOD: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Each run of a backup re-reads at least this much old data, in whole segments.
pub(crate) const BACKUP_REREAD_MIN_BYTES: u64 = 64 << 20;

/// The sequence ranges of a segment take less than this for any partition count. A longer file counts as corrupt.
pub(crate) const MAX_RANGES_BYTES: usize = 2 << 20;

/// How often a bad frame of a backup is read before it counts as corrupt. A run may be overwriting it.
pub(crate) const BACKUP_READ_ATTEMPTS: u32 = 3;

/// Moments that a backup remembers; beyond that, older ones are thinned out.
pub const BACKUP_MOMENTS: usize = 256;

/// Longest list of a backup's moments, or of a restored directory's partitions, that is read.
pub const MAX_CATALOG_BYTES: usize = 8 << 20;

/// The most events that one removal note lists. A larger removal takes several notes.
pub(crate) const MAX_NOTE_TARGETS: usize = 16_384;

/// The part of the transaction limit that a removal note leaves for its name and metadata.
pub(crate) const NOTE_RESERVE_BYTES: u64 = 800;

/// The highest sequence that a removal may name. A note or file with a higher one counts as corrupt.
pub(crate) const MAX_REMOVABLE_SEQUENCE: u64 = (1 << 48) - 1;

/// Trims begin their grace period in batches, at most this many per period. A trim waits for the next batch. The progress
/// of the period is saved as often, so a crash extends it by at most one step.
pub(crate) const GRACE_STEPS: u32 = 1024;

/// The most batches of undoable trims. Further trims join the newest batch, whose grace period begins again.
pub(crate) const MAX_TRIM_BATCHES: usize = 2048;

/// The progress of a grace period is saved at least this often, and one note adds at most this much.
pub(crate) const GRACE_SAVE_INTERVAL: Duration = Duration::from_secs(3600);

/// The salts that a bucket draws from the operating system at a time.
pub(crate) const SALTS_PER_DRAW: usize = 256;

/// The most events of one bucket that are redacted in one round. Other buckets have their turn before the next one.
pub(crate) const REDACTION_BATCH_EVENTS: usize = 65_536;

/// Redaction pauses to overwrite no more than this on average.
pub(crate) const REDACTION_BYTES_PER_SECOND: u64 = 64 << 20;

/// No round of redaction needs a longer journal. A longer file counts as corrupt.
pub(crate) const MAX_JOURNAL_BYTES: usize = 512 * REDACTION_BATCH_EVENTS;

/// The pause after a failed redaction doubles up to this.
pub(crate) const REDACTION_RETRY_MAX: Duration = Duration::from_secs(4);

/// How often buckets are checked for redactions and compactions that are due.
pub(crate) const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The bitmaps of a bucket are saved less often the larger they are, to write no more than this on average.
pub(crate) const REMOVALS_SAVE_BYTES_PER_SECOND: u64 = 64 << 10;

/// During a long removal, the pause after a save grows by this much for each note that it has covered.
pub(crate) const REMOVALS_SAVE_PAUSE_PER_NOTE: Duration = Duration::from_millis(250);

/// The notes lengthen that pause to at most this.
pub(crate) const REMOVALS_SAVE_PAUSE_MAX: Duration = Duration::from_secs(60);

/// A segment is compacted once that would free this share of its size.
pub(crate) const COMPACTION_SHARE_PERCENT: u64 = 25;

/// The share that is enough when the disk is nearly full.
pub(crate) const COMPACTION_SHARE_PERCENT_WHEN_FULL: u64 = 5;

/// A compaction waits while more than this share of the remaining events of its segment are in their grace period.
pub(crate) const COMPACTION_WAIT_PERCENT: u64 = 20;

/// If fewer are, it waits for them at most this long. In this time a retention pass gets through a segment.
pub(crate) const COMPACTION_WAIT_MS: u64 = 180_000;

/// The trimmed events, and the others, that are read to estimate the gain of a compaction.
pub(crate) const COMPACTION_SAMPLES: u64 = 32;

/// Without a backlog, compaction pauses this many times as long as each step took, including its disk operations.
pub(crate) const COMPACTION_PAUSE_FACTOR: u32 = 15;

/// Longer pauses are cut, so that compaction also advances on a slow disk. A redaction of the segment may wait this long.
pub(crate) const COMPACTION_PAUSE_MAX: Duration = Duration::from_millis(100);

/// The work between two pauses of a compaction.
pub(crate) const COMPACTION_STEP_BYTES: u64 = 512 << 10;

/// The most frame bytes in a block of a compacted segment. A larger frame gets a block of its own.
pub(crate) const COMPACTED_BLOCK_BYTES: u64 = 64 << 10;
