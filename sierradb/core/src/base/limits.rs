//! The limits and tuning constants of this crate. A limit that several modules must agree on is defined only here.
//!
//! A count, size or threshold that changes neither a format nor a documented result belongs in `knobs.rs`.

use std::time::Duration;

/// The maximum number of index rebuilds that one read waits for before failing. A read may need several, because it can
/// encounter corrupt indexes in several segments.
pub(crate) const INDEX_REPAIRS_PER_READ: u32 = 16;

/// How many times the rebuild of an index may fail with a transient disk error before it is left until the next
/// restart.
pub(crate) const INDEX_REBUILD_ATTEMPTS: u32 = 8;

pub(crate) const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// How long a log writer waits before retrying when it is out of file handles.
pub(crate) const HANDLE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The pause after an index rebuild fails with a transient disk error.
pub(crate) const INDEX_REBUILD_PAUSE: Duration = Duration::from_millis(100);

/// The maximum length of a stream id in bytes. The minimum is 1.
pub const MAX_STREAM_ID_LEN: usize = 255;

/// The maximum length of an event name in bytes. An append requires at least 1.
pub const MAX_EVENT_NAME_LEN: usize = 255;

/// The maximum number of events in one transaction.
pub const MAX_EVENTS_PER_TRANSACTION: usize = 65_535;

/// The maximum total size of one event's extensions in bytes.
pub const MAX_EXTENSIONS_LEN: usize = 65_535;

/// The maximum number of tags on one event.
pub const MAX_TAGS: usize = 64;

/// The maximum length of a tag, id, key, hash or nonce in an extension, in bytes. The minimum is 1.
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

/// The byte size at which the log writer stops adding frames to a write batch. Crash recovery relies on this limit, so
/// it is part of the file format.
pub const MAX_BATCH_BYTES: u64 = 1 << 20;

/// The maximum number of frames in one write batch. Crash recovery relies on this limit, so it is part of the file
/// format.
pub const MAX_BATCH_FRAMES: u64 = 4096;

/// The minimum batch size that the simulator's coverage statistics count as a group commit.
pub const GROUP_COMMIT_MARK: usize = 8;

/// Bytes of a cached block unless configured otherwise.
pub const DEFAULT_BLOCK_BYTES: usize = 64 << 10;

/// Bytes of the block cache unless configured otherwise.
pub const DEFAULT_CACHE_BYTES: u64 = 256 << 20;

/// The maximum number of block cache shards. A small cache has fewer, since each shard must hold several blocks.
pub const MAX_CACHE_SHARDS: u64 = 16;

/// The longest range that is read through the block cache. A longer one would evict too many other blocks.
pub const MAX_CACHED_RANGE: usize = 1 << 20;

/// The maximum number of concurrent reads longer than `MAX_CACHED_RANGE`, which bounds their memory. Further ones wait.
pub const LONG_READS: usize = 8;

/// The step size for preallocating log space when it is only reserved, not zeroed.
pub const SPACE_STEP_BYTES: u64 = 16 << 20;

/// The step size for preallocating log space with zeros. It is small because the log's next sync must also flush the
/// zeros, and because several logs often preallocate at the same moment.
pub const ZERO_STEP_BYTES: u64 = 2 << 20;

/// Log writes are padded to a multiple of this, the usual file system block size. Writing a partial block would need a
/// read first, unless the block is cached.
pub(crate) const BLOCK_BYTES: u64 = 4 << 10;

/// The pause between writing two chunks of preallocated zeros, during which log writes can proceed. The pause limits
/// preallocation to about 300 MB/s.
pub(crate) const PREALLOCATE_PAUSE: Duration = Duration::from_millis(1);

/// More space is preallocated once less than this remains ahead of the log.
pub const SPACE_AHEAD_BYTES: u64 = 8 << 20;

/// Preallocated space is not zeroed while the log grows faster than this. Batches are then large enough to amortize the
/// cost that zeroing would save.
pub const ZERO_BELOW_BYTES_PER_SECOND: u64 = 32 << 20;

/// Preallocated space is not zeroed while log writes average at least this size. Zeroing would double the bytes written
/// and save only a small part of each sync.
pub(crate) const ZERO_BELOW_BYTES_PER_WRITE: u64 = 16 << 10;

/// When already reserved space is zeroed, this many bytes after the end of the log (at most 1/16 of a segment) are
/// skipped, so that log writes can continue meanwhile.
pub(crate) const ZEROING_GAP_BYTES: u64 = 64 << 10;

/// The minimum period over which a log's growth rate is measured.
pub(crate) const GROWTH_RATE_PERIOD: Duration = Duration::from_millis(100);

/// The size of the first read in a frame scan. Later reads double, up to [`MAX_READ_AHEAD_BYTES`].
pub const MIN_READ_AHEAD_BYTES: usize = 256 << 10;

/// The maximum read size in a frame scan, unless a single frame is larger.
pub const MAX_READ_AHEAD_BYTES: usize = 1 << 20;

/// The fixed overhead per event that counts toward the transaction size limit, in addition to the event's stream id,
/// name, payload and metadata.
pub const EVENT_SIZE_OVERHEAD: u64 = 128;

/// The largest timestamp in nanoseconds, chosen so that it can be sent as milliseconds in the wire protocol.
pub const MAX_TIMESTAMP_NS: u64 = 9_223_372_036_854_999_999;

/// The default limit on event data in one reply.
pub const DEFAULT_REPLY_MAX_BYTES: usize = 16 << 20;

/// The default number of partitions in a new database.
pub const DEFAULT_PARTITION_COUNT: u16 = 32;

/// The default number of buckets in a new database.
pub const DEFAULT_BUCKET_COUNT: u16 = 4;

/// The maximum number of buckets in a database.
pub const MAX_BUCKET_COUNT: u16 = 1024;

/// Smallest segment size that a configuration may ask for; tests go down to [`MIN_SEGMENT_SIZE_BYTES`].
pub const CONFIG_MIN_SEGMENT_SIZE_BYTES: u64 = 128 << 10;

/// The default limit on in-flight appends per bucket. Further appends are queued.
pub const DEFAULT_APPEND_BUFFER_COUNT: usize = 1000;

/// The default limit on how long an append waits to be admitted and synced.
pub const DEFAULT_APPEND_TIMEOUT: Duration = Duration::from_secs(8);

/// The maximum size of a bucket's in-flight entries. Further appends are queued.
pub const MAX_IN_FLIGHT_BYTES: u64 = 64 << 20;

/// The least time that a partition waits before it takes over the claim of a lower one, so that two writes which each hold
/// some ids of the other do not cancel each other for ever.
pub const TAKEOVER_PAUSE: Duration = Duration::from_millis(20);

/// The pause before a claim is repeated after an unknown outcome.
pub const CLAIM_RETRY_PAUSE: Duration = Duration::from_millis(10);

/// The pause after a failure to give older streams their pointers.
pub const BACKFILL_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The maximum number of queued appends per bucket. Further appends are rejected immediately.
pub const MAX_WAITING_APPENDS: usize = 65_536;

/// The default size of the block cache.
pub const DEFAULT_CACHE_CAPACITY_BYTES: u64 = DEFAULT_CACHE_BYTES;

/// The default amount of free disk space below which appends are rejected.
pub const DEFAULT_MIN_FREE_BYTES: u64 = 64 << 20;

/// The free disk space reserve may be raised to leave room for compaction, up to this multiple of the configured
/// reserve.
pub(crate) const RESERVE_RAISE_FACTOR: u64 = 4;

/// A lower bound on the stored size of an event, used to bound the number of events in a segment.
pub(crate) const SMALLEST_EVENT_BYTES: u64 = 32;

/// The maximum number of bytes read from a manifest file.
pub const MAX_MANIFEST_BYTES: usize = 64 << 10;

/// The maximum number of bytes read from one of a data directory's small bookkeeping files.
pub(crate) const MAX_SMALL_FILE_BYTES: usize = 256 << 10;

/// The default memory limit for caching stream heads from sealed segments. Beyond it, old heads are evicted.
pub const DEFAULT_HEAD_BYTES: u64 = 96 << 20;

/// The default memory limit for the filters of index files. Lookups work without the filters that do not fit.
pub const DEFAULT_FILTER_BYTES: u64 = 256 << 20;

/// The number of index files that are combined into one merged index file (a run). A higher value means fewer merge
/// levels, each of which rewrites all entries.
pub(crate) const RUN_INPUTS: u64 = 16;

/// The maximum number of segments that a run (merged index file) covers. Runs of this size are not merged further.
pub(crate) const MAX_RUN_SEGMENTS: u64 = 4_096;

/// The number of read errors after which a run (merged index file) is rebuilt. It is above 1 because an error may be
/// transient, and a rebuild can take an hour.
pub(crate) const RUN_READ_ATTEMPTS: u32 = 3;

/// The maximum write rate of an index merge, which leaves disk bandwidth for the logs.
pub(crate) const MERGE_BYTES_PER_SECOND: u64 = 32 << 20;

/// The initial delay before a failed merge or filter read is retried. It doubles after each failure.
pub(crate) const INDEX_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum delay before a failed merge or filter read is retried.
pub(crate) const INDEX_RETRY_MAX: Duration = Duration::from_secs(600);

/// A full segment whose in-memory index is larger than this is sealed (its index is written to disk) immediately, even
/// during a write burst.
pub(crate) const SEAL_AT_ONCE_INDEX_BYTES: usize = 24 << 20;

/// The bytes of recent frames that each bucket keeps in memory for readers of the log tail.
pub const RECENT_FRAMES_BYTES: usize = 4 << 20;

/// The bytes of recent frames that are kept while the log tail has no readers: about one batch of a busy log.
pub const UNREAD_FRAMES_BYTES: usize = 128 << 10;

/// Frames with at least this many events are cached in parsed form. Parsing a smaller frame takes only microseconds.
pub const LARGE_FRAME_EVENTS: u16 = 512;

/// The size of the cache of parsed frames, in addition to the block cache. A single frame may exceed it.
pub const OPENED_FRAMES_BYTES: usize = 32 << 20;

/// Memory for the stream cache, unless configured otherwise. When it is full, streams that were not read recently are evicted.
pub const DEFAULT_STREAM_CACHE_BYTES: u64 = 256 << 20;

/// How far past the append time of its newest committed entry a leader may declare the event order final. With a longer
/// lease, leaders write fewer empty log records (ticks) to advance that time, but timestamps jump further ahead after a
/// leader change. All nodes must use the same value.
pub(crate) const ORDER_LEASE_NS: u64 = 1_000_000_000;

/// The number of consecutive stream versions that one stream cache entry covers.
pub(crate) const STREAM_ENTRY_VERSIONS: u64 = 64;

/// The number of separately locked parts of a bucket's stream cache.
pub(crate) const STREAM_CACHE_SHARDS: usize = 8;

/// The maximum number of stream cache entries that a read may access synchronously. Longer reads use the asynchronous
/// path.
pub(crate) const IMMEDIATE_READ_ENTRIES: usize = 3;

/// The maximum number of frame reads that a scan has in flight. The scan looks up further frames only after those reads
/// finish.
pub(crate) const PREFETCHED_FRAMES: u64 = 128;

/// The number of bytes of event data that a scan visits before it yields to other tasks: about 0.1 ms of work.
pub const SCAN_TURN_BYTES: usize = 64 << 10;

/// The number of events whose positions a scan looks up in the index at a time.
pub const SCAN_CHUNK_EVENTS: usize = 256;

/// The work budget of one search call, after which it returns the matches found so far. One unit is an index lookup, an
/// examined event, or [`SEARCH_UNIT_BYTES`] of event data.
pub(crate) const SEARCH_WORK: u64 = 8_192;

/// The work budget of one search that checks append conditions. If it runs out, the planner starts another search for
/// the remaining range, unless the append has timed out.
pub(crate) const CONDITION_WORK: u64 = 8 * SEARCH_WORK;

/// The bytes of events that count as one unit of a search's work.
pub(crate) const SEARCH_UNIT_BYTES: usize = 512;

/// The most secondary index files that a bucket keeps open. Beyond that, the least recently used one is closed.
pub(crate) const OPEN_SECONDARY_FILES: u64 = 128;

/// An unsealed segment's secondary index is saved once the segment has grown by this many bytes. After a crash, the
/// data written since the last save must be indexed again.
pub(crate) const SECONDARY_SAVE_BYTES: u64 = 32 << 20;

/// Between two saves of its secondary index, a segment must also grow by at least `segment length /
/// SECONDARY_SAVE_GROWTH`. The indexes of long segments are therefore saved less often.
pub(crate) const SECONDARY_SAVE_GROWTH: u64 = 8;

/// How many appends of a bucket may read from disk concurrently, and how many ids or streams each looks up
/// concurrently.
pub const COLD_READS_AT_ONCE: usize = 16;

/// The interval between checks for timed-out appends.
pub const EXPIRY_INTERVAL: Duration = Duration::from_millis(250);

/// The number of committed stream heads that a bucket's planner caches before it evicts them.
pub const KEPT_HEADS: usize = 1_024;

/// The maximum number of full segments per bucket that are waiting to be sealed. At the limit, log writes block until a
/// segment is sealed.
pub const MAX_ROLLED_SEGMENTS: usize = 2;

/// The most threads that seal segments. Below this, there is one for every two workers. Each holds the index of one
/// segment while it works.
pub(crate) const MAX_SEAL_THREADS: usize = 4;

/// Frames up to this size share one buffer, which is kept for readers of the log tail. A larger frame gets its own
/// buffer, which is freed after the write.
pub const JOINED_FRAME_BYTES: u64 = 16 << 10;

/// Bytes of log between two checkpoints.
pub const DELTA_LOG_BYTES: u64 = 32 << 20;

/// The maximum number of bytes read from a checkpoint file. Anything beyond is treated as corrupt.
pub const MAX_CHECKPOINT_BYTES: usize = 1 << 30;

/// How many times startup tries to read a log. During the last attempt, each failed read is also retried this many
/// times before the data is treated as corrupt.
pub const START_READ_ATTEMPTS: u32 = 3;

/// The pause between attempts to read a log at startup.
pub const START_READ_PAUSE: Duration = Duration::from_millis(300);

/// The maximum number of frames before a checkpoint that startup reads to find the latest append time. It reads more
/// than the last frame only if that frame is corrupt.
pub(crate) const MAX_TIME_PROBES: usize = 64;

/// The maximum number of unreadable 4 KiB pages in a scanned file. More than that counts as a failing disk.
pub const MAX_UNREADABLE_PAGES: usize = 1024;

/// The maximum number of corrupt locations that a running bucket records.
pub const MAX_DAMAGES_NOTED: usize = 256;

/// The maximum length of the description that is persisted with a corrupt location.
pub(crate) const MAX_CAUSE_CHARS: usize = 200;

/// The number of frames that are looked up in the in-memory index at a time while a corrupt segment is sealed.
pub const RECALLED_FRAMES: usize = 4096;

/// If a stream's first frame in a sealed segment is corrupt, up to this many of its other frames, spread over the
/// segment, are read to identify the stream.
pub const IDENTITY_PROBES: u32 = 64;

/// The maximum total size of the saved copies of corrupt ranges, per bucket.
pub const MAX_DAMAGED_BYTES: u64 = 64 << 20;

/// The maximum size of one saved copy of a corrupt log range.
pub const MAX_DAMAGED_COPY_BYTES: u64 = 32 << 20;

/// The maximum number of lost frames that a repair lists individually. Beyond that it reports only counts and ranges.
pub const MAX_LOST_FRAMES_LISTED: usize = 10_000;

/// The longest frame body in which a repair corrects a single flipped bit. In longer bodies, a false match is too
/// likely.
pub(crate) const MAX_CORRECTED_BYTES: u32 = 4 << 10;

/// The chunk size in which a repair copies a file.
pub const REPAIR_COPY_BYTES: u64 = 1 << 20;

/// The chunk size in which an export returns a file.
pub const EXPORT_PIECE_BYTES: usize = 1 << 20;

/// The chunk size in which a file is read to compute its digest.
pub const DIGEST_READ_BYTES: u64 = 1 << 20;

/// The idle time after which checkpoints are brought up to date.
pub const CHECKPOINT_IDLE_INTERVAL: Duration = Duration::from_secs(5);

/// The initial delay before a failed seal is retried. It doubles after each failure.
pub const SEAL_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum delay before a seal is retried. Appends may stay blocked this long after the cause is fixed.
pub const SEAL_RETRY_MAX: Duration = Duration::from_secs(4);

/// The period over which a log's write rate is sampled before sealing a segment, to detect a write burst.
pub const SEAL_WATCH_INTERVAL: Duration = Duration::from_millis(250);

/// The log growth rate that counts as a write burst. During a burst, one full segment may be left unsealed until later.
pub const SEAL_BURST_BYTES_PER_SECOND: u64 = 4 << 20;

/// A segment smaller than this is sealed even during a write burst, because that takes only a few milliseconds.
pub const SEAL_AT_ONCE_BYTES: u64 = 8 << 20;

/// The maximum size of the log entries from another node that a repair buffers before it has verified that they match
/// the entries lost locally.
pub const MAX_UNPROVEN_BYTES: usize = 64 << 20;

/// The size at which a reply with entries for a corrupt replica ends. That replica then asks for more.
pub(crate) const SALVAGE_BYTES: u64 = 8 << 10;

/// The number of failed seal attempts after which the bucket rejects appends. Failures for lack of space do not count.
pub const SEAL_ATTEMPTS: u32 = 16;

/// While idle, a log preallocates space equal to its current length, up to this limit. The limit exists because every
/// startup has to read all preallocated space.
pub const SPACE_BURST_BYTES: u64 = 128 << 20;

/// Idle preallocation for one bucket is also limited to the free disk space divided by this.
pub(crate) const SPACE_BURST_DIVISOR: u64 = 64;

/// The period over which log growth is measured to decide whether the database is idle. See `SPACE_QUIET_BYTES`.
pub(crate) const SPACE_QUIET_TIME: Duration = Duration::from_millis(250);

/// The interval between checks of free disk space.
pub const SPACE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The scrub reads all segments once in this time, unless configured otherwise.
pub const DEFAULT_SCRUB_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The scrub interval is capped at ten years.
pub const MAX_SCRUB_INTERVAL: Duration = Duration::from_secs(3_650 * 24 * 3_600);

/// The default limit on the scrub's read rate. If it is too low for the interval, a pass takes longer.
pub const DEFAULT_SCRUB_BYTES_PER_SECOND: u64 = 16 << 20;

/// The maximum delay between startup and the scrub's first segment read. It is also the interval at which the scrub
/// recomputes the length of a long pause.
pub(crate) const SCRUB_FIRST_PAUSE: Duration = Duration::from_secs(600);

/// The minimum interval between saves of the scrub's progress. Unsaved work is repeated after a restart.
pub(crate) const SCRUB_SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// How long closing a database waits for in-flight appends.
pub const CLOSE_DEADLINE: Duration = Duration::from_secs(5);

/// The size of the first read of a frame that bypasses the block cache. Most frames fit in it.
pub const UNSTABLE_READ_BYTES: usize = 2 << 10;

/// The maximum number of event ids and streams that an offline check keeps in memory. A log with more is checked in
/// several passes.
pub const VERIFY_ENTRIES_PER_PASS: usize = 16 << 20;

/// The maximum number of findings that an offline check lists. Further findings are only counted.
pub const MAX_FINDINGS: usize = 1000;

/// The most index filters that an append checks inline, at about 0.1 µs each. Beyond that it uses a background read.
pub const INLINE_FILTERS: usize = 256;

/// A replica that has been idle for this long writes a sync marker (a record of how far the log is synced), even if it
/// has made fewer than `SYNCS_PER_MARKER` syncs. With many busy buckets, a shorter pause ends between any two rounds.
pub(crate) const MARKER_PAUSE: Duration = Duration::from_millis(100);

/// The nice value of the threads that seal segments and merge indexes. Beside a busy thread they get a quarter of a core.
/// If sealing falls behind, the log waits, which frees the cores.
pub(crate) const MAINTENANCE_NICE: u8 = 5;

/// With more replicas than this for each worker, the log threads of a node get [`LOG_THREAD_NICE`].
pub(crate) const MANY_BUCKETS_PER_WORKER: usize = 16;

/// Dozens of log threads at the workers' priority keep interrupting them, so that rounds start while appends for them are
/// still unread. At this nice value, nine threads weigh as much as one worker.
pub(crate) const LOG_THREAD_NICE: u8 = 10;

/// If a batch has more appends than this, the log writer yields before syncing, so that other buckets' writers on the
/// same thread can issue their writes.
pub(crate) const SMALL_BATCH_APPENDS: usize = 1;

/// The time after which the writer stops yielding to collect more appends. If long scans share its thread, a single
/// yield can take milliseconds.
pub(crate) const GATHER_TIME: Duration = Duration::from_millis(2);

/// The maximum size of one backup read from a log, unless a single frame is larger.
pub const BACKUP_READ_BYTES: usize = 512 << 10;

/// A backup or restore syncs its output after this many bytes. This bounds the unsynced data that can delay the syncs
/// of a server on the same disk.
pub const BACKUP_SYNC_BYTES: u64 = 4 << 20;

/// The poll interval and timeout with which a restore waits for its last full segments to be sealed. After a timeout,
/// the next startup seals them.
pub const RESTORE_SEALS: (Duration, Duration) =
    (Duration::from_millis(20), Duration::from_secs(600));

pub(crate) const RESTORE_REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The interval at which a backup saves its progress, and so the most work that an interruption can lose.
pub(crate) const BACKUP_SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Successive backup runs re-read all previously copied data once within this period, however often they run. It is
/// a day short of the week that the manual promises, because a daily run can come that much too late.
pub(crate) const BACKUP_REREAD_PERIOD: Duration = Duration::from_secs(6 * 24 * 3_600);

/// Each run of a backup in a directory re-reads at least this much old data, in whole segments.
pub(crate) const BACKUP_REREAD_MIN_BYTES: u64 = 64 << 20;

/// Downloads cost money, so a run re-reads at most this much of a backup in object storage before it is due.
pub(crate) const OBJECTS_REREAD_BYTES: u64 = 2 << 20;

/// The size limit for a file of a segment's sequence ranges. It suffices for any partition count, so a longer file is
/// treated as corrupt.
pub(crate) const MAX_RANGES_BYTES: usize = 2 << 20;

/// How many times an invalid frame in a backup is read before it is treated as corrupt. A concurrent backup run may be
/// overwriting the frame.
pub(crate) const BACKUP_READ_ATTEMPTS: u32 = 3;

/// The `BACKUP_SAVE_INTERVAL` of a backup to object storage, where each save ends a piece and waits for its upload.
pub(crate) const OBJECTS_SAVE_INTERVAL_MS: u64 = 10_000;

/// The number of pieces that a backup uploads at once. The copy waits for the oldest one.
pub(crate) const PIECE_UPLOADS: usize = 3;

/// The number of objects that a backup deletes at once. It must keep up with the uploads of all buckets.
pub(crate) const PIECE_DELETIONS: usize = 16;

/// The number of buckets whose small uploads may be in flight while a backup copies the next one.
pub(crate) const SMALL_UPLOADS: usize = 8;

/// Once a segment ends with this many small pieces, the newest of them are merged.
pub(crate) const SMALL_PIECES: usize = 32;

/// A run downloads at most this much to merge pieces, unless it is continuous. Further pieces stay as they are.
pub(crate) const MERGE_DOWNLOAD_BYTES: u64 = 2 << 20;

/// A continuous backup keeps this much of its small pieces in memory. It downloads the others to merge them.
pub(crate) const SMALL_PIECE_CACHE_BYTES: usize = 64 << 20;

/// Once a catalog has this many pieces of full segments, a continuous backup moves them into a piece list.
pub(crate) const CATALOG_PIECES: u64 = 256;

/// A continuous backup retries this many failed deletions. It leaves further objects to its next start.
pub(crate) const RETRIED_DELETIONS: usize = 10_000;

/// How often one read starts again because a backup run has replaced its piece. Then the check or restore fails.
pub(crate) const PIECE_RELOADS: u32 = 8;

/// How often a backup run tries to write the spare catalog while other runs write it too. Then the run fails.
pub(crate) const SPARE_CATALOG_ATTEMPTS: u32 = 4;

/// Pruning rewrites a compressed segment once its expired events may take this share of it.
pub(crate) const PRUNE_SHARE_PERCENT: u64 = 10;

/// If a backup's disk has room for fewer segments than this, a run also prunes before it copies.
pub(crate) const PRUNE_FIRST_SEGMENTS: u64 = 16;

/// The maximum number of snapshots in a backup. Beyond that, older ones are thinned out.
pub const BACKUP_SNAPSHOTS: usize = 256;

/// The maximum number of bytes read from a backup's catalog or a restored directory's `history` file.
pub const MAX_CATALOG_BYTES: usize = 8 << 20;

/// The maximum number of events listed in one erasure or trim log record. A larger removal is split across several
/// records.
pub(crate) const MAX_NOTE_TARGETS: usize = 16_384;

/// The number of bytes of the transaction size limit that are reserved for the name and metadata of an erasure or trim
/// log record.
pub(crate) const NOTE_RESERVE_BYTES: u64 = 800;

/// The highest sequence that can be erased or trimmed. A removal record or file that contains a higher sequence is
/// treated as corrupt.
pub(crate) const MAX_REMOVABLE_SEQUENCE: u64 = (1 << 48) - 1;

/// The number of steps into which the grace period of trims is divided. A new trim starts its grace period at the next
/// step. Progress is saved at each step, so a crash extends the period by at most one step.
pub(crate) const GRACE_STEPS: u32 = 1024;

/// The maximum number of separately timed batches of trims that can still be undone. At the limit, new trims are added
/// to the newest batch, which restarts that batch's grace period.
pub(crate) const MAX_TRIM_BATCHES: usize = 2048;

/// The maximum interval between `elapsed` log records, which save the progress of the trim grace period. One such
/// record also advances the grace period by at most this much.
pub(crate) const GRACE_SAVE_INTERVAL: Duration = Duration::from_secs(3600);

/// The limit on the average rate at which redaction overwrites data.
pub(crate) const REDACTION_BYTES_PER_SECOND: u64 = 64 << 20;

/// The maximum size of the journal of one redaction batch. A longer journal file is treated as corrupt.
pub(crate) const MAX_JOURNAL_BYTES: usize = 512 * super::knobs::REDACTION_BATCH_EVENTS.usual();

/// The maximum delay before a failed redaction is retried. The delay doubles after each failure until it reaches this
/// limit.
pub(crate) const REDACTION_RETRY_MAX: Duration = Duration::from_secs(4);

/// How often buckets are checked for redactions and compactions that are due.
pub(crate) const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The limit on the average write rate for saving a bucket's removal bitmaps. Larger bitmaps are saved less often.
pub(crate) const REMOVALS_SAVE_BYTES_PER_SECOND: u64 = 64 << 10;

/// The extra delay before the next save of the removal bitmaps, per removal log record included in the previous save.
/// It makes saves less frequent during a long removal.
pub(crate) const REMOVALS_SAVE_PAUSE_PER_NOTE: Duration = Duration::from_millis(250);

/// The cap on the total delay that `REMOVALS_SAVE_PAUSE_PER_NOTE` adds between two saves of the removal bitmaps.
pub(crate) const REMOVALS_SAVE_PAUSE_MAX: Duration = Duration::from_secs(60);

/// A segment is compacted once that would free this share of its size.
pub(crate) const COMPACTION_SHARE_PERCENT: u64 = 25;

/// The lower compaction threshold that applies when the disk is nearly full.
pub(crate) const COMPACTION_SHARE_PERCENT_WHEN_FULL: u64 = 5;

/// Compaction of a segment is postponed while more than this percentage of its remaining events are trimmed but still
/// in their grace period.
pub(crate) const COMPACTION_WAIT_PERCENT: u64 = 20;

/// The maximum time that compaction of a segment waits for trim grace periods to end, when they affect at most
/// `COMPACTION_WAIT_PERCENT` of its remaining events. It is long enough for a retention pass to process a whole
/// segment.
pub(crate) const COMPACTION_WAIT_MS: u64 = 180_000;

/// How many trimmed events, and how many untrimmed ones, are sampled to estimate the gain of a compaction.
pub(crate) const COMPACTION_SAMPLES: u64 = 32;

/// Unless compactions are backlogged, the pause after each compaction step is the step's duration (including disk I/O)
/// times this factor.
pub(crate) const COMPACTION_PAUSE_FACTOR: u32 = 15;

/// The maximum pause between compaction steps, so that compaction also advances on a slow disk. A redaction of the same
/// segment may be delayed this long.
pub(crate) const COMPACTION_PAUSE_MAX: Duration = Duration::from_millis(100);

/// The most frame bytes in a block of a compacted segment. A larger frame gets a block of its own.
pub(crate) const COMPACTED_BLOCK_BYTES: u64 = 16 << 10;

/// The longest frame that an ordered replay takes straight from a log. After a longer one, it reads partition by partition.
pub(crate) const LOG_MERGE_FRAME_BYTES: u64 = 256 << 10;

/// The largest `COMPACTED_BLOCK_BYTES` of any release.
pub(crate) const MAX_COMPACTED_BLOCK_BYTES: u64 = 64 << 10;
