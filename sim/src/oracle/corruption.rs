//! P11: corruption is detected and reported. Corrupt data is never served or silently truncated.
//!
//! With a single copy, a corrupt frame cannot be repaired, so reads of a corrupted bucket may fail. They must not
//! report the data as absent, and any data they return must be correct (which `invention` and `acked` check).

use std::collections::{BTreeMap, BTreeSet};

use crate::nemesis::corruption::CorruptBytes;
use crate::violation::{CheckResult, require};

/// The buckets in which corruption was injected.
#[derive(Debug, Default)]
pub struct CorruptBuckets {
    buckets: BTreeSet<u16>,
    /// The corruption that must not lose an event. It does not count for `contains` and `has_any`.
    pub recoverable: Vec<CorruptBytes>,
    /// The buckets whose reads may fail for now, each with the time of the last fault that explains it.
    pub unreadable: BTreeMap<u16, u64>,
    /// Whether this is a single server whose corruption is undone when the faults end.
    pub is_undone: bool,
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

    /// Returns whether a read of `bucket`, or of an unknown bucket, may fail for now.
    pub fn is_unreadable(&self, bucket: Option<u16>) -> bool {
        self.unreadable.keys().any(|it| bucket.is_none_or(|bucket| bucket == *it))
    }

    /// Checks a failed lookup of the event `id`.
    ///
    /// # Errors
    /// Fails if corruption on a single server has cost an event that it did not hit.
    pub fn check_failed_lookup(&self, id: u128) -> CheckResult {
        let is_hit = self.recoverable.iter().any(|it| it.events.contains(&id));
        require(is_hit || !self.is_undone, "damage", "spread", || {
            format!("event {id:032x} cannot be read, although its frame is intact")
        })
    }

    /// Returns whether any corruption was injected.
    pub fn has_any(&self) -> bool {
        !self.buckets.is_empty()
    }
}

/// Checks a cluster that has had time for repairs.
///
/// # Errors
/// Fails if any of `hits` is still on its disk.
pub fn check_repaired(hits: &[CorruptBytes]) -> CheckResult {
    let left: Vec<_> =
        hits.iter().filter(|it| it.is_unrepaired()).map(ToString::to_string).collect();
    require(left.is_empty(), "damage", "not-repaired", || {
        format!("another replica has a good copy of {}", left.join(", "))
    })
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
