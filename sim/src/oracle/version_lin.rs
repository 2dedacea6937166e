//! P5: expected versions are linearizable, and a rejection reports only committed versions.
//!
//! The state of a stream is one number that only grows. So the replies are linearizable if and only if each is at least
//! as high as every reply received before its request was sent, which the ledger's floors track. No search for a
//! linearization is needed.

use super::ghost::Ghost;
use crate::history::StreamKey;
use crate::violation::{Checked, require};

/// Checks a rejection that reported `next` events in the stream.
///
/// # Errors
/// Fails if fewer events are durable.
pub fn refusal(ghost: &Ghost, stream: &StreamKey, next: u64) -> Checked {
    let stored = ghost.progress().versions().get(stream).copied().unwrap_or(0);
    require(next <= stored, "version-lin", "uncommitted", || {
        format!("a rejection reports {next} events in stream {stream:?}; the disk has {stored}")
    })
}
