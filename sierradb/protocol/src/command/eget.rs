//! The `EGET` command, which looks up an event by its id.

use uuid::Uuid;

use crate::args::Args;
use crate::command::arguments::{WITHPOSITION, set_flag_once};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, Spec};
use crate::command::suggest::unknown_option;
use crate::command::table::Command;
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
    parse: EGet::parse,
    ..BASE
};

/// `EGET`: returns one event by its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EGet {
    /// The id to look up. Any UUID version is accepted.
    pub event_id: Uuid,
    /// Whether the event ends with its position.
    pub with_position: bool,
}

impl EGet {
    /// Creates the request without options.
    pub fn new(event_id: Uuid) -> Self {
        Self { event_id, with_position: false }
    }

    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let word = args.word()?;
        let invalid = || ParseError::InvalidUuid { what: "event id", word: Quoted::new(&word) };
        let mut get = Self::new(parse_uuid(&word).ok_or_else(invalid)?);
        while let Some(word) = args.next_word() {
            if !word.eq_ignore_ascii_case(b"WITHPOSITION") {
                return Err(unknown_option(SPEC.name, &["WITHPOSITION"], &word));
            }
            set_flag_once(&mut get.with_position, "WITHPOSITION")?;
        }
        Ok(Command::EGet(get))
    }

    pub(crate) fn encode(self, words: &mut Words) {
        words.text(self.event_id);
        words.flag("WITHPOSITION", self.with_position);
    }
}
