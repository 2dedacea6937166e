//! Rebuilds a recorded request, with bytes in place of the arguments that were recorded by length and hash.
//!
//! If an event in the bundle has a payload, metadata or tag with that hash, the request gets those bytes. Otherwise it
//! gets letters. Either way, equal values stay equal.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::AnyCommand;
use xxhash_rust::xxh3::xxh3_64;

use super::data::Log;
use super::record::{Op, Word};

/// Maximum size of the hashed arguments of one request. A larger request is not replayed.
const MOST_BYTES: usize = 256 << 20;

/// A longer value repeats this many letters.
const MOST_LETTERS: usize = 16;

/// How often letters are drawn for a short value before it may equal another one.
const MOST_DRAWS: usize = 1_000;

/// These letters are valid in every kind of name.
const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_";

/// The bytes that stand for each hash.
#[derive(Debug, Default)]
pub(super) struct Values {
    by_hash: BTreeMap<u64, Bytes>,
    taken: BTreeSet<Bytes>,
}

impl Values {
    pub(super) fn of(log: &Log) -> Self {
        let all =
            log.events.values().flat_map(|it| it.tags.iter().chain([&it.payload, &it.metadata]));
        let taken: BTreeSet<Bytes> = all.cloned().collect();
        Self { by_hash: taken.iter().map(|it| (xxh3_64(it), it.clone())).collect(), taken }
    }

    /// Returns the request of `op`, or `None` if the record lacks it or this version cannot parse it.
    pub(super) fn command(&mut self, op: &Op) -> Option<AnyCommand> {
        let names = op.cmd.iter().chain(&op.subcommand);
        let mut words: Vec<Bytes> = names.map(|it| it.clone().into()).collect();
        let mut left = MOST_BYTES;
        for word in op.args.as_ref()? {
            words.push(match word {
                Word::Text(text) => text.clone().into(),
                Word::Hashed { len, xxh3 } => {
                    left = left.checked_sub(*len)?;
                    self.bytes(*len, u64::from_str_radix(xxh3.as_ref()?, 16).ok()?)
                }
            });
        }
        AnyCommand::from_args(&words).ok()
    }

    fn bytes(&mut self, len: usize, hash: u64) -> Bytes {
        let start = self.by_hash.entry(hash).or_insert_with(|| {
            let (mut draw, mut letters) = (Prng::new(hash), Bytes::new());
            for _ in 0..MOST_DRAWS {
                letters = (0..len.min(MOST_LETTERS))
                    .filter_map(|_| draw.pick(LETTERS).copied())
                    .collect();
                if self.taken.insert(letters.clone()) {
                    break;
                }
            }
            letters
        });
        let mut bytes = start.repeat(len.div_ceil(start.len().max(1)));
        bytes.truncate(len);
        bytes.into()
    }
}
