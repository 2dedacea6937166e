//! The counts, sizes and thresholds that the simulator lowers, each with the least value at which the code must work.

sierradb_io::knobs! {
    /// Maximum size of the entries in one Raft message. A single entry may be larger.
    MAX_MESSAGE_BYTES: u64 = 256 << 10, least 8 << 10;

    /// Maximum number of append messages in flight to one replica.
    MAX_INFLIGHT_MESSAGES: usize = 64, least 8;

    /// Maximum size of the committed entries that are applied at a time.
    MAX_COMMITTED_BYTES: u64 = 8 << 20, least 1 << 10;

    /// Maximum number of entry batches that a leader defers and merges for a follower that it does not need for the
    /// quorum.
    OWED_ROUNDS: usize = 4, least 1;

    /// A frame of Raft messages is sent once it reaches this size.
    MAX_FRAME_BYTES: usize = 1 << 20, least 512;

    /// Maximum number of messages in a replica's inbox. Further ones are dropped.
    MAX_INBOX_MESSAGES: usize = 1024, least 32;

    /// Size in bytes of the recent log entries that are kept in memory for replicas that lag slightly.
    RING_BYTES: u64 = 4 << 20, least 4 << 10;

    /// Size to which the in-memory cache of recent log entries shrinks once all replicas have those entries. It is
    /// small, so that freed memory is reused while still in the CPU cache.
    RING_SPARE_BYTES: u64 = 64 << 10, least 512;

    /// Maximum number of queued disk reads for lagging replicas. Further ones are dropped, and Raft requests them
    /// again. It must leave room for every follower, or one that catches up can starve the others until it has finished.
    MAX_FETCHES: usize = 64, least 8;

    /// Number of bytes of log entries that a leader reads from disk at a time for a replica that is far behind.
    FETCH_BYTES: u64 = 1 << 20, least 32 << 10;

    /// Maximum number of Raft requests that can wait for the same disk read.
    FETCH_CONTEXTS: usize = 16, least 1;

    /// Maximum number of removal notes (log records that erase or trim events) that a replica reads at once when it is
    /// out of disk space.
    PREVIEW_NOTES: usize = 64, least 4;

    /// With this many log writes pending, a replica drops incoming entries, which the leader resends. A healthy disk
    /// never has more pending writes than there are messages in flight.
    MAX_UNSTORED: usize = 2 * MAX_INFLIGHT_MESSAGES.usual(), least 8;

    /// Once the pending log writes reach this many bytes, a replica drops incoming entries, as with `MAX_UNSTORED`. The
    /// last accepted write may exceed the limit.
    MAX_UNSTORED_BYTES: u64 = 32 << 20, least 64 << 10;

    /// Maximum number of message batches that wait for writes to become durable. Further messages are dropped.
    MAX_HELD: usize = 1024, least 16;

    /// Maximum number of read index requests that a replica has in flight. Further readers share the next request.
    READ_INDEX_REQUESTS: usize = 32, least 1;

    /// Maximum number of reads in flight to one peer. Further reads wait, so that the link has room for appends.
    OPEN_READS_PER_PEER: usize = 512, least 16;

    /// The most of those reads that are for one bucket, so that a slow bucket does not hold up the others. All
    /// buckets without a leader share this many further reads.
    OPEN_READS_PER_BUCKET: usize = 128, least 8;

    /// Number of events in the first chunk of a read that this node serves for a peer. The chunk size doubles after
    /// each chunk that is read within `FAST_CHUNK_TIME`.
    PIECE_EVENTS: usize = 32, least 1;

    /// The number of a node's leaders that may store a small round at the same time, for every two workers. With
    /// the default of four buckets on three nodes, no leader has to wait.
    ROUND_TURNS: usize = 2, least 1;

    /// A round of this many entries does not wait for a turn, because its fixed cost is small per entry.
    LARGE_ROUND_ENTRIES: usize = 64, least 2;

    /// Maximum number of appends in one forwarded batch.
    PARCEL_APPENDS: usize = 256, least 2;

    /// Maximum size of a forwarded batch, measured as for the transaction limit. A larger transaction is sent alone.
    PARCEL_BYTES: u64 = 1 << 20, least 4 << 10;

    /// Maximum number of log entry fingerprints in one message. Comparing a longer range of entries requires several
    /// messages.
    COMPARED_ENTRIES: usize = 4096, least 16;

    /// Maximum number of a new leader's messages that are held during the log comparison. Further ones are dropped and
    /// later resent.
    MAX_UNCHECKED_MESSAGES: usize = 64, least 1;

    /// Maximum number of append messages in flight to a learner.
    LEARNER_INFLIGHT_MESSAGES: usize = 16, least 4;
}
