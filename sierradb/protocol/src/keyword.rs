//! Names and keywords packed into integers, for fast case-insensitive comparison in alphabetical order.

use crate::limits::KEYWORD_MAX_BYTES;

const _: () = assert!(KEYWORD_MAX_BYTES == size_of::<u128>());

/// The upper-case letters of `word` as digits of a number, filled up with zeros at the end; `None` if the word is
/// longer than any keyword. A NUL at the end looks like none.
pub(crate) const fn upper_key(word: &[u8]) -> Option<u128> {
    match key(word) {
        Some(key) => Some(upper(key)),
        None => None,
    }
}

/// The letters of `word` as they are, as digits of a number; see [`upper_key`].
///
/// Every request has some: the letters are read eight or four at once, those in the middle twice if need be.
#[inline]
pub(crate) const fn key(word: &[u8]) -> Option<u128> {
    // Widening casts: `From` is not const.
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

/// A keyword or name that words are compared with, in any case.
///
/// Words are left as they are: the bits in which a letter differs from its other case are set in both.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Letters {
    len: usize,
    case_bits: u128,
    /// The letters with those bits set.
    letters: u128,
}

impl Letters {
    /// Of at most 16 bytes.
    pub(crate) const fn new(keyword: &'static str) -> Self {
        let key = upper_key(keyword.as_bytes()).expect("keywords have at most 16 bytes");
        let with_bits = key | BLANKS;
        let case_bits = with_bits ^ upper(with_bits);
        Self { len: keyword.len(), case_bits, letters: key | case_bits }
    }

    /// Whether `word` is this keyword.
    #[inline]
    pub(crate) fn is(&self, word: &[u8]) -> bool {
        // The length first: nearly all others differ in it, and of a constant keyword it decides how letters are read.
        word.len() == self.len && key(word).is_some_and(|key| self.has_key(key))
    }

    /// The same for a word of as many letters, by its [`key`].
    #[inline]
    pub(crate) const fn has_key(&self, key: u128) -> bool {
        key | self.case_bits == self.letters
    }

    /// How many letters it has.
    #[inline]
    pub(crate) const fn len(&self) -> usize {
        self.len
    }
}

/// What makes letters lower-case, and may change whatever else there is.
pub(crate) const BLANKS: u128 = u128::from_ne_bytes([b' '; 16]);

/// `letters` with those from `a` to `z` in upper case, all at once: in each byte the sums set the high bit if the
/// letter is at least `a`, and if it is beyond `z`; neither carries into the next byte.
const fn upper(letters: u128) -> u128 {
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
        fn the_letters_are_the_digits(word in proptest::collection::vec(any::<u8>(), 0..=KEYWORD_MAX_BYTES)) {
            let mut letters = [0; KEYWORD_MAX_BYTES];
            letters[..word.len()].copy_from_slice(&word.to_ascii_uppercase());
            prop_assert_eq!(upper_key(&word), Some(u128::from_be_bytes(letters)));
        }
    }

    #[test]
    fn a_word_too_long_for_a_keyword_has_no_key() {
        assert_eq!(upper_key(&[b'x'; KEYWORD_MAX_BYTES + 1]), None);
    }

    const KEYWORDS: [&str; 6] =
        ["A", "MAP", "FROM", "EVENT_ID", "PARTITION_KEY", "EXPECTED_VERSION"];

    #[test]
    fn a_keyword_is_itself_in_any_case_and_nothing_longer() {
        for keyword in KEYWORDS {
            let (word, made) = (keyword.as_bytes(), Letters::new(keyword));
            assert!(made.is(word) && made.is(&word.to_ascii_lowercase()), "{keyword}");
            assert!(
                !made.is(&[word, b"\0"].concat()) && !made.is(&[b"\0", word].concat()),
                "{keyword}"
            );
            assert!(!made.is(&word[1..]) && !made.is(b""), "{keyword}");
        }
    }

    #[test]
    fn a_word_that_differs_in_one_byte_is_another() {
        for keyword in KEYWORDS {
            let made = Letters::new(keyword);
            for at in 0..keyword.len() {
                for byte in 0..=u8::MAX {
                    let mut word = keyword.as_bytes().to_vec();
                    word[at] = byte;
                    let is_same = word.eq_ignore_ascii_case(keyword.as_bytes());
                    assert_eq!(made.is(&word), is_same, "{keyword} {at} {byte}");
                }
            }
        }
    }
}
