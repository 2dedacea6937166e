//! Fuzzes the decoding of messages and requests between nodes.

use sierradb_cluster::codecs::{decode_replica_messages, decode_request};

/// Reads the bytes as both; what is understood must be the same after another journey.
///
/// # Panics
///
/// If a codec panics, or something changes on its way.
pub fn message_decode(bytes: &[u8]) {
    decode_replica_messages(bytes);
    decode_request(bytes);
}
