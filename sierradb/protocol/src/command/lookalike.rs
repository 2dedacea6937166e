//! Recognises stream ids and event names that were probably meant as something else.
//!
//! In `EMAPPEND`, `ESUB` and `EREAD STREAMS`, any argument that is no option begins another stream. So a misspelled
//! option, or one of another command, is a valid request. The server refuses such a stream id unless the stream exists.

use crate::args::parse_number;
use crate::command::suggest::nearest_keyword;
use crate::id::parse_uuid;
use crate::limits::SUGGEST_MAX_BYTES;
use crate::parse_error::misplaced;
use crate::quote::Quoted;
use crate::refusal::Refusal;
use crate::version::ExpectedVersion;

/// The keywords of the commands for events and subscriptions.
const KEYWORDS: &str = "AFTER AGE ALL BEFORE BLOCK BYTES CHECK COUNT CURRENT CURSOR DEFAULT DELAY DRYRUN EVENT \
    EVENT_ID EXPECTED_VERSION FIELDS FROM KEY LANES LATEST LEASE MAP MESSAGE METADATA NAME NO NONE NOPAYLOAD OR \
    ORDERED PARTITIONS PARTITION_KEY PAUSED PAYLOAD PREFIX PUSH REASON REV REVISIT SINCE STREAM STREAMS STRICT TAG \
    TIME TIMESTAMP TRIES UNDO WHOLE WINDOW WITHPOSITION YES";

/// Words that users guess for an option, with the option if a command has it.
const GUESSES: &[(&str, &str)] = &[
    ("BODY", "PAYLOAD"),
    ("DATA", "PAYLOAD"),
    ("EXPECT", "EXPECTED_VERSION"),
    ("EXPECTED", "EXPECTED_VERSION"),
    ("ID", "EVENT_ID"),
    ("KEY", "KEY"),
    ("LIMIT", "COUNT"),
    ("NAME", "NAME"),
    ("PARTITION", "PARTITION_KEY"),
    ("PREFIX", "PREFIX"),
    ("START", "FROM"),
    ("STREAM_VERSION", "EXPECTED_VERSION"),
    ("TAG", "TAG"),
    ("TAGS", "TAG"),
    ("TYPE", "NAME"),
    ("VERSION", "EXPECTED_VERSION"),
];

/// A command with an open-ended list of streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamList {
    /// `EMAPPEND`, in which an event name follows each stream id.
    Append,
    /// `ESUB`.
    Subscription,
    /// `EREAD STREAMS`.
    Read,
}

impl StreamList {
    /// Returns the error to send if the stream `id` does not exist, or `None` if `id` does not look like an option.
    /// `next` is the event name or stream id that follows it, or empty.
    pub fn refusal_if_new(self, id: &[u8], next: &[u8]) -> Option<Refusal> {
        let command = self.command();
        let hint = if looks_like_json(id) {
            "JSON follows PAYLOAD or METADATA".to_owned()
        } else {
            let word = self.option_like(id, next)?;
            let guessed = GUESSES.iter().find(|it| it.0 == word).map_or(&*word, |it| it.1);
            let nearest = || nearest_keyword(guessed.as_bytes(), self.options().iter().copied());
            match (misplaced::hint(command, guessed.as_bytes()), nearest()) {
                (Some(hint), _) => hint.to_owned(),
                (None, Some(option)) if id.eq_ignore_ascii_case(option.as_bytes()) => {
                    format!("{option} follows a stream id, and needs a value")
                }
                (None, Some(option)) => format!("did you mean {option}"),
                (None, None) => format!("the options are {}", self.options().join(", ")),
            }
        };
        Some(Refusal::OptionAsStream { command, word: Quoted::new(id), hint })
    }

    /// Returns `id` in the spelling of a keyword, if it looks like an option.
    fn option_like(self, id: &[u8], next: &[u8]) -> Option<String> {
        // Most ids contain a digit, so they end here.
        let is_word = |byte: &u8| byte.is_ascii_alphabetic() || b"_-".contains(byte);
        if id.len() > SUGGEST_MAX_BYTES || !id.iter().all(is_word) {
            return None;
        }
        let word =
            str::from_utf8(id).ok()?.trim_matches('-').to_ascii_uppercase().replace('-', "_");
        let is_guess = || GUESSES.iter().any(|it| it.0 == word);
        let is_option = if !id.iter().any(u8::is_ascii_lowercase) || is_option_value(next) {
            is_guess()
                || KEYWORDS.split(' ').any(|it| it == word)
                || nearest_keyword(word.as_bytes(), self.options().iter().copied()).is_some()
        } else if self == Self::Append {
            // Ordinary words are ordinary stream ids, so they count only if no typical event name follows.
            self.options().iter().any(|option| is_typo(&word, option))
                || !next.first().is_some_and(u8::is_ascii_uppercase) && is_guess()
        } else {
            !next.is_empty() && ["NAME", "PREFIX", "TAG"].contains(&&*word)
        };
        is_option.then_some(word)
    }

    const fn command(self) -> &'static str {
        match self {
            Self::Append => "EMAPPEND",
            Self::Subscription => "ESUB",
            Self::Read => "EREAD STREAMS",
        }
    }

    const fn options(self) -> &'static [&'static str] {
        match self {
            Self::Append => &["EVENT_ID", "EXPECTED_VERSION", "TIMESTAMP", "PAYLOAD", "METADATA"],
            Self::Subscription => &["KEY", "PARTITION_KEY", "FROM", "WINDOW", "PUSH"],
            Self::Read => &["KEY", "PARTITION_KEY", "FROM", "COUNT", "BYTES", "BLOCK"],
        }
    }
}

/// Returns whether `word` begins and ends like a JSON object or array. `{7}` and `[draft]` do not.
#[inline]
pub fn looks_like_json(word: &[u8]) -> bool {
    match word.trim_ascii() {
        [b'{', inner @ .., b'}'] => matches!(inner.trim_ascii(), [] | [b'"' | b'\'' | b'\\', ..]),
        [b'[', inner @ .., b']'] => {
            matches!(inner.trim_ascii(), [] | [b'"' | b'{' | b'[' | b'0'..=b'9', ..])
        }
        _ => false,
    }
}

fn is_option_value(word: &[u8]) -> bool {
    parse_number(word).is_some()
        || ExpectedVersion::from_word(word).is_some()
        || [&b"LATEST"[..], b"MAP"].iter().any(|it| word.eq_ignore_ascii_case(it))
        || parse_uuid(word).is_some()
}

/// Returns whether one edit turns `word` into `option`. A plural such as `TIMESTAMPS` is no typo.
fn is_typo(word: &str, option: &str) -> bool {
    // One edit leaves one of the two ends intact, which is far cheaper to test than the distance.
    let (one, other) = (word.as_bytes(), option.as_bytes());
    word.len().abs_diff(option.len()) <= 1
        && (one.first_chunk::<2>() == other.first_chunk()
            || one.last_chunk::<2>() == other.last_chunk())
        && word.strip_suffix('S') != Some(option)
        && strsim::damerau_levenshtein(word, option) <= 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Argument, ArgumentKind, Entry};

    fn assert_listed(arguments: &[Argument]) {
        for argument in arguments {
            let is_listed = |token| token == "*" || KEYWORDS.split(' ').any(|it| it == token);
            assert!(argument.token.is_none_or(is_listed), "{:?}", argument.token);
            if let ArgumentKind::OneOf(parts) | ArgumentKind::Block(parts) = argument.kind {
                assert_listed(parts);
            }
        }
    }

    #[test]
    fn every_keyword_of_the_commands_for_events_is_listed() {
        let entries = Entry::all().filter(|it| it.categories().any(|it| it == "stream"));
        entries.for_each(|it| assert_listed(it.spec.arguments));
    }
}
