//! Statistics for monitoring a database.

/// Statistics of a database. They are collected without pausing it, so the values may be from slightly different instants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stats {
    /// The statistics of each open bucket, ordered by bucket id.
    pub buckets: Vec<BucketStats>,
    /// The statistics of the block cache.
    pub cache: CacheStats,
    /// Free space on the file system at the last check, in bytes.
    pub disk_free_bytes: u64,
}

impl Stats {
    /// Returns the number of committed events in all open buckets.
    pub fn events(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.events).sum()
    }

    /// Returns an upper bound on the number of streams. [`Database::stream_count`](crate::Database::stream_count) is exact.
    pub fn streams(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.streams).sum()
    }
}

/// Statistics of one bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BucketStats {
    /// The number of committed events.
    pub events: u64,
    /// An upper bound on the number of streams. A stream counts once for each sealed segment that has its events, until
    /// [`Database::stream_count`](crate::Database::stream_count) has determined which streams begin in that segment.
    pub streams: u64,
    /// The number of segments, sealed or not.
    pub segments: u64,
    /// The number of sealed segments.
    pub sealed: u64,
    /// The size of the log in bytes, without preallocated space.
    pub log_bytes: u64,
    /// The number of appends that are in flight or waiting to be planned.
    pub append_in_flight: u64,
    /// The number of log syncs since the database was opened.
    pub syncs: u64,
    /// The number of events in unsealed segments, which are indexed in memory.
    pub live_events: u64,
    /// Memory used by the indexes of unsealed segments, in bytes.
    pub live_index_bytes: u64,
    /// The reason why the bucket refuses appends, or `None` if it accepts them.
    pub refusing: Option<String>,
    /// The number of known corrupt ranges.
    pub damaged_ranges: u64,
    /// The start of each known corrupt range. If corruption cut recovery short, that location comes first. It is followed
    /// by up to [`MAX_DAMAGES_NOTED`](crate::base::limits::MAX_DAMAGES_NOTED) locations found by reads or the scrub.
    pub damaged: Vec<DamagedPlace>,
}

/// A corrupt location in the log of a bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedPlace {
    /// The segment number.
    pub segment: u64,
    /// The byte offset in the segment file.
    pub offset: u64,
    /// A description of the corruption, for people. The wording may change between releases.
    pub cause: String,
}

/// Statistics of the block cache.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// The number of lookups served from the cache.
    pub hits: u64,
    /// The number of lookups that had to read a file.
    pub misses: u64,
    /// The number of cached blocks.
    pub entries: u64,
    /// Memory used by the cache, in bytes.
    pub memory_bytes: u64,
    /// The capacity of the cache, in bytes.
    pub max_bytes: u64,
    /// The size of a block, in bytes.
    pub block_size_bytes: u64,
    /// The number of blocks evicted to make room for others.
    pub evictions: u64,
}

/// Statistics of the indexes of sealed segments, across all buckets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct IndexStats {
    /// The largest number of index files that one lookup may have to search in any bucket.
    pub sources: u64,
    /// The number of merged index files.
    pub runs: u64,
    /// The size of the merged index files, in bytes.
    pub run_bytes: u64,
    /// The number of pending index merges.
    pub merges_due: u64,
    /// Bytes written by index merges since the database was opened.
    pub merged_bytes: u64,
    /// Memory used by the loaded index filters, which let lookups skip index files, in bytes.
    pub filter_bytes: u64,
    /// Memory needed to load the filters of all index files, in bytes.
    pub filter_wanted_bytes: u64,
    /// The memory limit for the filters of index files, in bytes.
    pub filter_max_bytes: u64,
    /// The number of streams whose latest version is in the head cache.
    pub heads: u64,
    /// Memory used by the head cache, in bytes.
    pub head_bytes: u64,
    /// The memory limit of the head cache, in bytes.
    pub head_max_bytes: u64,
    /// Memory that open index files use outside the caches, in bytes.
    pub pinned_bytes: u64,
}

/// Statistics of the stream cache, across all buckets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamCacheStats {
    /// The number of cache hits. Each hit serves up to 64 events of one stream.
    pub hits: u64,
    /// The number of cache misses, for which a stream's events were read from the log instead.
    pub misses: u64,
    /// The number of entries that were evicted to make room.
    pub evictions: u64,
    /// The number of entries. Each holds up to 64 events of one stream.
    pub entries: u64,
    /// The memory in use, in bytes.
    pub bytes: u64,
    /// The memory limit, in bytes.
    pub max_bytes: u64,
}

/// The progress of the scrub. Corruption that it finds is listed in [`BucketStats::damaged`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ScrubStats {
    /// The number of segments with committed entries, across all buckets.
    pub segments: u64,
    /// The number of segments that the current pass has read.
    pub segments_read: u64,
    /// Whether the current pass was requested with [`Database::scrub_now`](crate::Database::scrub_now).
    pub is_hurried: bool,
    /// The number of passes completed since the database was opened.
    pub passes: u64,
    /// Bytes read by the scrub since the database was opened.
    pub read_bytes: u64,
}
