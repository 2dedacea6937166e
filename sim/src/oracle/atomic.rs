//! P4: a transaction is visible in full or not at all, and its events are contiguous in their partition.

use super::ledger::{Ledger, OpId};
use crate::violation::{CheckResult, require};

/// Checks the result of a forward partition scan. `events` holds each event's submission and its index in it. `is_end`
/// is true if the store reported no more events.
///
/// # Errors
/// Fails if a transaction is not contiguous, or is incomplete at the end.
pub fn check_partition_scan(
    ledger: &Ledger,
    events: &[(OpId, usize)],
    is_end: bool,
) -> CheckResult {
    for pair in events.windows(2) {
        let [(op, nth), (next_op, next_nth)] = pair else { continue };
        let len = ledger.op(*op).submission.events.len();
        let continues = op == next_op && *next_nth == nth + 1;
        let follows = nth + 1 == len && *next_nth == 0;
        require(continues || follows, "atomic", "torn-apart", || {
            format!("event {next_nth} of submission {next_op} follows event {nth} of {len} of {op}")
        })?;
    }
    let Some((op, nth)) = events.last().filter(|_| is_end) else { return Ok(()) };
    let len = ledger.op(*op).submission.events.len();
    require(nth + 1 == len, "atomic", "half", || {
        format!("the partition ends with event {nth} of {len} of submission {op}")
    })
}
