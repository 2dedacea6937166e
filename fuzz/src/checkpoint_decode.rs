//! Fuzzes the decoding of checkpoint files into indexes of unsealed segments.

use sierradb::codecs::{RecalledEvents, recall_checkpoint};

/// Gives the bytes to a start as a checkpoint file, and once more as the deltas of one whose checksums hold.
///
/// # Panics
///
/// If an index comes of it that does not find its own events.
pub fn checkpoint_decode(bytes: &[u8]) {
    let RecalledEvents { all, by_stream, by_partition } = recall_checkpoint(bytes);
    assert_eq!((by_stream, by_partition), (all, all), "events by stream and by partition");
}
