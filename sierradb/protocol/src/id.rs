//! The layout of ids, and the mapping from a UUID to its partition. Callers supply the time and the random bits.
//!
//! The partition hash of a UUID is the 16 bits after its variant bits. Generated event ids are valid version 7 UUIDs
//! that store the hash of their partition key there, so a lookup by id starts at the right partition:
//!
//! | bits | 127–80 | 79–76 | 75–64 | 63–62 | 61–46 | 45–0 |
//! |---|---|---|---|---|---|---|
//! | | unix milliseconds | 7 | random | `10` | partition hash | random |

use sha1::{Digest, Sha1};
use uuid::{Builder, Uuid};

use crate::partition::PartitionId;

/// Namespace of default partition keys: UUIDv5 of `sierradb.tqwewe.com` in the DNS namespace.
pub const NAMESPACE_PARTITION_KEY: Uuid =
    Uuid::from_u128(0x219b_d637_e279_53e9_9e2b_eabe_5d91_20cc);

const HASH_SHIFT: u32 = 46;

/// Returns the partition hash of any UUID, which is bits 46 to 61, counted from the least significant bit.
pub const fn uuid_to_partition_hash(id: Uuid) -> u16 {
    let [.., high, low] = (id.as_u128() >> HASH_SHIFT).to_be_bytes();
    u16::from_be_bytes([high, low])
}

/// Maps a partition hash to one of `count` partitions.
///
/// # Panics
///
/// Panics if `count` is 0.
pub const fn partition_of(partition_hash: u16, count: u16) -> PartitionId {
    PartitionId::of_hash(partition_hash, count)
}

/// Returns the default partition key of a stream: the UUIDv5 of its id in [`NAMESPACE_PARTITION_KEY`].
pub fn default_partition_key(stream_id: &[u8]) -> Uuid {
    // This runs for every append. Unlike `Uuid::new_v5`, the `sha1` crate uses the CPU's SHA instructions.
    let hash = Sha1::new_with_prefix(NAMESPACE_PARTITION_KEY.as_bytes())
        .chain_update(stream_id)
        .finalize();
    let mut bytes = [0; 16];
    bytes.iter_mut().zip(hash).for_each(|(byte, hashed)| *byte = hashed);
    Builder::from_sha1_bytes(bytes).into_uuid()
}

/// Builds a version 7 UUID that embeds `partition_hash`.
///
/// It uses the low 48 bits of `unix_ms`, 12 of `random_a` and 46 of `random_b`. Use a good source of randomness,
/// because ids with the same millisecond and partition hash differ only in those random bits.
pub const fn uuid_v7_with_partition_hash_from(
    unix_ms: u64,
    random_a: u16,
    random_b: u64,
    partition_hash: u16,
) -> Uuid {
    // These lossless conversions use `as`, because `From` cannot be called in a `const fn`.
    let bits = ((unix_ms as u128 & 0xffff_ffff_ffff) << 80)
        | (0x7 << 76)
        | ((random_a as u128 & 0xfff) << 64)
        | (0b10 << 62)
        | ((partition_hash as u128) << HASH_SHIFT)
        | (random_b as u128 & 0x3fff_ffff_ffff);
    Uuid::from_u128(bits)
}

/// Derives the id of an `EWRITE` event from the partition key, the write id and the event's zero-based `position`.
///
/// The id is a version 8 UUID with the partition hash of `key`. Its other bits come from the SHA-1 of the key, the
/// write id and the position as two big-endian bytes. This derivation must never change, or a retry after an upgrade
/// would store its events twice.
pub fn event_id_of_write(key: Uuid, write_id: &[u8], position: u16) -> Uuid {
    let hash = Sha1::new_with_prefix(key.as_bytes())
        .chain_update(write_id)
        .chain_update(position.to_be_bytes())
        .finalize();
    let mut bytes = [0; 16];
    bytes.iter_mut().zip(hash).for_each(|(byte, hashed)| *byte = hashed);
    let id = Builder::from_custom_bytes(bytes).into_uuid().as_u128();
    let hash_bits = u128::from(u16::MAX) << HASH_SHIFT;
    Uuid::from_u128((id & !hash_bits) | (key.as_u128() & hash_bits))
}

/// Parses a UUID of any version: hyphenated, as 32 hex digits, in braces or as a URN. Case and surrounding whitespace
/// are ignored.
pub fn parse_uuid(word: &[u8]) -> Option<Uuid> {
    const URN: &[u8] = b"urn:uuid:";
    let word = word.trim_ascii();
    let digits = if let Some((prefix, rest)) = word.split_at_checked(URN.len())
        && prefix.eq_ignore_ascii_case(URN)
    {
        rest
    } else if let [b'{', inner @ .., b'}'] = word {
        inner
    } else {
        word
    };
    match digits.len() {
        32 | 36 => Uuid::try_parse_ascii(digits).ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn default_partition_key_is_the_uuid_v5_of_the_stream_id(id in proptest::collection::vec(any::<u8>(), 0..300)) {
            prop_assert_eq!(default_partition_key(&id), Uuid::new_v5(&NAMESPACE_PARTITION_KEY, &id));
        }
    }

    #[test]
    fn derived_event_id_is_pinned_and_depends_on_key_write_id_and_position() {
        let key = Uuid::parse_str("550e8400-e29b-41d4-a716-446655440000").unwrap();
        let id = event_id_of_write(key, b"signup-17", 1);
        assert_eq!(id.to_string(), "5524f438-dbff-8bc5-a716-404d90c9926d");
        assert_eq!(id.get_version_num(), 8);
        assert_eq!(uuid_to_partition_hash(id), uuid_to_partition_hash(key));
        assert_ne!(id, event_id_of_write(key, b"signup-17", 0));
        assert_ne!(id, event_id_of_write(key, b"signup-18", 1));
        assert_ne!(id, event_id_of_write(Uuid::from_u128(key.as_u128() + 1), b"signup-17", 1));
    }

    #[test]
    fn the_key_namespace_is_the_uuid_v5_of_the_project_domain() {
        let name = b"sierradb.tqwewe.com";
        assert_eq!(Uuid::new_v5(&Uuid::NAMESPACE_DNS, name), NAMESPACE_PARTITION_KEY);
    }

    #[test]
    fn stream_ids_map_to_the_documented_keys_and_partitions() {
        let rows = [
            ("user-1", "e7a265f9-46bb-55fc-945c-3571e2aaa17e", 20848, 16),
            ("user-123", "7e124fe8-fe28-5398-bb95-53973100148f", 61013, 21),
            ("user-2", "9f6b507b-66d7-5d04-8ddd-a5b41a9a6837", 14198, 22),
            ("user-3", "34340c36-e44e-588f-9184-114fa058fab8", 17936, 16),
            ("orders", "4a5bf0d6-7d0e-50b2-b05f-ea5a8c8b597f", 49535, 31),
            ("my-stream", "fa3e31cd-2f38-5aee-bb91-8bc6fbf950a3", 60998, 6),
            ("s1", "7c529de9-ad5a-5e7e-b6eb-202b61a5f7c5", 56236, 12),
            ("é", "af439dc8-3904-5687-b16c-39a99727406e", 50608, 16),
        ];
        for (stream, key, hash, partition) in rows {
            let actual = default_partition_key(stream.as_bytes());
            assert_eq!(actual.to_string(), key, "{stream}");
            assert_eq!(uuid_to_partition_hash(actual), hash, "{stream}");
            assert_eq!(partition_of(hash, 32), PartitionId::new(partition), "{stream}");
        }
    }

    #[test]
    fn keys_have_the_documented_partition_hashes() {
        let hash = |key: &str| uuid_to_partition_hash(Uuid::parse_str(key).unwrap());
        assert_eq!(hash("550e8400-e29b-41d4-a716-446655440000"), 40025);
        assert_eq!(hash("ffffffff-ffff-ffff-ffff-ffffffffffff"), 65535);
    }

    #[test]
    fn a_generated_id_matches_the_documented_example() {
        let id =
            uuid_v7_with_partition_hash_from(1_729_247_400_000, 0x1a2, 0x0a1b_2c3d_4e5f, 61013);
        assert_eq!(id.to_string(), "01929f2d-5040-71a2-bb95-4a1b2c3d4e5f");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(128))]
        #[test]
        fn a_generated_id_is_a_valid_v7_with_the_partition_hash(ms: u64, a: u16, b: u64, hash: u16) {
            let id = uuid_v7_with_partition_hash_from(ms, a, b, hash);
            prop_assert_eq!(id.get_version_num(), 7);
            prop_assert_eq!(id.get_variant(), uuid::Variant::RFC4122);
            prop_assert_eq!(uuid_to_partition_hash(id), hash);
            prop_assert_eq!(id.as_u128() >> 80, u128::from(ms & 0xffff_ffff_ffff));
        }

        #[test]
        fn every_uuid_notation_parses(bits: u128) {
            let id = Uuid::from_u128(bits);
            let spellings = [
                id.to_string(),
                format!(" {}\t", id.simple()),
                format!("{{{}}}", id.hyphenated()),
                format!("{}", id.urn()),
                id.hyphenated().to_string().to_uppercase(),
                id.urn().to_string().to_uppercase(),
                format!("{{{}}}", id.simple()),
            ];
            for spelling in spellings {
                prop_assert_eq!(parse_uuid(spelling.as_bytes()), Some(id), "{}", spelling);
            }
        }

        #[test]
        fn random_bytes_do_not_parse_as_a_uuid(word: Vec<u8>) {
            prop_assert_eq!(parse_uuid(&word).is_some(), false);
        }
    }

    #[test]
    fn malformed_uuids_are_rejected() {
        let words = ["", "bad", "{}", "urn:uuid:", "550e8400-e29b-41d4-a716-44665544000"];
        for word in words {
            assert_eq!(parse_uuid(word.as_bytes()), None, "{word}");
        }
        assert_eq!(parse_uuid(b"{550e8400-e29b-41d4-a716-446655440000"), None);
    }
}
