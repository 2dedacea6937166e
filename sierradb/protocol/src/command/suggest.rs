//! Suggestions for misspelled options.

use crate::limits::SUGGEST_MAX_BYTES;
use crate::parse_error::{OptionNote, ParseError, misplaced};
use crate::quote::Quoted;
use crate::stream_id::{EventName, StreamId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ArgPosition<'a> {
    /// Directly after the stream id and event name. The user may have forgotten to quote a name with spaces, or passed
    /// two arguments for the stream.
    AfterEventName(&'a StreamId, &'a EventName),
    Elsewhere,
}

/// Builds the error for an unknown option `word` of `command`, with a suggestion if there is one.
pub(crate) fn unknown_option(
    command: &'static str,
    expected: &'static [&'static str],
    word: &[u8],
) -> ParseError {
    unknown_option_at(command, expected, word, ArgPosition::Elsewhere)
}

/// Like `unknown_option`, but the suggestion also depends on where `word` is in the request.
pub(crate) fn unknown_option_at(
    command: &'static str,
    expected: &'static [&'static str],
    word: &[u8],
    place: ArgPosition<'_>,
) -> ParseError {
    let note = match (nearest_keyword(word, expected.iter().copied()), place) {
        // If `word` is a valid option elsewhere, the error message already says where it belongs, so add no further
        // suggestion.
        _ if misplaced::hint(command, word).is_some() => OptionNote::None,
        (Some(option), _) => OptionNote::DidYouMean(option),
        (None, ArgPosition::AfterEventName(..)) if !could_be_name(word) => {
            OptionNote::Payload(Quoted::new(word))
        }
        (None, ArgPosition::AfterEventName(stream_id, event_name)) => {
            let [stream, name, word] =
                [stream_id.as_bytes(), event_name.as_bytes(), word].map(Quoted::new);
            OptionNote::OneWordTooMany { stream, name, word }
        }
        (None, ArgPosition::Elsewhere) => OptionNote::None,
    };
    ParseError::UnknownOption { word: Quoted::new(word), command, expected, note }
}

/// Returns true if `word` looks like part of an event name. Payloads usually have other characters or start with a
/// digit.
fn could_be_name(word: &[u8]) -> bool {
    word.first().is_some_and(u8::is_ascii_alphabetic)
        && word.iter().all(|byte| byte.is_ascii_alphanumeric() || b"_-.:".contains(byte))
}

/// Returns the known keyword closest to `word`, if their Damerau-Levenshtein distance is at most a third of the
/// keyword's length.
pub(crate) fn nearest_keyword(
    word: &[u8],
    known: impl Iterator<Item = &'static str>,
) -> Option<&'static str> {
    if word.len() > SUGGEST_MAX_BYTES {
        return None;
    }
    let word = std::str::from_utf8(word).ok()?.to_ascii_uppercase().replace('-', "_");
    let distance = |option: &str| strsim::damerau_levenshtein(&word, option);
    let near = known.min_by_key(|option| distance(option))?;
    (distance(near) <= near.len() / 3).then_some(near)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: &[&str] = &["EVENT_ID", "PARTITION_KEY", "PAYLOAD", "COUNT"];

    fn near_option(word: &[u8]) -> Option<&'static str> {
        nearest_keyword(word, OPTIONS.iter().copied())
    }

    #[test]
    fn a_typo_suggests_the_nearest_option() {
        for (word, option) in [
            ("PAYLAOD", "PAYLOAD"),
            ("paylod", "PAYLOAD"),
            ("EVENTID", "EVENT_ID"),
            ("partition-key", "PARTITION_KEY"),
            ("COUTN", "COUNT"),
        ] {
            assert_eq!(near_option(word.as_bytes()), Some(option), "{word}");
        }
    }

    #[test]
    fn unrelated_words_get_no_suggestion() {
        for word in ["", "Created", "OrderCreated", "x", "\u{fffd}", "KEY"] {
            assert_eq!(near_option(word.as_bytes()), None, "{word}");
        }
        assert_eq!(near_option(&[b'x'; 1000]), None);
        assert_eq!(near_option(b"PAYLOA\xff"), None);
    }
}
