//! P5: expected versions are linearizable, and a rejection reports only committed versions.
//!
//! The state of a stream is its version, which only grows. So the replies are linearizable if and only if each reports
//! a version at least as high as every reply received before its request was sent. The `Ledger` tracks that lower
//! bound, so no search for a linearization is needed.

use super::disk_log::DiskLog;
use crate::history::StreamKey;
use crate::violation::{CheckResult, require};

/// Checks a `WRONGVER` rejection which reported that `stream` has `next` events.
///
/// # Errors
/// Fails if fewer than `next` events of the stream are durable.
pub fn check_rejection(disk_log: &DiskLog, stream: &StreamKey, next: u64) -> CheckResult {
    let stored = disk_log.next_positions().versions().get(stream).copied().unwrap_or(0);
    require(next <= stored, "version-lin", "uncommitted", || {
        format!("a rejection reports {next} events in stream {stream:?}; the disk has {stored}")
    })
}
