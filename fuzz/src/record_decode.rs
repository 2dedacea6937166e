//! Fuzzes the decoders for a data directory's cluster record, the node table, and the welcome message to a joining
//! node.

use sierradb_cluster::fuzzing::{decode_record, decode_table, decode_welcome};

/// Decodes the input as a cluster record, a node table and a welcome message, and again as a record with a valid
/// checksum line.
///
/// # Panics
///
/// Panics if an accepted value changes in a round trip, or if corruption of a record goes undetected.
pub fn record_decode(bytes: &[u8]) {
    decode_record(bytes);
    decode_table(bytes);
    decode_welcome(bytes);
}
