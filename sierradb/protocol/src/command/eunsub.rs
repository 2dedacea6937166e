//! The `EUNSUB` command, which ends a subscription.

use uuid::Uuid;

use crate::args::Args;
use crate::command::arguments::{SUBSCRIPTION_ID, parse_subscription_id};
use crate::command::spec::{BASE, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;

pub(super) const SPEC: Spec = Spec {
    name: "EUNSUB",
    arity: 2,
    flags: &[Flag::PubSub],
    group: "subscription",
    since: "0.4.0",
    summary: "Ends a subscription.",
    examples: &["EUNSUB 550e8400-e29b-41d4-a716-446655440000"],
    arguments: &[SUBSCRIPTION_ID],
    parse: EUnsub::parse,
    ..BASE
};

/// `EUNSUB`: end a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EUnsub {
    /// The subscription to end.
    pub subscription_id: Uuid,
}

impl EUnsub {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        Ok(Command::EUnsub(Self { subscription_id: parse_subscription_id(args)? }))
    }

    pub(crate) fn encode(self, words: &mut Words) {
        words.text(self.subscription_id);
    }
}
