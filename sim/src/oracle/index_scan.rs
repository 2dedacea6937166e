//! P15: the store's index lookups agree with a full scan of the log by the simulator's own parser.

use super::ghost::Ghost;
use crate::history::{Seen, StreamKey};
use crate::violation::{Checked, require};

/// Checks the result of a lookup by id.
///
/// # Errors
/// Fails if the result differs from the durable log.
pub fn event(ghost: &Ghost, id: u128, found: Option<&Seen>) -> Checked {
    let stored = ghost.events().get(&id);
    let equal = match (stored, found) {
        (None, None) => true,
        (Some(stored), Some(found)) => {
            let transaction_id = found.transaction_id;
            Seen { transaction_id, ..stored.clone() } == *found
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
pub fn partition_end(ghost: &Ghost, partition: u16, next: u64) -> Checked {
    let stored = ghost.progress().sequences().get(&partition).copied().unwrap_or(0);
    require(stored == next, "index-scan", "partition", || {
        format!("partition {partition} ends before {stored} in the log, but a read says {next}")
    })
}

/// Checks the reported end of a stream.
///
/// # Errors
/// Fails if `next` differs from the durable log.
pub fn stream_end(ghost: &Ghost, stream: &StreamKey, next: u64) -> Checked {
    let stored = ghost.progress().versions().get(stream).copied().unwrap_or(0);
    require(stored == next, "index-scan", "stream", || {
        format!("stream {stream:?} ends before {stored} in the log, but a read says {next}")
    })
}

/// Checks that a full scan returned as many events as the log has.
///
/// # Errors
/// Fails if the counts differ.
pub fn scan_len(what: &str, stored: u64, returned: u64) -> Checked {
    require(stored == returned, "index-scan", "scan", || {
        format!("{what} has {stored} events in the log, the scan returned {returned}")
    })
}

/// Checks the length that a store reports for a partition after startup.
///
/// # Errors
/// Fails if the log has fewer events.
pub fn start_claims(partition: u16, claimed: u64, stored: u64) -> Checked {
    require(claimed <= stored, "index-scan", "beyond-log", || {
        format!("partition {partition} claims {claimed} events; the log has {stored}")
    })
}
