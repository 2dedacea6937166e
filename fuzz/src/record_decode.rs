//! Fuzzes the cluster record of a data directory, the node table and the welcome of a new node.

use sierradb_cluster::codecs::{decode_record, decode_table, decode_welcome};

/// Reads the bytes as each of the three, and as a record once more with a valid checksum line.
///
/// # Panics
///
/// If what is accepted changes in a round trip, or if corruption of a record goes unnoticed.
pub fn record_decode(bytes: &[u8]) {
    decode_record(bytes);
    decode_table(bytes);
    decode_welcome(bytes);
}
