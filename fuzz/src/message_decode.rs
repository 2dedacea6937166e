//! Fuzzes the decoding of messages and requests between nodes.

use sierradb_cluster::fuzzing::{decode_replica_messages, decode_request};

/// Decodes the input as replica messages and as a request.
///
/// # Panics
///
/// Panics if a codec panics, or if an accepted message changes in a round trip.
pub fn message_decode(bytes: &[u8]) {
    decode_replica_messages(bytes);
    decode_request(bytes);
}
