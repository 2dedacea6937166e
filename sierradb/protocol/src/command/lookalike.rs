//! Recognises stream ids and event names that were probably meant as something else.
//!
//! In `EMAPPEND`, `ESUB` and `EREAD STREAMS`, any argument that is no option begins another stream. So a misspelled
//! option, or one of another command, is a valid request. The server refuses such a stream id unless the stream exists.
//! An evident slip in `EMAPPEND` is always refused, because earlier releases have created streams from such slips.

use crate::args::parse_number;
use crate::command::spec::Flag;
use crate::command::suggest::nearest_keyword;
use crate::command::table::COMMANDS;
use crate::id::parse_uuid;
use crate::limits::SUGGEST_MAX_BYTES;
use crate::parse_error::misplaced;
use crate::quote::Quoted;
use crate::refusal::Refusal;
use crate::version::ExpectedVersion;

/// Keywords of the administrative commands for events, which [`is_keyword`] does not take from the command table.
const ADMIN_KEYWORDS: &[&str] = &[
    "AGE", "ALL", "BEFORE", "CURRENT", "CURSOR", "DRYRUN", "NO", "NONE", "PAUSED", "REASON",
    "UNDO", "YES",
];

/// Words that users guess for an option, with the option if a command has it.
const GUESSES: &[(&str, &str)] = &[
    ("BODY", "PAYLOAD"),
    ("CONTENT", "PAYLOAD"),
    ("DATA", "PAYLOAD"),
    ("EXPECT", "EXPECTED_VERSION"),
    ("EXPECTED", "EXPECTED_VERSION"),
    ("ID", "EVENT_ID"),
    ("KEY", "KEY"),
    ("LIMIT", "COUNT"),
    ("NAME", "NAME"),
    ("OFFSET", "FROM"),
    ("PARTITION", "PARTITION_KEY"),
    ("PREFIX", "PREFIX"),
    ("REVISION", "EXPECTED_VERSION"),
    ("START", "FROM"),
    ("STREAM_VERSION", "EXPECTED_VERSION"),
    ("TAG", "TAG"),
    ("TAGS", "TAG"),
    ("TYPE", "NAME"),
    ("VERSION", "EXPECTED_VERSION"),
];

/// Further guesses, which are also plausible stream ids. They count only before a value that is no event name.
const WEAK_GUESSES: &[&str] = &["META", "TS", "ETAG", "HEADERS", "JSON", "POSITION", "SEQUENCE"];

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
    /// Returns the error to send, or `None` if `id` does not look like an option. [`Refusal::OptionAsStream`] applies only
    /// if the stream does not exist. `next` is the event name or stream id that follows `id`, or empty.
    pub fn refusal(self, id: &[u8], next: &[u8]) -> Option<Refusal> {
        let (command, quoted) = (self.command(), || Quoted::new(id));
        if looks_like_json(id) {
            let hint = "JSON follows PAYLOAD or METADATA".to_owned();
            return Some(Refusal::OptionAsStream { command, word: quoted(), hint });
        }
        let word = keyword_spelling(id)?;
        let is_capitals = !id.iter().any(u8::is_ascii_lowercase);
        let is_known = self.is_used_as_option(&word, is_capitals, next);
        let is_unknown = || {
            let is_compound = ["_ID", "_VERSION"].iter().any(|it| word.ends_with(it));
            is_value(next) && (is_capitals || is_compound || WEAK_GUESSES.contains(&&*word))
        };
        if !is_known && !is_unknown() {
            return None;
        }
        let guessed = GUESSES.iter().find(|it| it.0 == word).map_or(&*word, |it| it.1);
        let nearest = || nearest_keyword(guessed.as_bytes(), self.options().iter().copied());
        let hint = match (misplaced::hint(command, guessed.as_bytes()), nearest()) {
            (Some(hint), _) => hint.to_owned(),
            (None, Some(option)) if id.eq_ignore_ascii_case(option.as_bytes()) => {
                format!("{option} follows a stream id, and needs a value")
            }
            (None, Some(option)) => format!("did you mean {option}"),
            (None, None) => format!("the options are {}", self.options().join(", ")),
        };
        let is_evident = is_known
            && self == Self::Append
            && (is_value(next)
                || is_capitals && !is_capitalised(next)
                || self.options().iter().any(|option| is_typo(&word, option)));
        Some(match is_evident {
            true => Refusal::OptionAsEvent { word: quoted(), hint },
            false => Refusal::OptionAsStream { command, word: quoted(), hint },
        })
    }

    /// Returns the error to send if the stream `last` does not exist, and looks like a position after the stream `previous`.
    pub fn position_refusal(self, previous: &[u8], last: &[u8]) -> Option<Refusal> {
        let is_position =
            |id: &[u8]| parse_number(id).is_some() || id.eq_ignore_ascii_case(b"LATEST");
        (is_position(last) && !is_position(previous)).then(|| Refusal::OptionAsStream {
            command: self.command(),
            word: Quoted::new(last),
            hint: "a position follows FROM".to_owned(),
        })
    }

    /// Returns whether `word` resembles a known keyword, and stands where one would.
    fn is_used_as_option(self, word: &str, is_capitals: bool, next: &[u8]) -> bool {
        let is_guess = || GUESSES.iter().any(|it| it.0 == word);
        if is_capitals || is_value(next) {
            is_guess()
                || is_keyword(word)
                || nearest_keyword(word.as_bytes(), self.options().iter().copied()).is_some()
        } else if self == Self::Append {
            // Ordinary words are ordinary stream ids, so they count only if no typical event name follows.
            self.options().iter().any(|option| is_typo(word, option))
                || !is_capitalised(next) && is_guess()
        } else {
            word == "REV" || !next.is_empty() && ["NAME", "PREFIX", "TAG"].contains(&word)
        }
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

/// Returns `id` as a keyword is spelled, if it is a word. `--event-id`, `event_id:` and `event_id=7` give `EVENT_ID`.
fn keyword_spelling(id: &[u8]) -> Option<String> {
    // Most ids contain a digit, so they end here.
    let end = id.iter().position(|byte| !byte.is_ascii_alphabetic() && !b"_-".contains(byte));
    let (word, rest) = id.split_at(end.unwrap_or(id.len()));
    if word.len() > SUGGEST_MAX_BYTES || word.is_empty() || !matches!(rest, [] | b":" | [b'=', ..])
    {
        return None;
    }
    Some(str::from_utf8(word).ok()?.trim_matches('-').to_ascii_uppercase().replace('-', "_"))
}

/// Returns whether `word` is a keyword of a command for events or subscriptions.
fn is_keyword(word: &str) -> bool {
    let commands = COMMANDS.iter().filter(|it| matches!(it.group, "event" | "subscription"));
    let mut specs = commands.flat_map(|it| std::iter::once(it).chain(it.subcommands));
    ADMIN_KEYWORDS.contains(&word)
        || specs.any(|it| !it.flags.contains(&Flag::Admin) && it.has_keyword(word))
}

fn is_capitalised(word: &[u8]) -> bool {
    word.first().is_some_and(u8::is_ascii_uppercase)
}

/// Returns whether `word` is far more likely the value of an option than an event name or a stream id.
fn is_value(word: &[u8]) -> bool {
    parse_number(word).is_some()
        || ExpectedVersion::from_word(word).is_some()
        || [&b"LATEST"[..], b"MAP"].iter().any(|it| word.eq_ignore_ascii_case(it))
        || parse_uuid(word).is_some()
        || word.iter().skip_while(|it| **it != b'@').any(|it| *it == b'.')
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

    #[test]
    fn keywords_of_the_commands_for_events_are_recognised() {
        let keywords = "AFTER AGE ALL BEFORE BLOCK BYTES CHECK COUNT CURRENT CURSOR DEFAULT DELAY DRYRUN EVENT \
            EVENT_ID EXPECTED_VERSION FIELDS FROM KEY LANES LATEST LEASE MAP MESSAGE METADATA NAME NO NONE NOPAYLOAD OR \
            ORDERED PARTITIONS PARTITION_KEY PAUSED PAYLOAD PREFIX PUSH REASON REV REVISIT SINCE STREAM STREAMS STRICT TAG \
            TIME TIMESTAMP TRIES UNDO WHOLE WINDOW WITHPOSITION YES";
        for word in keywords.split(' ') {
            assert!(is_keyword(word), "{word}");
        }
        for word in ["", "ORDERS", "SETNAME", "USER"] {
            assert!(!is_keyword(word), "{word}");
        }
    }
}
