//! Fuzzes the decoding of checkpoint files into indexes of unsealed segments.

use sierradb::fuzzing::{RecalledEvents, recall_checkpoint};

/// Loads the input as a checkpoint file, and again as the deltas of a checkpoint with valid checksums.
///
/// # Panics
///
/// Panics if the resulting index does not find all of its own events.
pub fn checkpoint_decode(bytes: &[u8]) {
    let RecalledEvents { all, by_stream, by_partition } = recall_checkpoint(bytes);
    assert_eq!((by_stream, by_partition), (all, all), "events by stream and by partition");
}
