//! The `EGET` command, which looks up an event by its id.

use uuid::Uuid;

use crate::args::Args;
use crate::command::arguments::{WITHPOSITION, set_flag_once};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, Spec};
use crate::command::suggest::unknown_option;
use crate::command::table::{AnyCommand, Command};
use crate::command::words::Words;
use crate::id::parse_uuid;
use crate::parse_error::ParseError;
use crate::quote::Quoted;

pub(super) const SPEC: Spec = Spec {
    name: "EGET",
    arity: -2,
    flags: &[Flag::ReadOnly],
    group: "event",
    since: "0.3.1",
    summary: "Returns the event with the given id.",
    examples: &["EGET 550e8400-e29b-41d4-a716-446655440000"],
    arguments: &[Argument::new("event_id", Kind::String), WITHPOSITION],
    parse_any: Some(EGet::parse),
    ..BASE
};

/// `EGET`: returns one event by its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EGet {
    /// The id to look up. Any UUID version is accepted.
    pub event_id: Uuid,
}

impl EGet {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<AnyCommand, ParseError> {
        let word = args.word()?;
        let invalid = || ParseError::InvalidUuid { what: "event id", word: Quoted::new(&word) };
        let event_id = parse_uuid(&word).ok_or_else(invalid)?;
        let (get, mut with_position) = (Self { event_id }, false);
        while let Some(word) = args.next_word() {
            if !word.eq_ignore_ascii_case(b"WITHPOSITION") {
                return Err(unknown_option(SPEC.name, &["WITHPOSITION"], &word));
            }
            set_flag_once(&mut with_position, "WITHPOSITION")?;
        }
        Ok(if with_position {
            AnyCommand::EGetPositioned(EGetPositioned { get })
        } else {
            Command::EGet(get).into()
        })
    }

    pub(crate) fn encode(self, words: &mut Words) {
        words.text(self.event_id);
    }
}

/// `EGET … WITHPOSITION`: returns one event with its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct EGetPositioned {
    /// The underlying `EGET` request.
    pub get: EGet,
}

impl EGetPositioned {
    /// Creates the request for the same event as `get`.
    pub fn new(get: EGet) -> Self {
        Self { get }
    }

    pub(crate) fn encode(self, words: &mut Words) {
        self.get.encode(words);
        words.keyword("WITHPOSITION");
    }
}
