//! Figures for operators.

/// A snapshot of counters; taken without stopping anything, so its parts may differ by a moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats {
    /// Per bucket, by number.
    pub buckets: Vec<BucketStats>,
    /// The block cache.
    pub cache: CacheStats,
    /// Free bytes of the file system, as last looked at.
    pub disk_free_bytes: u64,
}

impl Stats {
    /// Events visible in all partitions.
    pub fn events(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.events).sum()
    }

    /// An upper bound of the streams in all partitions. [`Database::stream_count`](crate::Database::stream_count) is exact.
    pub fn streams(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.streams).sum()
    }
}

/// Figures of one bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BucketStats {
    /// Events visible.
    pub events: u64,
    /// An upper bound of the streams. A sealed segment adds every stream that it touches, until
    /// [`Database::stream_count`](crate::Database::stream_count) has counted those that begin in it.
    pub streams: u64,
    /// Segment files.
    pub segments: u64,
    /// Of these, sealed.
    pub sealed: u64,
    /// Bytes of log used.
    pub log_bytes: u64,
    /// Appends in work.
    pub append_in_flight: u64,
    /// Syncs completed since the start.
    pub syncs: u64,
    /// Events of segments that are not sealed yet: those that the live index holds.
    pub live_events: u64,
    /// Memory of the live index, in bytes.
    pub live_index_bytes: u64,
    /// Why the bucket takes no appends, if so.
    pub refusing: Option<String>,
    /// Damaged ranges known.
    pub damaged_ranges: u64,
    /// Where they begin: first the end of what can be read of the log, if that is not its real end, then places
    /// met while serving, at most [`MAX_DAMAGES_NOTED`](crate::base::limits::MAX_DAMAGES_NOTED).
    pub damaged: Vec<DamagedPlace>,
}

/// Where a log is damaged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedPlace {
    /// Segment.
    pub segment: u64,
    /// Byte of its file.
    pub offset: u64,
    /// What is wrong there.
    pub cause: String,
}

/// Figures of the block cache.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// Look-ups answered from memory.
    pub hits: u64,
    /// Look-ups that read a file.
    pub misses: u64,
    /// Blocks held.
    pub entries: u64,
    /// Bytes held.
    pub memory_bytes: u64,
    /// Bytes allowed.
    pub max_bytes: u64,
    /// Size of a block.
    pub block_size_bytes: u64,
    /// Blocks given up for others.
    pub evictions: u64,
}

/// Figures of what finds events in sealed segments, of all buckets together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexStats {
    /// Index files that a look-up may have to ask, in the bucket that has most.
    pub sources: u64,
    /// Merged index files.
    pub runs: u64,
    /// What they take on the disk.
    pub run_bytes: u64,
    /// Merges that could be made now.
    pub merges_due: u64,
    /// Bytes that merges have written since the start.
    pub merged_bytes: u64,
    /// Memory of filters.
    pub filter_bytes: u64,
    /// What all filters would take.
    pub filter_wanted_bytes: u64,
    /// What they may take.
    pub filter_max_bytes: u64,
    /// Streams whose last version is remembered.
    pub heads: u64,
    /// Memory for those.
    pub head_bytes: u64,
    /// What it may grow to.
    pub head_max_bytes: u64,
    /// Memory that open index files hold in any case.
    pub pinned_bytes: u64,
}

/// How far the scrub has come. What it finds is among the [damaged places](BucketStats::damaged).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScrubStats {
    /// Segments with events, in all buckets together.
    pub segments: u64,
    /// Those of them that the present pass has read.
    pub segments_read: u64,
    /// Whether that pass [was asked for](crate::Database::scrub_now).
    pub is_hurried: bool,
    /// Passes that have ended since the start.
    pub passes: u64,
    /// Bytes read since the start.
    pub read_bytes: u64,
}
