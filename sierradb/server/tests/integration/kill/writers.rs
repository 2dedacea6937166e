//! Writers that record their requests and replies, and checks that compare those records with the stored events.

use std::assert_matches;
use std::collections::BTreeMap;
use std::io::Write;
use std::net::SocketAddr;
use std::sync::mpsc::SyncSender;

use sierradb_io::Prng;
use uuid::Uuid;

use crate::kill::follower::Events;
use crate::kill::raw::{Connection, Reply};
use crate::resp::request;

const PARTITIONS: u64 = 32;

/// An append request and its outcome.
#[derive(Debug, Clone)]
pub(crate) struct Op {
    key: Uuid,
    /// The stream, expected version, id and payload of each event.
    pub(crate) events: Vec<(String, String, Uuid, Vec<u8>)>,
    outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The append was acknowledged with this partition, first sequence and version of each event.
    Stored {
        partition: i64,
        first: i64,
        versions: Vec<i64>,
    },
    Refused(String),
    Unknown,
}

/// An event as a scan shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Seen {
    partition: i64,
    sequence: i64,
    version: i64,
    stream: String,
    payload: Vec<u8>,
    transaction: String,
}

fn uuid(prng: &mut Prng) -> Uuid {
    let mut bytes = [0; 16];
    prng.fill(&mut bytes);
    uuid::Builder::from_random_bytes(bytes).into_uuid()
}

impl Op {
    /// Encodes the request as `EAPPEND` for one event, or as `EMAPPEND` for two.
    fn request(&self) -> Vec<u8> {
        let key = self.key.to_string();
        let mut words: Vec<Vec<u8>> = Vec::new();
        if let [_] = self.events.as_slice() {
            words.push(b"EAPPEND".to_vec());
        } else {
            words.extend([b"EMAPPEND".to_vec(), key.clone().into()]);
        }
        for (stream, expected, id, payload) in &self.events {
            let id = id.to_string();
            for word in [stream, "Event", "EVENT_ID", &id, "EXPECTED_VERSION", expected, "PAYLOAD"]
            {
                words.push(word.as_bytes().to_vec());
            }
            words.push(payload.clone());
        }
        if let [_] = self.events.as_slice() {
            words.extend([b"PARTITION_KEY".to_vec(), key.into()]);
        }
        request(&words.iter().map(Vec::as_slice).collect::<Vec<_>>())
    }

    fn outcome_of(&self, reply: &Reply) -> Outcome {
        match reply {
            Reply::Error(text) => Outcome::Refused(text.clone()),
            reply if self.events.len() == 1 => Outcome::Stored {
                partition: reply.number("partition_id"),
                first: reply.number("partition_sequence"),
                versions: vec![reply.number("stream_version")],
            },
            reply => Outcome::Stored {
                partition: reply.number("partition_id"),
                first: reply.number("first_partition_sequence"),
                versions: reply
                    .list("events")
                    .iter()
                    .map(|it| it.number("stream_version"))
                    .collect(),
            },
        }
    }
}

/// A client that appends to two private streams with exact expected versions, and to one stream that all writers share.
pub(crate) struct Writer {
    number: u64,
    key: Uuid,
    prng: Prng,
    pub(crate) ops: Vec<Op>,
}

impl Writer {
    pub(crate) fn new(number: u64) -> Self {
        let mut prng = Prng::new(7000 + number);
        Self { number, key: uuid(&mut prng), prng, ops: Vec::new() }
    }

    /// Returns the highest version that this writer has had acknowledged in each stream.
    fn heads(&self) -> BTreeMap<String, i64> {
        let mut heads = BTreeMap::new();
        for op in &self.ops {
            if let Outcome::Stored { versions, .. } = &op.outcome {
                for ((stream, ..), version) in op.events.iter().zip(versions) {
                    let head = heads.entry(stream.clone()).or_insert(*version);
                    *head = (*head).max(*version);
                }
            }
        }
        heads
    }

    fn draw(&mut self, heads: &mut BTreeMap<String, i64>) -> Op {
        let (number, prng) = (self.number, &mut self.prng);
        let own = |letter: &str| format!("writer-{number}-{letter}");
        let (key, streams) = match prng.below(4) {
            0 => (self.key, vec![own("a"), own("b")]),
            1 => (self.key, vec![own("b")]),
            2 => (self.key, vec![own("a")]),
            _ => (Uuid::from_u128(0x5eed), vec!["shared".to_owned()]),
        };
        let mut events = Vec::new();
        for stream in streams {
            let expected = match heads.get(&stream) {
                _ if stream == "shared" => "any".to_owned(),
                Some(head) => head.to_string(),
                None => "empty".to_owned(),
            };
            *heads.entry(stream.clone()).or_insert(-1) += 1;
            let mut payload = vec![0; usize::try_from(prng.between(1, 2000)).unwrap()];
            prng.fill(&mut payload);
            events.push((stream, expected, uuid(prng), payload));
        }
        Op { key, events, outcome: Outcome::Unknown }
    }

    /// Appends with up to four requests in flight until the connection breaks. With `may_fail`, it also stops when the
    /// cluster is unavailable or the receiver of `acknowledged` is dropped.
    pub(crate) fn run(&mut self, addr: SocketAddr, may_fail: bool, acknowledged: &SyncSender<()>) {
        let Ok(mut connection) = Connection::open(addr) else { return };
        let mut heads = self.heads();
        loop {
            let count = self.prng.between(1, 4);
            let ops: Vec<Op> = (0..count).map(|_| self.draw(&mut heads)).collect();
            let bytes: Vec<u8> = ops.iter().flat_map(Op::request).collect();
            let sent = connection.0.get_mut().write_all(&bytes);
            let first = self.ops.len();
            self.ops.extend(ops);
            if sent.is_err() {
                return;
            }
            for op in &mut self.ops[first..] {
                let Ok(reply) = connection.read() else { return };
                let outcome = op.outcome_of(&reply);
                if !matches!(outcome, Outcome::Stored { .. }) {
                    assert!(may_fail && reply.is_transient(), "{reply:?} to {op:?}");
                    return;
                }
                op.outcome = outcome;
                let has_enough = acknowledged.send(()).is_err();
                if has_enough && may_fail {
                    return; // the server may keep running, so the writer must stop itself
                }
            }
        }
    }
}

/// Reads all events, and asserts that sequences and versions have no gaps and that ids are unique.
pub(crate) fn read_all(connection: &mut Connection) -> BTreeMap<String, Seen> {
    let mut all = BTreeMap::new();
    let mut heads: BTreeMap<(i64, String), i64> = BTreeMap::new();
    for partition in 0..PARTITIONS {
        let mut next = 0i64;
        loop {
            let page = connection.ask(&format!("EPSCAN {partition} {next} + COUNT 5000"));
            for event in page.list("events") {
                let seen = Seen {
                    partition: event.number("partition_id"),
                    sequence: event.number("partition_sequence"),
                    version: event.number("stream_version"),
                    stream: event.text("stream_id"),
                    payload: event.bytes("payload"),
                    transaction: event.text("transaction_id"),
                };
                assert_eq!(seen.sequence, next, "partition {partition}");
                next += 1;
                let head = heads.entry((seen.partition, seen.stream.clone())).or_insert(-1);
                *head += 1;
                assert_eq!(seen.version, *head, "stream {}", seen.stream);
                let id = event.text("event_id");
                assert_eq!(all.insert(id.clone(), seen), None, "{id} is there twice");
            }
            if page.number("has_more") == 0 {
                break;
            }
        }
    }
    all
}

/// Returns the event ids by partition and sequence.
pub(crate) fn places(all: &BTreeMap<String, Seen>) -> Events {
    all.iter().map(|(id, seen)| ((seen.partition, seen.sequence), id.clone())).collect()
}

/// Returns the position of the append `op`, if it is stored. Asserts that all or none of its events are stored, and
/// that they match the request and the acknowledgement.
pub(crate) fn check(op: &Op, all: &BTreeMap<String, Seen>) -> Option<Outcome> {
    let found: Vec<_> = op.events.iter().map(|(_, _, id, _)| all.get(&id.to_string())).collect();
    let Some(first) = found[0] else {
        assert!(found.iter().all(Option::is_none), "a part of {op:?}");
        assert!(!matches!(op.outcome, Outcome::Stored { .. }), "lost: {op:?}");
        return None;
    };
    let mut versions = Vec::new();
    for ((seen, (stream, _, _, payload)), sequence) in
        found.iter().zip(&op.events).zip(first.sequence..)
    {
        let seen = seen.unwrap_or_else(|| panic!("a part of {op:?}"));
        assert_eq!((&seen.stream, &seen.payload), (stream, payload));
        assert_eq!((seen.sequence, &seen.transaction), (sequence, &first.transaction));
        versions.push(seen.version);
    }
    let stored = Outcome::Stored { partition: first.partition, first: first.sequence, versions };
    match &op.outcome {
        Outcome::Unknown => {}
        known => assert_eq!(*known, stored, "moved, or stored though refused"),
    }
    Some(stored)
}

/// Retries each unacknowledged append, and asserts that retries are idempotent. Returns how many were already stored,
/// and how many were not.
pub(crate) fn settle(
    writer: &mut Writer,
    connection: &mut Connection,
    all: &BTreeMap<String, Seen>,
) -> (u64, u64) {
    let (mut stored, mut absent) = (0, 0);
    for op in writer.ops.iter_mut().filter(|op| op.outcome == Outcome::Unknown) {
        let before = check(op, all);
        let mut answers = Vec::new();
        for _ in 0..2 {
            connection.0.get_mut().write_all(&op.request()).unwrap();
            answers.push(connection.read().unwrap());
        }
        assert_eq!(answers[0], answers[1], "a retry gets the first answer");
        let outcome = op.outcome_of(&answers[0]);
        match &before {
            Some(known) => assert_eq!(*known, outcome, "{op:?}"),
            None => assert_matches!(outcome, Outcome::Stored { .. }, "{outcome:?} to {op:?}"),
        }
        if before.is_some() {
            stored += 1
        } else {
            absent += 1
        }
        op.outcome = outcome;
    }
    (stored, absent)
}
