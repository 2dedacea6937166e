//! The cursor of `EALL` and `ESTREAMS`: a position in every partition. It is opaque to clients.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | the format version, 1 |
//! | 2 | the partition to read next, little-endian |
//! | rest | the next sequence of each partition and then the seal, all as LEB128 varints |
//!
//! The text form is URL-safe base64 without padding. The initial cursor is `0`.
//!
//! The *seal* detects cursors that were modified or belong to another database. It has bit 63 set, which no position
//! has. Bits 32 to 62 identify the database, and bits 0 to 31 are a checksum of everything before them. Cursors from
//! older releases have no seal and are accepted without this check. Older clients send a seal back like any position.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use uuid::Uuid;

const FORMAT_VERSION: u8 = 1;

/// The length of the longest cursor text: the header, and ten bytes for each of 65,535 partitions and for the seal.
const TEXT_MAX_BYTES: usize = (3 + 10 * 65_536_usize).div_ceil(3) * 4;

/// The bit that marks a cursor's last number as its seal (database id and checksum) rather than a position.
const SEAL_FLAG: u64 = 1 << 63;

/// The position of a read across all partitions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cursor {
    /// The partition that the next page reads first.
    pub turn: u16,
    /// The next sequence of each partition, optionally followed by a seal (database id and checksum). Empty in the
    /// initial cursor.
    pub next: Vec<u64>,
}

/// The reason why a cursor is invalid for a database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CursorFault {
    /// The cursor's partition count, given here, differs from the database's partition count.
    Partitions(usize),
    /// The cursor belongs to another database with the same number of partitions.
    Database,
    /// The cursor was modified, so its checksum does not match.
    Changed,
}

impl Cursor {
    /// Creates a cursor that carries a checksum and is valid only for `database`. `next` must have one position per
    /// partition.
    pub fn sealed(turn: u16, mut next: Vec<u64>, database: Uuid) -> Self {
        next.push(compute_seal(turn, &next, database_bits(database)));
        Self { turn, next }
    }

    /// Returns the next sequence of each partition, or an empty slice for the initial cursor.
    ///
    /// # Errors
    ///
    /// Returns a [`CursorFault`] if the cursor was modified, or does not belong to `database` with `count` partitions.
    pub fn positions(&self, database: Uuid, count: u16) -> Result<&[u64], CursorFault> {
        let (positions, found) = match self.next.split_last() {
            Some((last, positions)) if last & SEAL_FLAG != 0 => (positions, Some(*last)),
            _ => (self.next.as_slice(), None),
        };
        let name = database_bits(database);
        match found {
            Some(found)
                if compute_seal(self.turn, positions, found & !SEAL_FLAG & !CHECKSUM_MASK)
                    != found =>
            {
                Err(CursorFault::Changed)
            }
            _ if !self.next.is_empty() && positions.len() != usize::from(count) => {
                Err(CursorFault::Partitions(positions.len()))
            }
            Some(found) if found & !SEAL_FLAG & !CHECKSUM_MASK != name => {
                Err(CursorFault::Database)
            }
            Some(_) | None => Ok(positions),
        }
    }

    /// Parses the text form of a cursor.
    pub fn from_word(word: &[u8]) -> Option<Self> {
        if word == b"0" {
            return Some(Self::default());
        }
        if word.len() > TEXT_MAX_BYTES {
            return None;
        }
        let bytes = URL_SAFE_NO_PAD.decode(word).ok()?;
        let (&[form, low, high], mut rest) = bytes.split_first_chunk()?;
        let mut next = Vec::new();
        while !rest.is_empty() {
            let (number, behind) = read_varint(rest)?;
            next.push(number);
            rest = behind;
        }
        (form == FORMAT_VERSION && !next.is_empty())
            .then(|| Self { turn: u16::from_le_bytes([low, high]), next })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.next.is_empty() {
            return formatter.write_str("0");
        }
        let [low, high] = self.turn.to_le_bytes();
        let mut bytes = vec![FORMAT_VERSION, low, high];
        self.next.iter().for_each(|number| put_varint(&mut bytes, *number));
        formatter.write_str(&URL_SAFE_NO_PAD.encode(bytes))
    }
}

/// The mask for the checksum bits in a cursor's seal (the trailing number that contains the database id and checksum).
const CHECKSUM_MASK: u64 = u32::MAX as u64;

/// Returns the 31 bits of the database id that a cursor stores, shifted to their position in the cursor's seal (its
/// trailing validation number).
fn database_bits(database: Uuid) -> u64 {
    let (_, low) = database.as_u64_pair();
    (low << 32) & !SEAL_FLAG
}

/// Computes a cursor's seal (its trailing validation number) from a checksum of the cursor and from `name`, the
/// database id bits that `database_bits` returns.
fn compute_seal(turn: u16, positions: &[u64], name: u64) -> u64 {
    let numbers = std::iter::once(u64::from(turn)).chain(positions.iter().copied());
    // 64-bit FNV-1a, folded to 32 bits. It misses a modification about once in four billion times.
    let bytes = numbers.chain([name]).flat_map(u64::to_le_bytes);
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });
    SEAL_FLAG | name | ((hash ^ (hash >> 32)) & CHECKSUM_MASK)
}

fn put_varint(bytes: &mut Vec<u8>, mut number: u64) {
    loop {
        let [low, ..] = number.to_le_bytes();
        number >>= 7;
        if number == 0 {
            return bytes.push(low & 0x7F);
        }
        bytes.push(low | 0x80);
    }
}

fn read_varint(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let mut number = 0_u64;
    for (at, byte) in bytes.iter().enumerate() {
        let part = u64::from(byte & 0x7F);
        let shift = u32::try_from(at * 7).ok()?;
        let placed = part.checked_shl(shift)?;
        if placed >> shift != part {
            return None; // more than 64 bits
        }
        number |= placed;
        if byte & 0x80 == 0 {
            return Some((number, bytes.get(at + 1..)?));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_text_longer_than_any_cursor_is_refused() {
        let text = |len| Cursor { turn: 0, next: vec![u64::MAX; len] }.to_string();
        assert!(Cursor::from_word(text(65_536).as_bytes()).is_some());
        assert!(Cursor::from_word(text(65_537).as_bytes()).is_none());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn a_cursor_round_trips(
            turn: u16,
            next in prop::collection::vec(any::<u64>(), 1..40),
        ) {
            let cursor = Cursor { turn, next };
            prop_assert_eq!(Cursor::from_word(cursor.to_string().as_bytes()), Some(cursor));
        }

        #[test]
        fn parsing_arbitrary_bytes_never_panics(word: Vec<u8>) {
            if let Some(cursor) = Cursor::from_word(&word) {
                prop_assert!(!cursor.to_string().is_empty());
            }
        }
    }

    const HERE: Uuid = Uuid::from_u128(0x5eed);

    #[test]
    fn cursor_with_any_character_changed_is_rejected() {
        let cursor = Cursor::sealed(2, vec![5, 300, 0, 4_000_000], HERE);
        let word = cursor.to_string();
        let back = Cursor::from_word(word.as_bytes()).unwrap();
        assert_eq!(back.positions(HERE, 4), Ok(&[5, 300, 0, 4_000_000][..]));
        for at in 0..word.len() {
            for letter in b"A7z-_" {
                let mut changed = word.clone().into_bytes();
                if std::mem::replace(&mut changed[at], *letter) == *letter {
                    continue;
                }
                let read =
                    Cursor::from_word(&changed).map(|cursor| cursor.positions(HERE, 4).is_ok());
                assert_ne!(read, Some(true), "letter {at} of {word}");
            }
        }
    }

    #[test]
    fn a_cursor_is_valid_only_in_its_own_database() {
        let cursor = Cursor::sealed(0, vec![1, 2], HERE);
        assert_eq!(cursor.positions(Uuid::from_u128(0x5eee), 2), Err(CursorFault::Database));
        assert_eq!(cursor.positions(HERE, 3), Err(CursorFault::Partitions(2)));
        let former = Cursor { turn: 1, next: vec![1, 2] };
        assert_eq!(former.positions(HERE, 2), Ok(&[1, 2][..]), "without a seal");
        assert_eq!(former.positions(HERE, 3), Err(CursorFault::Partitions(2)));
        assert_eq!(Cursor::default().positions(HERE, 3), Ok(&[][..]));
    }

    #[test]
    fn cursor_encoding_matches_the_pinned_text() {
        let cursor = Cursor { turn: 2, next: vec![0, 127, 128] };
        assert_eq!(cursor.to_string(), "AQIAAH-AAQ");
        assert_eq!(Cursor::default().to_string(), "0");
        assert_eq!(Cursor::from_word(b"0"), Some(Cursor::default()));
    }

    #[test]
    fn malformed_cursors_are_rejected() {
        for word in ["", "1", "AQIA", "AQIAAH-A", "AgIAAH-AAQ", "AQIAAH-AAQ=", "x y"] {
            assert_eq!(Cursor::from_word(word.as_bytes()), None, "{word}");
        }
    }
}
