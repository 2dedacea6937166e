//! Generates event and subscription ids. Each connection has its own random number generators.

use sierradb_io::{Io, Prng};
use sierradb_protocol::id;
use uuid::Uuid;

/// An id generator. Each connection has its own, so no lock is needed.
#[derive(Debug)]
pub(crate) struct IdGenerator {
    events: Prng,
    subscriptions: Prng,
    /// While this is set, each generated event id is added to it.
    pub(crate) recorded: Option<Vec<Uuid>>,
}

impl IdGenerator {
    pub(crate) fn new(io: &Io, connection: u64) -> Self {
        Self {
            events: io.entropy().stream("server.event_id", connection),
            subscriptions: io.entropy().stream("server.subscription_id", connection),
            recorded: None,
        }
    }

    /// Returns a version 7 UUID with the timestamp `unix_ms` that embeds `partition_hash`.
    pub(crate) fn event_id(&mut self, unix_ms: u64, partition_hash: u16) -> Uuid {
        let (high, low) = (self.events.next_u64(), self.events.next_u64());
        let [first, second, ..] = high.to_be_bytes();
        let random_a = u16::from_be_bytes([first, second]);
        let event_id = id::uuid_v7_with_partition_hash_from(unix_ms, random_a, low, partition_hash);
        self.recorded.iter_mut().for_each(|ids| ids.push(event_id));
        event_id
    }

    /// Returns a random version 4 UUID.
    pub(crate) fn subscription_id(&mut self) -> Uuid {
        let mut bytes = [0; 16];
        self.subscriptions.fill(&mut bytes);
        uuid::Builder::from_random_bytes(bytes).into_uuid()
    }
}
