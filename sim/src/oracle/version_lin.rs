//! P5: expected versions are linearizable, and a rejection reports only committed versions.
//!
//! The state of a stream is one number that only grows. So the answers have an order if and only if each answer is at
//! least as high as every answer that was given before its request was sent: the floors of the ledger. No search for an
//! order is needed.

use super::ghost::Ghost;
use crate::history::StreamKey;
use crate::violation::{Checked, require};

/// A refusal said that the stream has `next` events: the device must have them.
///
/// # Errors
/// If it has not.
pub fn refusal(ghost: &Ghost, stream: &StreamKey, next: u64) -> Checked {
    let stored = ghost.progress().versions().get(stream).copied().unwrap_or(0);
    require(next <= stored, "version-lin", "uncommitted", || {
        format!("a rejection reports {next} events in stream {stream:?}; the disk has {stored}")
    })
}
