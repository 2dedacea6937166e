//! Event ids and partition keys. The protocol crate defines their layout, and this module adds the clock and the randomness.

use bytes::Buf;
use sierradb_io::Io;
pub use sierradb_protocol::id::{
    NAMESPACE_PARTITION_KEY, default_partition_key, uuid_to_partition_hash,
};
use uuid::Uuid;

/// Generates a version 7 UUID that contains `partition_hash`, using the system's clock and random source.
///
/// If an event id contains the hash of its partition key, a lookup by id searches the right partition first.
pub fn uuid_v7_with_partition_hash(partition_hash: u16) -> Uuid {
    uuid_v7_with_partition_hash_in(&Io::os(), partition_hash)
}

/// As [`uuid_v7_with_partition_hash`], using the clock of `io` and its secure random source, so that ids cannot be guessed.
pub fn uuid_v7_with_partition_hash_in(io: &Io, partition_hash: u16) -> Uuid {
    let mut random = [0u8; 10];
    io.entropy().fill_secret(&mut random);
    let (mut low, mut high) = random.split_at(8);
    let (random_b, random_a) = (low.get_u64_le(), high.get_u16_le());
    let now_ms = io.clock().wall().0;
    sierradb_protocol::id::uuid_v7_with_partition_hash_from(
        now_ms,
        random_a,
        random_b,
        partition_hash,
    )
}
