//! P15: the store's index lookups agree with a full scan of the log by the simulator's own parser.

use super::disk_log::DiskLog;
use crate::history::{SeenEvent, StreamKey};
use crate::violation::{CheckResult, require};

/// Checks the result of a lookup by id.
///
/// # Errors
/// Fails if the result differs from the durable log.
pub fn check_lookup(disk_log: &DiskLog, id: u128, found: Option<&SeenEvent>) -> CheckResult {
    let stored = disk_log.events().get(&id);
    let equal = match (stored, found) {
        (None, None) => true,
        (Some(stored), Some(found)) => {
            let transaction_id = found.transaction_id;
            SeenEvent { transaction_id, ..stored.clone() } == *found
        }
        (Some(_), None) | (None, Some(_)) => false,
    };
    require(equal, "index-scan", "event", || {
        let place = stored.map(|seen| (seen.partition, seen.sequence));
        let answer = found.map(|seen| (seen.partition, seen.sequence));
        format!("event {id:032x}: the log has it at {place:?}, but a read says {answer:?}")
    })
}

/// Checks the reported end of a partition.
///
/// # Errors
/// Fails if `next` differs from the durable log.
pub fn check_partition_end(disk_log: &DiskLog, partition: u16, next: u64) -> CheckResult {
    let stored = disk_log.next_positions().sequences().get(&partition).copied().unwrap_or(0);
    require(stored == next, "index-scan", "partition", || {
        format!("partition {partition} ends before {stored} in the log, but a read says {next}")
    })
}

/// Checks the reported end of a stream.
///
/// # Errors
/// Fails if `next` differs from the durable log.
pub fn check_stream_end(disk_log: &DiskLog, stream: &StreamKey, next: u64) -> CheckResult {
    let stored = disk_log.next_positions().versions().get(stream).copied().unwrap_or(0);
    require(stored == next, "index-scan", "stream", || {
        format!("stream {stream:?} ends before {stored} in the log, but a read says {next}")
    })
}

/// Checks that a full scan returned as many events as the log has.
///
/// # Errors
/// Fails if the counts differ.
pub fn check_scan_len(what: &str, stored: u64, returned: u64) -> CheckResult {
    require(stored == returned, "index-scan", "scan", || {
        format!("{what} has {stored} events in the log, the scan returned {returned}")
    })
}

/// Checks the length that a store reports for a partition after startup.
///
/// # Errors
/// Fails if the log has fewer events.
pub fn check_recovered_len(partition: u16, claimed: u64, stored: u64) -> CheckResult {
    require(claimed <= stored, "index-scan", "beyond-log", || {
        format!("partition {partition} claims {claimed} events; the log has {stored}")
    })
}
