//! The start position of a subscription: `FROM LATEST`, `FROM <n>` or `FROM MAP … DEFAULT <n>`.

use std::fmt::Display;

use bytes::Bytes;

use crate::args::{Args, Upper, parse_number, set_once};
use crate::command::eread::READ_OPTIONS;
use crate::command::filter_options::filter_keyword;
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::quote::Quoted;

/// Builds the error for a `FROM MAP` entry with an invalid name. Its argument is the whole entry.
pub(crate) type EntryErrorFn = fn(Quoted) -> ParseError;

/// The start position for each stream or partition of a subscription.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum FollowFrom<Name> {
    /// Starts after the last event that was committed when the subscription was created.
    #[default]
    Latest,
    /// Starts at this version or sequence (inclusive), even if that event does not exist yet.
    At(u64),
    /// A separate start position for each stream or partition.
    Map {
        /// Pairs of a stream or partition and its start position. There must be at least one pair. If a name is listed
        /// more than once, the last entry wins.
        entries: Vec<(Name, u64)>,
        /// The start position of streams or partitions that are not in `entries`. `None` means `LATEST`.
        default: Option<u64>,
    },
}

impl<Name> FollowFrom<Name> {
    /// Returns the start position of streams or partitions that have no `FROM MAP` entry. `None` means `LATEST`.
    pub fn otherwise(&self) -> Option<u64> {
        match self {
            Self::Latest => None,
            Self::At(position) => Some(*position),
            Self::Map { default, .. } => *default,
        }
    }

    /// Returns the entries of `FROM MAP`, or an empty slice for the other variants.
    pub fn entries(&self) -> &[(Name, u64)] {
        match self {
            Self::Latest | Self::At(_) => &[],
            Self::Map { entries, .. } => entries,
        }
    }

    /// Parses the value of `FROM`. `read` parses the name before the `=` of each map entry.
    pub(crate) fn parse(
        args: &mut Args<'_>,
        read: impl Fn(Bytes) -> Result<Name, EntryErrorFn>,
    ) -> Result<Self, ParseError> {
        let word = args.value("FROM")?;
        if let Some(position) = parse_number(&word) {
            return Ok(Self::At(position));
        }
        match Upper::of(&word).as_bytes() {
            b"LATEST" => Ok(Self::Latest),
            b"MAP" => Self::parse_map(args, read),
            _ => Err(ParseError::InvalidFrom { word: Quoted::new(&word) }),
        }
    }

    fn parse_map(
        args: &mut Args<'_>,
        read: impl Fn(Bytes) -> Result<Name, EntryErrorFn>,
    ) -> Result<Self, ParseError> {
        // The first argument after `MAP` is always an entry. After that, a keyword ends the list.
        let mut entries = vec![parse_entry(args.value("MAP")?.to_bytes(), &read)?];
        while let Some(word) = args.peek()
            && !is_keyword(Upper::of(&word).as_bytes())
        {
            entries.push(parse_entry(args.word()?.to_bytes(), &read)?);
        }
        let mut default = None;
        while args.peek().is_some_and(|word| Upper::of(&word).as_bytes() == b"DEFAULT") {
            args.word()?;
            let fault = |word| ParseError::InvalidNumber { what: "DEFAULT", word };
            let position = args.read("DEFAULT", parse_number, fault)?;
            set_once(&mut default, "DEFAULT", position)?;
        }
        Ok(Self::Map { entries, default })
    }

    pub(crate) fn encode(&self, words: &mut Words)
    where
        Name: Display,
    {
        match self {
            Self::Latest => {}
            Self::At(position) => words.option("FROM", Some(position)),
            Self::Map { entries, default } => {
                words.keyword("FROM");
                words.keyword("MAP");
                entries.iter().for_each(|(name, at)| words.text(format_args!("{name}={at}")));
                words.option("DEFAULT", *default);
            }
        }
    }
}

fn is_keyword(upper: &[u8]) -> bool {
    matches!(upper, b"FROM" | b"WINDOW" | b"PUSH" | b"DEFAULT" | b"LEASE" | b"TRIES")
        || matches!(upper, b"DELAY" | b"REVISIT" | b"LANES" | b"ALL" | b"DRYRUN")
        || READ_OPTIONS.contains(&upper)
        || filter_keyword(upper).is_some()
}

/// Parses a `FROM MAP` entry of the form `<name>=<number>`, splitting it at the last `=`.
fn parse_entry<Name>(
    word: Bytes,
    read: impl Fn(Bytes) -> Result<Name, EntryErrorFn>,
) -> Result<(Name, u64), ParseError> {
    let fault = || ParseError::InvalidMapEntry { word: Quoted::new(&word) };
    let at = word.iter().rposition(|byte| *byte == b'=').ok_or_else(fault)?;
    let number = word.get(at + 1..).and_then(parse_number).ok_or_else(fault)?;
    let name = read(word.slice(..at)).map_err(|fault| fault(Quoted::new(&word)))?;
    Ok((name, number))
}
