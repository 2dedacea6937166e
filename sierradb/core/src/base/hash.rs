//! The hashes under which events, idempotency keys and streams are looked up.
//!
//! All use xxh3 with the database's secret seed, so that clients cannot choose ids that collide. A hash match is only a
//! candidate, which is then verified against the stored frame or a *check word* (a second, independent 32-bit hash).
//! Event ids and idempotency keys share one section (E) of an `.idx` file, so they are hashed with different prefix
//! bytes.

use uuid::Uuid;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The prefix byte for hashes of event ids.
const EVENT_ID: u8 = 1;
/// The prefix byte for hashes of idempotency keys.
const IDEMPOTENCY_KEY: u8 = 2;
/// The longest input that is hashed without allocating: a prefix byte, a partition id, and a 255-byte key or stream id.
const STACK_LEN: usize = 1 + 2 + 255;
/// The size of the small stack buffer for hash inputs. It fits most inputs and is cheaper to zero than `STACK_LEN`
/// bytes.
const SHORT_LEN: usize = 64;

/// Indicates that a stream's check word (its 32-bit verification hash) is unknown. `check_word` never returns this
/// value.
pub(crate) const NO_CHECK_WORD: u32 = 0;

/// XORed with the hash seed to derive the seed of the independent second stream hash.
const SECOND_HASH: u64 = 0x6a09_e667_f3bc_c908;

/// Hashes an event id: `xxh3_64(seed, 1 ‖ id)`. The partition is left out and checked against the frame.
pub(crate) fn event_id_hash(seed: u64, id: &Uuid) -> u64 {
    let mut tagged = [EVENT_ID; 1 + size_of::<Uuid>()];
    if let Some(rest) = tagged.last_chunk_mut() {
        *rest = *id.as_bytes();
    }
    xxh3_64_with_seed(&tagged, seed)
}

/// Hash of an idempotency key, which is unique in its partition: `xxh3_64(seed, 2 ‖ partition ‖ key)`.
pub(crate) fn idempotency_hash(seed: u64, partition: u16, key: &[u8]) -> u64 {
    let [low, high] = partition.to_le_bytes();
    hash_concat(seed, [IDEMPOTENCY_KEY, low, high], key)
}

/// The kinds of values whose hashes the secondary index stores.
#[derive(Debug, Clone, Copy)]
pub(crate) enum TermKind {
    Name = 3,
    Category = 4,
    Tag = 5,
    Key = 6,
}

/// Hash of a value in the secondary index: `xxh3_64(seed, kind ‖ partition ‖ value)`.
pub(crate) fn term_hash(seed: u64, kind: TermKind, partition: u16, value: &[u8]) -> u64 {
    let [low, high] = partition.to_le_bytes();
    hash_concat(seed, [kind as u8, low, high], value)
}

/// Hash of a stream, which is the pair of partition and stream id: `xxh3_64(seed, partition ‖ id)`.
pub(crate) fn stream_hash(seed: u64, partition: u16, stream_id: &[u8]) -> u64 {
    hash_concat(seed, partition.to_le_bytes(), stream_id)
}

/// Returns an independent second hash of a stream, to distinguish streams whose first hashes collide.
pub(crate) fn second_hash(seed: u64, partition: u16, stream_id: &[u8]) -> u64 {
    stream_hash(seed ^ SECOND_HASH, partition, stream_id)
}

/// Returns 32 bits that, together with the 64-bit stream hash, identify a stream and its partition key. They are the
/// upper half of `xxh3_64(second hash, key)`, and at least 1. Without a key they identify only the stream.
pub(crate) fn check_word(second_hash: u64, key: Option<&Uuid>) -> u32 {
    let hash = xxh3_64_with_seed(key.map_or(&[], |key| key.as_bytes()), second_hash);
    u32::try_from(hash >> 32).expect("the value fits in 32 bits").max(1)
}

/// Hashes the concatenation of `first` and `rest`. Short inputs are joined on the stack, because streaming xxh3 is
/// several times slower for them.
fn hash_concat<const N: usize>(seed: u64, first: [u8; N], rest: &[u8]) -> u64 {
    let hash = hash_on_stack::<N, SHORT_LEN>(seed, first, rest);
    let hash = hash.or_else(|| hash_on_stack::<N, STACK_LEN>(seed, first, rest));
    hash.unwrap_or_else(|| xxh3_64_with_seed(&[&first, rest].concat(), seed))
}

/// Hashes the concatenation in a stack buffer of `LEN` bytes. Returns `None` if it does not fit.
fn hash_on_stack<const N: usize, const LEN: usize>(
    seed: u64,
    first: [u8; N],
    rest: &[u8],
) -> Option<u64> {
    let mut buffer = [0; LEN];
    let (head, free) = buffer.split_first_chunk_mut()?;
    *head = first;
    free.get_mut(..rest.len())?.copy_from_slice(rest);
    buffer.get(..N + rest.len()).map(|joined| xxh3_64_with_seed(joined, seed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_hashes_match_the_pinned_values() {
        let id = Uuid::from_u128(0x0123_4567_89ab_cdef_0011_2233_4455_6677);
        let id_input = [&[1], id.as_bytes().as_slice()].concat();
        assert_eq!(event_id_hash(7, &id), xxh3_64_with_seed(&id_input, 7));
        let pinned = [
            event_id_hash(7, &id),
            idempotency_hash(7, 300, b"key"),
            stream_hash(7, 300, b"user-1"),
        ];
        assert_eq!(pinned, PINNED, "files of older releases were built with these");
    }

    #[test]
    fn lookup_hashes_depend_on_the_seed_the_partition_and_the_kind_of_key() {
        let id = Uuid::from_u128(1);
        assert_ne!(event_id_hash(0, &id), event_id_hash(1, &id));
        assert_ne!(stream_hash(0, 1, b"a"), stream_hash(0, 2, b"a"));
        assert_ne!(idempotency_hash(0, 1, b"a"), stream_hash(0, 1, b"a"));
    }

    #[test]
    fn split_inputs_of_any_length_hash_like_their_concatenation() {
        for len in [0, 1, SHORT_LEN - 3, SHORT_LEN - 2, STACK_LEN - 3, STACK_LEN - 2, 1_000] {
            let key = vec![3; len];
            let whole = [&[2, 44, 1], key.as_slice()].concat();
            assert_eq!(idempotency_hash(9, 300, &key), xxh3_64_with_seed(&whole, 9), "{len}");
        }
    }

    const PINNED: [u64; 3] = [3168585647173502139, 7176774924366829530, 15162565759704507558];
}
