//! Names and keywords packed into integers, for fast case-insensitive comparison in alphabetical order.

use crate::limits::KEYWORD_MAX_BYTES;

const _: () = assert!(KEYWORD_MAX_BYTES == size_of::<u128>());

/// Packs `word` in upper case into a big-endian integer, padded with trailing zeros. Returns `None` if it is too long
/// to be a keyword. A trailing NUL is indistinguishable from padding.
pub(crate) const fn pack_upper(word: &[u8]) -> Option<u128> {
    match pack_word(word) {
        Some(key) => Some(to_uppercase(key)),
        None => None,
    }
}

/// Packs `word` into an integer like [`pack_upper`], but preserves its case.
///
/// This runs for every request. For speed, it reads the word with two possibly overlapping loads of eight or four bytes
/// each.
#[inline]
pub(crate) const fn pack_word(word: &[u8]) -> Option<u128> {
    // The lossless conversions below use `as`, because `From` cannot be called in a `const fn`.
    if word.len() > KEYWORD_MAX_BYTES {
        return None;
    }
    let room = (KEYWORD_MAX_BYTES - word.len()) * 8;
    Some(if let (Some(first), Some(last)) = (word.first_chunk(), word.last_chunk()) {
        (u64::from_be_bytes(*first) as u128) << 64 | (u64::from_be_bytes(*last) as u128) << room
    } else if let (Some(first), Some(last)) = (word.first_chunk(), word.last_chunk()) {
        (u32::from_be_bytes(*first) as u128) << 96 | (u32::from_be_bytes(*last) as u128) << room
    } else {
        match *word {
            [a, b, c] => u128::from_be_bytes([a, b, c, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
            [a, b] => u128::from_be_bytes([a, b, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]),
            [a] => (a as u128) << 120,
            _ => 0,
        }
    })
}

/// A keyword prepared for case-insensitive comparison.
///
/// Instead of converting the input, the comparison sets the case bit on both sides wherever the keyword has a letter.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PackedKeyword {
    len: usize,
    case_bits: u128,
    /// The packed keyword with `case_bits` set.
    letters: u128,
}

impl PackedKeyword {
    /// Prepares `keyword`, which must have at most 16 bytes.
    pub(crate) const fn new(keyword: &'static str) -> Self {
        let key = pack_upper(keyword.as_bytes()).expect("keywords have at most 16 bytes");
        let with_bits = key | CASE_BITS;
        let case_bits = with_bits ^ to_uppercase(with_bits);
        Self { len: keyword.len(), case_bits, letters: key | case_bits }
    }

    /// Returns whether `word` equals this keyword, ignoring ASCII case.
    #[inline]
    pub(crate) fn matches(&self, word: &[u8]) -> bool {
        // Compare the length first. That rejects most inputs, and for a constant keyword it lets the compiler remove
        // the length branches in `key`.
        word.len() == self.len && pack_word(word).is_some_and(|key| self.matches_packed(key))
    }

    /// Returns whether an input that was packed with [`pack_word`] equals this keyword, ignoring case. The caller must have
    /// compared the lengths.
    #[inline]
    pub(crate) const fn matches_packed(&self, key: u128) -> bool {
        key | self.case_bits == self.letters
    }

    #[inline]
    pub(crate) const fn len(&self) -> usize {
        self.len
    }
}

/// The ASCII case bit (0x20) in every byte. Setting it makes letters lower case, but may also change other characters.
pub(crate) const CASE_BITS: u128 = u128::from_ne_bytes([b' '; 16]);

/// Converts all 16 bytes to ASCII upper case at once.
///
/// Adding `TO_A` sets a byte's high bit if the byte is at least `a`, and adding `BEYOND_Z` sets it if the byte is above
/// `z`. So the high bits of the two sums differ only for lower-case letters. Neither addition carries into the next
/// byte.
const fn to_uppercase(letters: u128) -> u128 {
    const HIGH_BITS: u128 = u128::from_ne_bytes([0x80; 16]);
    const TO_A: u128 = u128::from_ne_bytes([0x80 - b'a'; 16]);
    const BEYOND_Z: u128 = u128::from_ne_bytes([0x80 - b'z' - 1; 16]);
    let low_bits = letters & !HIGH_BITS;
    let differ = low_bits.wrapping_add(TO_A) ^ low_bits.wrapping_add(BEYOND_Z);
    letters ^ (differ & !letters & HIGH_BITS) >> 2
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn upper_key_packs_the_upper_cased_word_into_a_big_endian_integer(word in proptest::collection::vec(any::<u8>(), 0..=KEYWORD_MAX_BYTES)) {
            let mut letters = [0; KEYWORD_MAX_BYTES];
            letters[..word.len()].copy_from_slice(&word.to_ascii_uppercase());
            prop_assert_eq!(pack_upper(&word), Some(u128::from_be_bytes(letters)));
        }
    }

    #[test]
    fn upper_key_returns_none_for_an_overlong_word() {
        assert_eq!(pack_upper(&[b'x'; KEYWORD_MAX_BYTES + 1]), None);
    }

    const KEYWORDS: [&str; 6] =
        ["A", "MAP", "FROM", "EVENT_ID", "PARTITION_KEY", "EXPECTED_VERSION"];

    #[test]
    fn keyword_match_ignores_case_but_requires_the_exact_length() {
        for keyword in KEYWORDS {
            let (word, made) = (keyword.as_bytes(), PackedKeyword::new(keyword));
            assert!(made.matches(word) && made.matches(&word.to_ascii_lowercase()), "{keyword}");
            assert!(
                !made.matches(&[word, b"\0"].concat()) && !made.matches(&[b"\0", word].concat()),
                "{keyword}"
            );
            assert!(!made.matches(&word[1..]) && !made.matches(b""), "{keyword}");
        }
    }

    #[test]
    fn keyword_match_rejects_any_changed_byte_except_a_change_of_case() {
        for keyword in KEYWORDS {
            let made = PackedKeyword::new(keyword);
            for at in 0..keyword.len() {
                for byte in 0..=u8::MAX {
                    let mut word = keyword.as_bytes().to_vec();
                    word[at] = byte;
                    let is_same = word.eq_ignore_ascii_case(keyword.as_bytes());
                    assert_eq!(made.matches(&word), is_same, "{keyword} {at} {byte}");
                }
            }
        }
    }
}
