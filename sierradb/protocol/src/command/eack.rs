//! The `EACK` command, which acknowledges the events of a subscription.

use uuid::Uuid;

use crate::args::{Args, parse_number};
use crate::command::arguments::{SUBSCRIPTION_ID, parse_subscription_id};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::quote::Quoted;

pub(super) const SPEC: Spec = Spec {
    name: "EACK",
    arity: 3,
    flags: &[Flag::PubSub],
    group: "subscription",
    since: "0.3.1",
    summary: "Acknowledges the events of a subscription up to a cursor.",
    examples: &["EACK 550e8400-e29b-41d4-a716-446655440000 41"],
    arguments: &[SUBSCRIPTION_ID, Argument::new("cursor", Kind::Integer)],
    parse: EAck::parse,
    ..BASE
};

/// `EACK`: acknowledges the events of a subscription up to a cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EAck {
    /// The subscription that delivered the events.
    pub subscription_id: Uuid,
    /// The cursor of the last event to acknowledge.
    pub cursor: u64,
}

impl EAck {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let subscription_id = parse_subscription_id(args)?;
        let word = args.word()?;
        let invalid = || ParseError::InvalidNumber { what: "cursor", word: Quoted::new(&word) };
        let cursor = parse_number(&word).ok_or_else(invalid)?;
        Ok(Command::EAck(Self { subscription_id, cursor }))
    }

    pub(crate) fn encode(self, words: &mut Words) {
        words.text(self.subscription_id);
        words.text(self.cursor);
    }
}
