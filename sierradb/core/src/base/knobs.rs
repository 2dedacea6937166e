//! The counts, sizes and thresholds that the simulator lowers, each with the least value at which the code must work.

use super::limits;

sierradb_io::knobs! {
    /// Preallocated zeros are written in chunks of this size, so that a log write to the same file waits for at most
    /// one chunk.
    SPACE_PIECE_BYTES: u64 = 1 << 20, least 32 << 10;

    /// The step size when the log writer runs out of preallocated space and allocates inline. It is small because the
    /// connections on the writer's thread are blocked meanwhile.
    SPACE_URGENT_BYTES: u64 = 1 << 20, least 32 << 10;

    /// The maximum number of events per transaction whose stream heads (latest versions) are prefetched before the
    /// append is validated. Looking up the heads for further events may need a background read.
    PREFETCHED_HEADS: usize = 16, least 1;

    /// The most stream ids that one request to their home's bucket claims.
    CLAIM_BATCH_IDS: usize = sierradb_protocol::limits::CONDITIONS_MAX, least 1;

    /// The most batches of claims that one bucket has under way.
    CLAIM_BATCHES_AT_ONCE: usize = 64, least 1;

    /// A bucket forgets the verdicts that no waiting append needs once it has this many.
    KEPT_VERDICTS: usize = 1_024, least 1;

    /// The most tenants of which a bucket remembers that they are open.
    KEPT_OPEN_TENANTS: usize = 65_536, least 1;

    /// The number of streams that the backfill of pointers reads at a time.
    BACKFILL_PAGE_STREAMS: usize = 1_024, least 2;

    /// The most streams without a key that one subscription looks up at a time.
    PLACE_LOOKUPS_AT_ONCE: usize = 64, least 1;

    /// The number of index files that a lookup reads before it yields to other tasks.
    SEARCH_TURN_SOURCES: u32 = 64, least 1;

    /// An index merge syncs its output and checks free space after this many bytes. This bounds the unsynced merge data
    /// that can delay a log sync.
    MERGE_SYNC_BYTES: u64 = 4 << 20, least 16 << 10;

    /// The largest batch buffer that a bucket keeps for reuse.
    SPARE_MEMORY_BYTES: usize = 256 << 10, least 1 << 10;

    /// How many commits may extend a stream cache entry since it was last read. Later events are fetched from the log
    /// by the next read. The limit exists because each extension copies the entry, and unread streams would evict
    /// useful entries.
    UNREAD_EXTENSIONS_MAX: u8 = 8, least 1;

    /// The most index pages that a lookup requests at once.
    PREFETCHED_INDEX_PAGES: usize = 16, least 1;

    /// The size of each read of an ordered replay from a log, unless the next frame is longer.
    LOG_READ_BYTES: usize = 32 << 10, least 128;

    /// The number of frames that an ordered replay may skip in a log before it has found a wanted one. At the limit, it
    /// reads partition by partition.
    LOG_SKIPPED_FRAMES: u64 = 64, least 1;

    /// A search yields to other tasks after this many work units, as defined at `SEARCH_WORK`.
    SEARCH_TURN_WORK: u64 = 1_024, least 4;

    /// If two search candidates are at most this many events apart, the events between them are read too, which is
    /// cheaper than another index lookup.
    SEARCH_GAP_EVENTS: u64 = 4, least 1;

    /// Where at most one in this many events is a candidate, a search reads single frames instead of whole blocks.
    SEARCH_SCATTER_FACTOR: u64 = 32, least 2;

    /// A search by partition key also consults the stream whose id that key is derived from. This is the number of that
    /// stream's sequences to fetch per index lookup.
    SEARCH_OWN_STREAM_EVENTS: usize = 32, least 2;

    /// After a segment is sealed, waiting appends must recompute which disk reads they need. At most this many do so
    /// each time the admission lock is taken.
    LOOKS_AT_ONCE: usize = 256, least 1;

    /// Startup buffers up to this much log data that is not known to be synced, and then rewrites it in one write.
    UNPROVEN_IN_MEMORY_BYTES: u64 = 4 << 20, least 4 << 10;

    /// The maximum size of a frame of placeholders for one stream's lost events. It is also capped at a quarter of a
    /// segment.
    MAX_STAND_INS_BYTES: u64 = 64 << 10, least 1 << 10;

    /// The database counts as idle once all logs together have grown by less than this within `SPACE_QUIET_TIME`.
    SPACE_QUIET_BYTES: u64 = 256 << 10, least 4 << 10;

    /// The bytes of log that the scrub reads between two pauses.
    SCRUB_PIECE_BYTES: u64 = 1 << 20, least 128 << 10;

    /// A busy writer writes a sync marker (a record of how far the log is synced) after this many syncs. More frequent
    /// markers would gain little: each costs a system call, and the kernel may take seconds to write it to disk.
    SYNCS_PER_MARKER: u32 = 16, least 2;

    /// A batch of this many appends is written without waiting for more, so that disk I/O overlaps with request
    /// handling. Measured with 64 pipelines of depth 16 (256 appends per bucket at once): values from 64 to 150 are 20
    /// % faster than 200 or no limit, and at 40 the syncs use too much CPU.
    LARGE_BATCH_APPENDS: usize = 100, least 2;

    /// How many times the writer yields to let a small batch grow. It stops early when a yield brings no new appends.
    GATHER_TURNS: usize = 8, least 1;

    /// If a batch has more bytes than this, the log writer yields to the other writers on its thread before syncing.
    LONE_BATCH_BYTES: u64 = 32 << 10, least 256;

    /// The spacing, in log entries, of the sparse table of file offsets that a cluster node keeps for committed entries
    /// in unsealed segments. The table locates entries that a replica requests again.
    MARKED_ENTRIES: u64 = 64, least 2;

    /// The number of random salts that a bucket fetches from the operating system at a time.
    SALTS_PER_DRAW: usize = 256, least 1;

    /// The maximum number of a bucket's events that are redacted in one batch. The other buckets are processed before
    /// this bucket's next batch.
    REDACTION_BATCH_EVENTS: usize = 65_536, least 4;

    /// The block table of a compacted segment is read in pages of this many rows. Each page takes 40 bytes of memory.
    TABLE_PAGE_BLOCKS: usize = 256, least 2;

    /// While pruning reads a log, it saves its progress after this many events.
    PRUNE_SAVE_EVENTS: u64 = 4_000_000, least 16;

    /// The most bytes of frames in one object of a backup, unless a single read from the server is larger.
    PIECE_BYTES: usize = 16 << 20, least 32 << 10;

    /// The number of bytes that a compaction processes between two pauses.
    COMPACTION_STEP_BYTES: u64 = 512 << 10, least 16 << 10;

    /// The most ranges of stream ids in the secondary index of a segment. The usual value is part of the file format.
    MAX_ID_RANGES: usize = 128, least 4;

    /// The most hashes in a dictionary of a secondary index. Further names or categories share codes. The usual value
    /// is part of the file format.
    DICTIONARY_ENTRIES: usize = 256, least 4;

    /// The most values in one block of an array of the in-memory index.
    MAX_BLOCK_VALUES: usize = 4_096, least 8;

    /// The number of versions between two entries of a stream's skip list in the in-memory index.
    STREAM_SKIP_VERSIONS: u32 = 64, least 2;

    /// The number of entries that fill the first block of the in-memory table of event ids.
    FIRST_ID_BLOCK_ENTRIES: u32 = 768, least 16;

    /// The average number of entries that one merge step reads and sorts in memory.
    MERGE_STEP_ENTRIES: u64 = 8_192, least 16;

    /// The average number of entries in each part of a merged index's filter. Building one part needs about 4 MB of
    /// memory. The usual value is part of the file format.
    FILTER_PART_ENTRIES: u64 = 131_072, least 32;

    /// The maximum number of pages that one read fetches when scanning a section of an index file.
    SECTION_READ_PAGES: usize = 64, least 1;

    /// The number of pages that a merge of secondary indexes buffers before writing them.
    SECONDARY_OUTPUT_PAGES: usize = 64, least 1;

    /// The number of filters installed at once. They are batched because each update copies the bucket's list of index
    /// files.
    BATCH_FILTERS: usize = 64, least 2;
}

// These constants are part of the public API, so `limits` defines and describes them.
sierradb_io::knobs! {
    MAX_CACHE_SHARDS: u64 = limits::MAX_CACHE_SHARDS, least 1;
    MAX_CACHED_RANGE: usize = limits::MAX_CACHED_RANGE, least 2 << 10;
    LONG_READS: usize = limits::LONG_READS, least 1;
    SPACE_STEP_BYTES: u64 = limits::SPACE_STEP_BYTES, least 128 << 10;
    ZERO_STEP_BYTES: u64 = limits::ZERO_STEP_BYTES, least 32 << 10;
    SPACE_AHEAD_BYTES: u64 = limits::SPACE_AHEAD_BYTES, least 16 << 10;
    ZERO_BELOW_BYTES_PER_SECOND: u64 = limits::ZERO_BELOW_BYTES_PER_SECOND, least 16 << 10;
    MIN_READ_AHEAD_BYTES: usize = limits::MIN_READ_AHEAD_BYTES, least 8 << 10;
    MAX_READ_AHEAD_BYTES: usize = limits::MAX_READ_AHEAD_BYTES, least 32 << 10;
    MAX_IN_FLIGHT_BYTES: u64 = limits::MAX_IN_FLIGHT_BYTES, least 4 << 10;
    RECENT_FRAMES_BYTES: usize = limits::RECENT_FRAMES_BYTES, least 8 << 10;
    UNREAD_FRAMES_BYTES: usize = limits::UNREAD_FRAMES_BYTES, least 1 << 10;
    LARGE_FRAME_EVENTS: u16 = limits::LARGE_FRAME_EVENTS, least 2;
    OPENED_FRAMES_BYTES: usize = limits::OPENED_FRAMES_BYTES, least 16 << 10;
    SCAN_TURN_BYTES: usize = limits::SCAN_TURN_BYTES, least 512;
    SCAN_CHUNK_EVENTS: usize = limits::SCAN_CHUNK_EVENTS, least 4;
    COLD_READS_AT_ONCE: usize = limits::COLD_READS_AT_ONCE, least 2;
    JOINED_FRAME_BYTES: u64 = limits::JOINED_FRAME_BYTES, least 256;
    DELTA_LOG_BYTES: u64 = limits::DELTA_LOG_BYTES, least 8 << 10;
    RECALLED_FRAMES: usize = limits::RECALLED_FRAMES, least 1;
    REPAIR_COPY_BYTES: u64 = limits::REPAIR_COPY_BYTES, least 4 << 10;
    EXPORT_PIECE_BYTES: usize = limits::EXPORT_PIECE_BYTES, least 4 << 10;
    DIGEST_READ_BYTES: u64 = limits::DIGEST_READ_BYTES, least 8 << 10;
    SEAL_BURST_BYTES_PER_SECOND: u64 = limits::SEAL_BURST_BYTES_PER_SECOND, least 4 << 10;
    SEAL_AT_ONCE_BYTES: u64 = limits::SEAL_AT_ONCE_BYTES, least 160 << 10;
    SPACE_BURST_BYTES: u64 = limits::SPACE_BURST_BYTES, least 64 << 10;
    UNSTABLE_READ_BYTES: usize = limits::UNSTABLE_READ_BYTES, least 128;
    INLINE_FILTERS: usize = limits::INLINE_FILTERS, least 1;
    BACKUP_READ_BYTES: usize = limits::BACKUP_READ_BYTES, least 32 << 10;
    BACKUP_SYNC_BYTES: u64 = limits::BACKUP_SYNC_BYTES, least 8 << 10;
}
