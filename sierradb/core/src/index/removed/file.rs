//! The file `removals`, which saves a bucket's bitmaps of erased and trimmed events, so that startup need not replay
//! all removal records in the log.
//!
//! It consists of the magic `SIERRRM1`, the content, and a CRC-32C of both. Numbers are varints, and bitmaps have the
//! portable 64-bit Roaring format. A *set* is a count, followed by that many pairs of a partition and a bitmap. The
//! content is:
//!
//! 1. the number of applied removal records, and the sequence after the last record;
//! 2. the sets of the erased, the trimmed and the unredacted events, and of the trims whose grace period has not begun;
//! 3. up to the end, the age in milliseconds and the set of each batch of undoable trims.
//!
//! The magic is `SIERRRM2` if a removal record was lost. Release 0.6.0 discards such a file and replays the records.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use roaring::RoaringTreemap;
use sierradb_io::{DiskError, Io};

use super::sets::EventSet;
use super::state::RemovalState;
use crate::base::limits::MAX_REMOVABLE_SEQUENCE;
use crate::base::{envelope, text_file, varint};

pub(crate) const REMOVALS_NAME: &str = "removals";

pub(crate) const MAGIC: [u8; 8] = *b"SIERRRM1";
const MAGIC_AFTER_LOSS: [u8; 8] = *b"SIERRRM2";

impl RemovalState {
    /// Loads the `removals` file of the bucket in `dir`. Returns `None` if it is absent, unreadable or corrupt.
    ///
    /// # Errors
    /// Fails on any other disk error.
    pub(crate) async fn load(io: &Io, dir: &Path) -> Result<Option<Self>, DiskError> {
        match text_file::read(io, dir, REMOVALS_NAME, usize::MAX).await {
            Err(error) if error.is_unreadable() => Ok(None),
            bytes => Ok(bytes?.and_then(|bytes| Self::decode(&bytes))),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        envelope::encode(if self.has_lost_note { MAGIC_AFTER_LOSS } else { MAGIC }, |out| {
            varint::put(out, self.notes);
            varint::put(out, self.next_sequence);
            encode_set(out, self.partitions.iter().map(|(partition, it)| (partition, &it.erased)));
            encode_set(out, self.partitions.iter().map(|(partition, it)| (partition, &it.trimmed)));
            encode_set(out, self.unredacted.0.iter());
            encode_set(out, self.newest.0.iter());
            for (age_ms, batch) in &self.batches {
                varint::put(out, *age_ms);
                encode_set(out, batch.0.iter());
            }
        })
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let has_lost_note = bytes.starts_with(&MAGIC_AFTER_LOSS);
        let rest =
            &mut envelope::decode(if has_lost_note { MAGIC_AFTER_LOSS } else { MAGIC }, bytes)?;
        let (notes, next_sequence) = (varint::take(rest)?, varint::take(rest)?);
        let (erased, trimmed) = (decode_set(rest)?, decode_set(rest)?);
        let (unredacted, newest) = (decode_set(rest)?, decode_set(rest)?);
        let mut undoable = newest.clone();
        let mut state =
            Self { notes, next_sequence, unredacted, newest, has_lost_note, ..Self::default() };
        while !rest.is_empty() {
            let (age_ms, batch) = (varint::take(rest)?, decode_set(rest)?);
            undoable.merge(batch.clone());
            state.batches.push_back((age_ms, batch));
        }
        for (partition, set) in erased.0 {
            Arc::make_mut(state.partitions.entry(partition).or_default()).erased = set;
        }
        for (partition, set) in trimmed.0 {
            let removed = Arc::make_mut(state.partitions.entry(partition).or_default());
            removed.undoable = undoable.0.remove(&partition).unwrap_or_default() & &set;
            (removed.trimmed, removed.is_scattered) = (set, has_lost_note);
        }
        (notes <= next_sequence && next_sequence <= MAX_REMOVABLE_SEQUENCE).then_some(state)
    }
}

impl EventSet {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        encode_set(out, self.0.iter());
    }

    pub(crate) fn decode(rest: &mut &[u8]) -> Option<Self> {
        decode_set(rest)
    }
}

fn encode_set<'a>(
    out: &mut Vec<u8>,
    sets: impl Iterator<Item = (&'a u16, &'a RoaringTreemap)> + Clone,
) {
    let sets = sets.filter(|(_, set)| !set.is_empty());
    varint::put(out, sets.clone().count() as u64);
    for (partition, set) in sets {
        varint::put(out, u64::from(*partition));
        set.serialize_into(&mut *out).expect("writing to memory does not fail");
    }
}

fn decode_set(rest: &mut &[u8]) -> Option<EventSet> {
    let mut sets = EventSet::default();
    for _ in 0..varint::take(rest)? {
        let partition = u16::try_from(varint::take(rest)?).ok()?;
        let set = RoaringTreemap::deserialize_from(&mut *rest).ok()?;
        if set.max()? > MAX_REMOVABLE_SEQUENCE {
            return None;
        }
        sets.0.insert(partition, set);
    }
    Some(sets)
}
