//! Generates the partition keys, streams and transactions of a run.

use sierradb_io::Prng;
use sierradb_protocol::id::{
    default_partition_key, uuid_to_partition_hash, uuid_v7_with_partition_hash_from,
};
use sierradb_protocol::tenant::Tenant;
use sierradb_protocol::{KeyRule, PartitionId};
use uuid::Uuid;

use super::payload::payload;
use crate::history::{StreamKey, Submission, SubmittedEvent, VersionCheck};
use crate::oracle::ledger::Ledger;

/// A partition key and the streams that use it.
#[derive(Debug, Clone)]
pub struct KeyStreams {
    /// The partition key.
    pub key: Uuid,
    /// The partition that the key maps to.
    pub partition: u16,
    /// Stream ids.
    pub streams: Vec<String>,
}

impl KeyStreams {
    /// Returns an id that ends with `name` and can have this key.
    pub fn id_for(&self, name: &str) -> String {
        let tenant = self.streams.first().and_then(|it| Tenant::of(it.as_bytes()));
        tenant.map_or_else(String::new, |it| it.prefix()) + name
    }
}

/// The partition keys and streams that a run writes to.
#[derive(Debug, Clone)]
pub struct Keyspace {
    /// The partition keys, each with the streams that use it.
    pub keys: Vec<KeyStreams>,
    size: KeyspaceSize,
}

/// Parameters for generating keys, streams and transactions.
#[derive(Debug, Clone)]
pub struct KeyspaceSize {
    /// The seed for generating partition keys and stream names.
    pub seed: u64,
    /// Number of partitions in the database.
    pub partitions: u16,
    /// Number of partition keys.
    pub keys: u32,
    /// Maximum number of streams per key.
    pub streams: u32,
    /// Size limit of a segment.
    pub segment_size_bytes: u64,
    /// Maximum payload size of an ordinary event.
    pub payload_bytes: u64,
    /// Maximum number of events in an ordinary transaction.
    pub events: u64,
    /// Whether some transactions are filled to the size limit with small events.
    pub is_crowded: bool,
    /// Whether the database has the key rule `single`.
    pub has_single_key: bool,
    /// Whether the keys with odd numbers are those of the tenants `t1`, `t3` and so on.
    pub has_tenants: bool,
}

/// The separator in the name of a single-event stream: `<first stream of the key>/only-<tag>`.
const SINGLE_SEPARATOR: &str = "/only-";

/// The id that several keys compete for.
pub const SHARED_STREAM: &str = "shared";

impl Keyspace {
    /// Generates the partition keys and streams of a run.
    pub fn new(size: KeyspaceSize) -> Self {
        let mut rng = Prng::new(size.seed ^ 0x686f_6d65);
        let keys = (0..size.keys).map(|number| generate_key(&mut rng, &size, number)).collect();
        Self { keys, size }
    }

    /// Returns a random stream.
    pub fn random_stream(&self, rng: &mut Prng) -> StreamKey {
        let home = self.random_key(rng);
        let stream = rng.pick(&home.streams).cloned().unwrap_or_default();
        (home.partition, stream)
    }

    /// Returns the key at index `key`, modulo the number of keys.
    ///
    /// # Panics
    /// Panics if the run has no keys.
    pub fn key_at(&self, key: u32) -> &KeyStreams {
        let count = u32::try_from(self.keys.len()).unwrap_or(u32::MAX).max(1);
        let at = usize::try_from(key % count).unwrap_or(0);
        self.keys.get(at).expect("a run has at least one key")
    }

    /// Returns the stream at index `stream` of the key at index `key`. Both indexes wrap around.
    pub fn stream_at(&self, key: u32, stream: u32) -> StreamKey {
        let home = self.key_at(key);
        let count = u32::try_from(home.streams.len()).unwrap_or(u32::MAX).max(1);
        let at = usize::try_from(stream % count).unwrap_or(0);
        (home.partition, home.streams.get(at).cloned().unwrap_or_default())
    }

    /// Returns a stream that is meant to receive only one event. It uses the partition key at index `key`, and `tag`
    /// makes its name unique.
    pub fn single_event_stream(&self, key: u32, tag: u64) -> StreamKey {
        let home = self.key_at(key);
        let first = home.streams.first().map_or("", String::as_str);
        (home.partition, format!("{first}{SINGLE_SEPARATOR}{tag:x}"))
    }

    /// Returns the partition key of a generated stream, or `None` for any other stream.
    pub fn key_of(&self, (partition, stream): &StreamKey) -> Option<Uuid> {
        let begins =
            stream.split_once(SINGLE_SEPARATOR).map_or(stream.as_str(), |(first, _)| first);
        let has_it = |home: &&KeyStreams| {
            home.partition == *partition && home.streams.iter().any(|it| it == begins)
        };
        self.keys.iter().find(has_it).map(|home| home.key)
    }

    /// Returns the key of a generated stream other than [`SHARED_STREAM`], whatever its partition.
    pub fn key_of_id(&self, id: &str) -> Option<Uuid> {
        self.keys.iter().find_map(|home| self.key_of(&(home.partition, id.to_owned())))
    }

    fn random_key(&self, rng: &mut Prng) -> &KeyStreams {
        rng.pick(&self.keys).expect("a run has at least one key")
    }

    /// Generates a transaction with unique event ids. `op` is the number that the ledger will assign to it.
    pub fn random_submission(&self, rng: &mut Prng, ledger: &Ledger, op: u64) -> Submission {
        let home = self.maybe_rare_stream(self.random_key(rng), op);
        if self.size.is_crowded && op % 6 == 3 && op < 60 {
            return self.huge_submission(rng, &home, op);
        }
        let largest = rng.chance(1, 40).then(|| self.size.segment_size_bytes / 4 - 400);
        let count = match largest {
            Some(_) => 1,
            None if rng.chance(1, 60) => 40,
            None => rng.between(1, self.size.events),
        };
        let events = (0..count)
            .map(|nth| {
                let stream = rng.pick(&home.streams).cloned().unwrap_or_default();
                let len = largest.unwrap_or_else(|| self.payload_len(rng));
                let next = ledger.version_floor(&(home.partition, stream.clone()));
                SubmittedEvent {
                    id: self.event_id(rng, &home, op, nth),
                    tags: Vec::new(),
                    expected: random_version_check(rng, next),
                    stream,
                    name: format!("Event{}", rng.below(3)),
                    timestamp_ns: rng.chance(1, 2).then(|| 1_700_000_000_000_000_000 + op),
                    payload: payload(op, nth, usize::try_from(len).unwrap_or(0)),
                    metadata: payload(op, nth + 1_000, usize::try_from(rng.below(40)).unwrap_or(0)),
                }
            })
            .collect();
        Submission { partition: home.partition, partition_key: home.key.as_u128(), events }
    }

    /// Usually returns `home`, but occasionally substitutes a stream that is written so rarely that all its events are
    /// in sealed segments. That stream sometimes gets a second partition key in the same partition, to test that the
    /// store accepts only one key per stream.
    fn maybe_rare_stream(&self, home: &KeyStreams, op: u64) -> KeyStreams {
        let mut rng = Prng::new(self.size.seed ^ op.wrapping_mul(0x7261_7265_7261_7265));
        let Some(first) = self.keys.first().filter(|_| rng.chance(1, 12)) else {
            return home.clone();
        };
        let is_second_key = rng.chance(1, 4) && !self.size.has_single_key;
        let key = Uuid::from_u128(first.key.as_u128() ^ u128::from(is_second_key));
        let streams = vec![format!("rare-{}", rng.below(4))];
        KeyStreams { key, partition: first.partition, streams }
    }

    /// Generates a transaction that is filled with small events. Every second event has its own stream.
    fn huge_submission(&self, rng: &mut Prng, home: &KeyStreams, op: u64) -> Submission {
        let fitting = (self.size.segment_size_bytes / 4 - 400) / 150;
        let first = home.streams.first().cloned().unwrap_or_default();
        let event = |nth: u64| SubmittedEvent {
            id: self.event_id(rng, home, op, nth),
            tags: Vec::new(),
            expected: VersionCheck::Any,
            stream: match nth.is_multiple_of(2) {
                true => first.clone(),
                false => format!("{first}{SINGLE_SEPARATOR}{op:x}-{nth:x}"),
            },
            name: "Event".to_owned(),
            timestamp_ns: None,
            payload: payload(op, nth, usize::try_from(nth % 9).unwrap_or(0)),
            metadata: payload(op, nth + 1_000, 0),
        };
        let events = (0..fitting - op).map(event).collect();
        Submission { partition: home.partition, partition_key: home.key.as_u128(), events }
    }

    /// Generates a submission that reuses the event ids of `original` with different payloads.
    pub fn conflicting_submission(
        &self,
        rng: &mut Prng,
        original: &Submission,
        op: u64,
    ) -> Submission {
        let mut other = original.clone();
        let (len, stays) = (other.events.len() as u64, rng.chance(1, 4));
        for (nth, draft) in (0..).zip(&mut other.events) {
            // Change every event, so that each stored event can be traced to one submission.
            draft.payload = payload(op, nth, draft.payload.len() + 24 + usize::from(stays));
            draft.expected = VersionCheck::Any;
        }
        if len > 1 && rng.chance(1, 4) {
            other.events.truncate(1);
        }
        other
    }

    fn payload_len(&self, rng: &mut Prng) -> u64 {
        match rng.below(8) {
            0 => 0,
            1 => 1,
            2 => rng.between(370, 380),
            3 if self.size.payload_bytes > 512 => rng.between(511, 513),
            _ => rng.below(self.size.payload_bytes + 1),
        }
    }

    /// Generates an event id. Half embed the partition hash, like server-generated ids, and half are arbitrary.
    fn event_id(&self, rng: &mut Prng, home: &KeyStreams, op: u64, nth: u64) -> u128 {
        let unique = (op << 16) | nth;
        if rng.chance(1, 2) {
            let hash = uuid_to_partition_hash(home.key);
            let random_a = u16::try_from(rng.below(1 << 12)).unwrap_or(0);
            // Give some ids a timestamp far from the current time.
            let time_ms =
                if random_a < 200 { u64::from(random_a) << 35 } else { 1_767_225_600_000 + op };
            uuid_v7_with_partition_hash_from(time_ms, random_a, unique, hash).as_u128()
        } else {
            (u128::from(rng.next_u64() ^ self.size.seed) << 64) | u128::from(unique)
        }
    }
}

/// Chooses an expected version: usually `Any` or the correct one, sometimes a stale or impossible one.
fn random_version_check(rng: &mut Prng, next: u64) -> VersionCheck {
    let right = if next == 0 { VersionCheck::Empty } else { VersionCheck::Exact(next - 1) };
    match rng.below(10) {
        0..6 => VersionCheck::Any,
        6..8 => right,
        8 => VersionCheck::Exact(next + rng.below(3)),
        _ => *rng
            .pick(&[VersionCheck::Exists, VersionCheck::Empty, VersionCheck::Exact(0)])
            .unwrap_or(&right),
    }
}

/// Returns the default key of a stream under the key rule `whole-name`.
pub fn default_key(stream: &[u8]) -> Uuid {
    KeyRule::WholeName.key_of(stream)
}

fn generate_key(rng: &mut Prng, size: &KeyspaceSize, number: u32) -> KeyStreams {
    let count = rng.between(1, u64::from(size.streams));
    if size.has_tenants && !size.has_single_key && number % 2 == 1 {
        let streams = (0..count).map(|nth| format!("@t{number}/k{number}-s{nth}")).collect();
        let key = default_key(format!("@t{number}/").as_bytes());
        return KeyStreams {
            key,
            partition: PartitionId::of_key(key, size.partitions).get(),
            streams,
        };
    }
    let mut streams: Vec<String> = (0..count).map(|nth| format!("k{number}-s{nth}")).collect();
    let key = if size.has_single_key {
        default_partition_key(b"")
    } else if rng.chance(1, 2) {
        default_partition_key(streams.first().map_or(&[], |name| name.as_bytes()))
    } else {
        Uuid::from_u128((u128::from(rng.next_u64()) << 64) | u128::from(rng.next_u64()))
    };
    // Use the same stream id under several keys. The store must accept only one of them.
    if rng.chance(1, 4) {
        streams.push(SHARED_STREAM.to_owned());
    }
    KeyStreams { key, partition: PartitionId::of_key(key, size.partitions).get(), streams }
}
