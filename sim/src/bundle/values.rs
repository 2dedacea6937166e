//! Rebuilds a recorded request, with bytes in place of the arguments that were recorded by length and hash.
//!
//! If an event in the bundle has a payload, metadata or tag with that hash, the request gets those bytes. Otherwise it
//! gets letters. Either way, equal values stay equal.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::Command;
use xxhash_rust::xxh3::xxh3_64;

use super::data::BundledLog;
use super::record::{RecordedArg, RecordedRequest};

/// Maximum size of the hashed arguments of one request. A larger request is not replayed.
const MAX_BYTES: usize = 256 << 20;

/// A longer value repeats this many letters.
const MAX_LETTERS: usize = 16;

/// How often letters are drawn for a short value before it may equal another one.
const MAX_ATTEMPTS: usize = 1_000;

/// These letters are valid in every kind of name.
const LETTERS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_";

/// The bytes that stand for each hash.
#[derive(Debug, Default)]
pub(super) struct ArgSubstitutes {
    by_hash: BTreeMap<u64, Bytes>,
    taken: BTreeSet<Bytes>,
}

impl ArgSubstitutes {
    pub(super) fn from_log(log: &BundledLog) -> Self {
        let all =
            log.events.values().flat_map(|it| it.tags.iter().chain([&it.payload, &it.metadata]));
        let taken: BTreeSet<Bytes> = all.cloned().collect();
        Self { by_hash: taken.iter().map(|it| (xxh3_64(it), it.clone())).collect(), taken }
    }

    /// Returns the request of `op`, or `None` if the record lacks it or this version cannot parse it.
    pub(super) fn rebuild_command(&mut self, op: &RecordedRequest) -> Option<Command> {
        let names = op.cmd.iter().chain(&op.subcommand);
        let mut words: Vec<Bytes> = names.map(|it| it.clone().into()).collect();
        let mut left = MAX_BYTES;
        for word in op.args.as_ref()? {
            words.push(match word {
                RecordedArg::Text(text) => text.clone().into(),
                RecordedArg::Hashed { len, xxh3 } => {
                    left = left.checked_sub(*len)?;
                    self.bytes_for_hash(*len, u64::from_str_radix(xxh3.as_ref()?, 16).ok()?)
                }
            });
        }
        Command::from_args(&words).ok()
    }

    fn bytes_for_hash(&mut self, len: usize, hash: u64) -> Bytes {
        let start = self.by_hash.entry(hash).or_insert_with(|| {
            let (mut rng, mut letters) = (Prng::new(hash), Bytes::new());
            for _ in 0..MAX_ATTEMPTS {
                letters =
                    (0..len.min(MAX_LETTERS)).filter_map(|_| rng.pick(LETTERS).copied()).collect();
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
