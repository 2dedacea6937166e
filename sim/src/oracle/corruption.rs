//! P11: corruption is detected and reported. Corrupt data is never served or silently truncated.
//!
//! With a single copy, a corrupt frame cannot be repaired, so reads of a corrupted bucket may fail. They must not
//! report the data as absent, and any data they return must be correct (which `invention` and `acked` check).

use std::collections::BTreeSet;

use crate::violation::{CheckResult, require};

/// The buckets in which corruption was injected.
#[derive(Debug, Default)]
pub struct CorruptBuckets {
    buckets: BTreeSet<u16>,
}

impl CorruptBuckets {
    /// Records that a segment of `bucket` was corrupted.
    pub fn insert(&mut self, bucket: u16) {
        self.buckets.insert(bucket);
    }

    /// Returns whether injected corruption justifies errors from `bucket`.
    pub fn contains(&self, bucket: u16) -> bool {
        self.buckets.contains(&bucket)
    }

    /// Returns whether any corruption was injected.
    pub fn has_any(&self) -> bool {
        !self.buckets.is_empty()
    }
}

/// Checks that a successful read did not end before positions that clients had already observed.
///
/// # Errors
/// Fails if `next` is below `floor`.
pub fn check_not_truncated(what: &str, next: u64, floor: u64) -> CheckResult {
    require(next >= floor, "damage", "silently-cut", || {
        format!("{what} ends before {next} without an error, but {floor} positions were seen")
    })
}
