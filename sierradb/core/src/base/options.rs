//! The settings of a database.

use std::time::Duration;

use crate::base::error::OpenError;
use crate::base::knobs::ZERO_BELOW_BYTES_PER_SECOND;
use crate::base::limits::{self};

/// How disk space is allocated ahead of the end of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Preallocate {
    /// Write zeros and sync them, so that later fsyncs do not have to update file system metadata. This doubles the bytes
    /// written.
    #[default]
    Zero,
    /// Only reserve the space. This writes fewer bytes, but fsyncs are slower.
    Reserve,
}

impl Preallocate {
    /// Returns the mode for the next preallocation: `Reserve` if a growth of `grown_bytes` within `elapsed` is too fast
    /// for zeroing, and otherwise `self`.
    #[must_use]
    pub(crate) fn for_growth_rate(self, grown_bytes: u64, elapsed: Duration) -> Self {
        let millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).max(1);
        let is_slow =
            grown_bytes.saturating_mul(1000) / millis <= ZERO_BELOW_BYTES_PER_SECOND.get();
        if is_slow { self } else { Self::Reserve }
    }
}

/// The settings of a database.
///
/// Settings marked *fixed* are stored when the data directory is created. Opening it later with a different partition or
/// bucket count fails, and a different segment size is ignored with a warning.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseOptions {
    /// The number of partitions: 1 to 65,535, and a multiple of `bucket_count`. *Fixed.* Default 32.
    pub partition_count: u16,
    /// The number of buckets, each of which is an independent log: 1 to 1,024. *Fixed.* Default 4.
    pub bucket_count: u16,
    /// The size at which a log continues in a new segment file: 128 KiB to 10 GiB. *Fixed.* Default 256 MiB.
    pub segment_size_bytes: u64,
    /// The limit for [`Transaction::size_bytes`](crate::Transaction::size_bytes), at most a quarter of a segment. `None`
    /// means 16 MiB, or a quarter of a segment if that is smaller.
    pub max_transaction_bytes: Option<u64>,
    /// The maximum number of in-flight appends per bucket. Further appends wait. Default 1,000.
    pub append_buffer_count: usize,
    /// How long an append may wait to be admitted and synced. Default 8 s.
    pub append_timeout: Duration,
    /// The number of writer threads. Bucket `b` is written by thread `b % write_threads`. `None` means one per bucket.
    pub write_threads: Option<usize>,
    /// The size of the block cache. Default 256 MiB.
    pub cache_capacity_bytes: u64,
    /// The size of the blocks that are read and cached, rounded up to a multiple of 4,096. Default 64 KiB.
    pub cache_block_bytes: usize,
    /// Appends are rejected while the file system has less free space than this. Default 64 MiB.
    pub min_free_bytes: u64,
    /// How disk space is allocated for segment files.
    pub preallocate: Preallocate,
}

impl Default for DatabaseOptions {
    fn default() -> Self {
        Self {
            partition_count: limits::DEFAULT_PARTITION_COUNT,
            bucket_count: limits::DEFAULT_BUCKET_COUNT,
            segment_size_bytes: limits::DEFAULT_SEGMENT_SIZE_BYTES,
            max_transaction_bytes: None,
            append_buffer_count: limits::DEFAULT_APPEND_BUFFER_COUNT,
            append_timeout: limits::DEFAULT_APPEND_TIMEOUT,
            write_threads: None,
            cache_capacity_bytes: limits::DEFAULT_CACHE_CAPACITY_BYTES,
            cache_block_bytes: limits::DEFAULT_BLOCK_BYTES,
            min_free_bytes: limits::DEFAULT_MIN_FREE_BYTES,
            preallocate: Preallocate::Zero,
        }
    }
}

impl DatabaseOptions {
    /// Checks that each setting is in range and consistent with the others.
    ///
    /// # Errors
    /// [`OpenError::Options`] with the rule that is violated.
    pub fn validate(&self) -> Result<(), OpenError> {
        let broken = |rule: String| Err(OpenError::Options { rule });
        let (partitions, buckets) = (self.partition_count, self.bucket_count);
        if buckets == 0 || buckets > limits::MAX_BUCKET_COUNT {
            return broken(format!(
                "bucket.count {buckets} is out of range: 1 to {}",
                limits::MAX_BUCKET_COUNT
            ));
        }
        if partitions < buckets {
            return broken(format!("too few partitions ({partitions}) for {buckets} buckets"));
        }
        if !partitions.is_multiple_of(buckets) {
            return broken(format!(
                "partition.count {partitions} is not a multiple of bucket.count {buckets}"
            ));
        }
        let size = self.segment_size_bytes;
        if size < limits::MIN_SEGMENT_SIZE_BYTES {
            return broken(format!(
                "segment size {size} is too small (minimum: {} bytes)",
                limits::CONFIG_MIN_SEGMENT_SIZE_BYTES
            ));
        }
        if size > limits::MAX_SEGMENT_SIZE_BYTES {
            return broken(format!(
                "segment size {size} is too large (maximum: {} bytes)",
                limits::MAX_SEGMENT_SIZE_BYTES
            ));
        }
        if let Some(max) = self.max_transaction_bytes
            && (max == 0 || max > size / 4)
        {
            return broken(format!(
                "append.max_transaction_bytes {max} is out of range: 1 to {} (a quarter of a segment)",
                size / 4
            ));
        }
        if self.append_buffer_count == 0 {
            return broken("replication.buffer_size must be at least 1".to_owned());
        }
        Ok(())
    }

    /// The transaction limit in force for segments of `segment_size_bytes`.
    pub(crate) fn transaction_limit(&self, segment_size_bytes: u64) -> u64 {
        let quarter = segment_size_bytes / 4;
        self.max_transaction_bytes.unwrap_or(limits::DEFAULT_MAX_TRANSACTION_BYTES).min(quarter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_growing_log_is_preallocated_without_zeroing() {
        let second = Duration::from_secs(1);
        assert_eq!(Preallocate::Zero.for_growth_rate(32 << 20, second), Preallocate::Zero);
        assert_eq!(Preallocate::Zero.for_growth_rate(33 << 20, second), Preallocate::Reserve);
        assert_eq!(Preallocate::Reserve.for_growth_rate(0, Duration::ZERO), Preallocate::Reserve);
    }

    #[test]
    fn invalid_options_are_refused_with_the_rule_that_they_violate() {
        type Change = fn(&mut DatabaseOptions);
        let cases: [(Change, &str); 8] = [
            (|it| it.bucket_count = 0, "bucket.count 0 is out of range"),
            (|it| (it.partition_count, it.bucket_count) = (2, 4), "too few partitions"),
            (|it| (it.partition_count, it.bucket_count) = (6, 4), "is not a multiple"),
            (|it| it.segment_size_bytes = limits::MIN_SEGMENT_SIZE_BYTES - 1, "is too small"),
            (|it| it.segment_size_bytes = limits::MAX_SEGMENT_SIZE_BYTES + 1, "is too large"),
            (|it| it.max_transaction_bytes = Some(0), "a quarter of a segment"),
            (|it| it.max_transaction_bytes = Some(it.segment_size_bytes), "a quarter of a segment"),
            (|it| it.append_buffer_count = 0, "must be at least 1"),
        ];
        for (change, rule) in cases {
            let mut options = DatabaseOptions::default();
            options.validate().unwrap();
            change(&mut options);
            let error = options.validate().unwrap_err().to_string();
            assert!(error.contains(rule), "{error}");
        }
    }
}
