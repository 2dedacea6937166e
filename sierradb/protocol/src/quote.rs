//! Client arguments as quoted in errors: truncated to 128 bytes at a character boundary, with invalid UTF-8 replaced.

use std::fmt;

use crate::limits::QUOTED_MAX_BYTES;
use crate::printable::{Syntax, quote_word};

/// A client's argument, truncated so that an error message can quote it.
///
/// Control characters are kept. The RESP encoder replaces them when it writes a single-line reply.
#[derive(Clone, PartialEq, Eq)]
pub struct Quoted(Box<str>);

impl Quoted {
    /// Quotes `word`.
    pub fn new(word: &[u8]) -> Self {
        Self(String::from_utf8_lossy(truncate_utf8(word, QUOTED_MAX_BYTES)).into())
    }

    /// The text without quotation marks.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The text as an argument of a suggested command. It always has quotation marks.
    pub fn to_argument(&self) -> String {
        let word = quote_word(self.as_str(), Syntax::Redis);
        if word == self.as_str() { self.to_string() } else { word }
    }
}

impl fmt::Display for Quoted {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "'{}'", self.0)
    }
}

impl fmt::Debug for Quoted {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "'{}'", self.0.escape_debug())
    }
}

/// Truncates `word` to at most `max` bytes, at a UTF-8 character boundary.
pub(crate) fn truncate_utf8(word: &[u8], max: usize) -> &[u8] {
    let Some((head, tail)) = word.split_at_checked(max) else { return word };
    if !tail.first().is_some_and(|byte| is_continuation(*byte)) {
        return head;
    }
    // In valid UTF-8, the character that straddles the limit starts within the last three bytes.
    let back = head.iter().rev().take(3).position(|byte| !is_continuation(*byte));
    back.and_then(|at| head.get(..head.len() - at - 1)).unwrap_or(head)
}

fn is_continuation(byte: u8) -> bool {
    byte & 0b1100_0000 == 0b1000_0000
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn argument_of_up_to_128_bytes_is_quoted_without_truncation() {
        assert_eq!(Quoted::new(b"FOO").to_string(), "'FOO'");
        assert_eq!(Quoted::new(&[b'x'; 128]).as_str().len(), 128);
    }

    #[test]
    fn a_long_argument_is_truncated_at_a_character_boundary() {
        let word = format!("{}é€", "x".repeat(126));
        assert_eq!(Quoted::new(word.as_bytes()).as_str(), format!("{}é", "x".repeat(126)));
        let word = format!("{}€", "x".repeat(127));
        assert_eq!(Quoted::new(word.as_bytes()).as_str(), "x".repeat(127));
    }

    #[test]
    fn invalid_utf8_is_replaced() {
        assert_eq!(Quoted::new(b"a\xffb").as_str(), "a\u{fffd}b");
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn quoting_valid_utf8_keeps_a_prefix_within_the_limit(word in "\\PC{0,80}") {
            let quoted = Quoted::new(word.as_bytes());
            prop_assert!(word.starts_with(quoted.as_str()));
            prop_assert!(quoted.as_str().len() <= QUOTED_MAX_BYTES);
            prop_assert!(quoted.as_str().len() + 4 > QUOTED_MAX_BYTES.min(word.len()));
        }

        #[test]
        fn truncating_arbitrary_bytes_respects_the_length_limit(word: Vec<u8>) {
            prop_assert!(truncate_utf8(&word, 5).len() <= 5);
        }
    }
}
