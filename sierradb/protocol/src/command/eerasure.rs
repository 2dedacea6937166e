//! The `EERASURE` command, which finds events to erase and lists past erasures.

use std::fmt;

use crate::args::{Args, Upper, parse_number, set_once};
use crate::command::filter_options::TAG;
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, HELP, Spec};
use crate::command::suggest::unknown_option;
use crate::command::table::Command;
use crate::command::words::Words;
use crate::filter::check_value;
use crate::parse_error::ParseError;

const CURSOR: Argument = Argument::option("CURSOR", "cursor", Kind::String);

const ADMIN: Spec =
    Spec { flags: &[Flag::Admin, Flag::Repeatable], group: "event", since: "0.7.0", ..BASE };

pub(super) const SPEC: Spec = Spec {
    name: "EERASURE",
    arity: -2,
    summary: "Finds the events for an erasure, and lists earlier erasures. It changes nothing.",
    examples: &["EERASURE FIND TAG customer:7", "EERASURE LIST"],
    subcommands: &[
        Spec {
            name: "FIND",
            arity: -4,
            summary: "Lists the events that have a tag, including trimmed ones, without their content.",
            arguments: &[TAG, CURSOR],
            parse: EErasure::parse_find,
            ..ADMIN
        },
        Spec { since: ADMIN.since, parse: |_| Ok(EErasure::Help.into()), ..HELP },
        Spec {
            name: "LIST",
            arity: -2,
            summary: "Lists the erased events, each with the time, the user and the reason of its erasure.",
            arguments: &[CURSOR],
            parse: EErasure::parse_list,
            ..ADMIN
        },
    ],
    ..ADMIN
};

/// A subcommand of `EERASURE`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EErasure {
    /// Lists the subcommands.
    Help,
    /// Lists the events that have a tag, including trimmed ones.
    Find {
        /// The tag to search for.
        tag: String,
        /// The position at which this page of results starts.
        cursor: ErasureCursor,
    },
    /// Lists the erased events from this cursor on.
    List(ErasureCursor),
}

/// A pagination cursor for `EERASURE`. The default selects the first page, and each reply contains the cursor of the
/// next page.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ErasureCursor {
    /// The partition id for `EERASURE FIND`, or the bucket id for `EERASURE LIST`.
    pub source: u16,
    /// The position within the partition or bucket given by `source`.
    pub position: u64,
}

impl ErasureCursor {
    /// Parses the text of a cursor.
    pub fn from_word(word: &[u8]) -> Option<Self> {
        if word == b"0" {
            return Some(Self::default());
        }
        let (source, position) = str::from_utf8(word).ok()?.split_once('-')?;
        let source = parse_number(source.as_bytes())?.try_into().ok()?;
        Some(Self { source, position: parse_number(position.as_bytes())? })
    }
}

impl fmt::Display for ErasureCursor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self { source: 0, position: 0 } => formatter.write_str("0"),
            Self { source, position } => write!(formatter, "{source}-{position}"),
        }
    }
}

impl From<EErasure> for Command {
    fn from(command: EErasure) -> Self {
        Self::EErasure(command)
    }
}

impl EErasure {
    fn parse_find(args: &mut Args<'_>) -> Result<Command, ParseError> {
        const NAME: &str = "EERASURE FIND";
        let word = args.word()?;
        if !word.eq_ignore_ascii_case(b"TAG") {
            return Err(unknown_option(NAME, &["TAG"], &word));
        }
        let tag = args.value("TAG")?;
        check_value("TAG", &tag)?;
        let tag = String::from_utf8_lossy(&tag).into_owned();
        Ok(Self::Find { tag, cursor: parse_cursor(NAME, args)? }.into())
    }

    fn parse_list(args: &mut Args<'_>) -> Result<Command, ParseError> {
        Ok(Self::List(parse_cursor("EERASURE LIST", args)?).into())
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        let cursor = match self {
            Self::Help => return words.keyword("HELP"),
            Self::Find { tag, cursor } => {
                words.keyword("FIND");
                words.option("TAG", Some(tag));
                cursor
            }
            Self::List(cursor) => {
                words.keyword("LIST");
                cursor
            }
        };
        words.option("CURSOR", Some(cursor).filter(|it| **it != ErasureCursor::default()));
    }
}

fn parse_cursor(command: &'static str, args: &mut Args<'_>) -> Result<ErasureCursor, ParseError> {
    let mut cursor = None;
    while let Some(word) = args.next_word() {
        if Upper::of(&word).as_bytes() != b"CURSOR" {
            return Err(unknown_option(command, &["CURSOR"], &word));
        }
        let fault = |word| ParseError::InvalidCursor { word };
        set_once(&mut cursor, "CURSOR", args.read("CURSOR", ErasureCursor::from_word, fault)?)?;
    }
    Ok(cursor.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use crate::command::test_support::{parsed, refused, words};

    #[test]
    fn every_eerasure_subcommand_round_trips() {
        for line in [
            "EERASURE HELP",
            "EERASURE LIST",
            "EERASURE LIST CURSOR 3-0",
            "EERASURE FIND TAG CURSOR",
            "EERASURE FIND TAG customer:7 CURSOR 0-17",
        ] {
            assert_eq!(parsed(line).to_args(), words(line));
        }
    }

    #[test]
    fn eerasure_parse_errors_identify_the_invalid_argument() {
        for (line, error) in [
            ("EERASURE FIND STREAM a", "unknown option 'STREAM'"),
            ("EERASURE FIND TAG a TAG b", "unknown option 'TAG'"),
            ("EERASURE FIND TAG ''", "TAG"),
            ("EERASURE LIST CURSOR 7", "invalid cursor '7'"),
            ("EERASURE LIST CURSOR 65536-0", "invalid cursor"),
        ] {
            assert!(refused(line).contains(error), "{line}: {}", refused(line));
        }
    }
}
