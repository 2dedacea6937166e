//! `LATENCY`: latency spikes and histograms.

use crate::command::spec::{BASE, HELP};
use bytes::Bytes;

use crate::args::Args;
use crate::command::arguments::take_remaining;
use crate::command::spec::{Argument, ArgumentKind as Kind, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;

const ADMIN: Spec = Spec { flags: &[Flag::Admin], ..BASE };

pub(super) const SPEC: Spec = Spec {
    name: "LATENCY",
    arity: -2,
    summary: "Reports request latencies.",
    examples: &["LATENCY HISTOGRAM eappend"],
    subcommands: &[
        Spec { parse: |_| Ok(Command::Latency(Latency::Help)), ..HELP },
        Spec {
            name: "HISTOGRAM",
            arity: -2,
            summary: "Returns a cumulative latency histogram for each command, in microseconds.",
            arguments: &[Argument::new("command", Kind::String).optional().multiple()],
            parse: Latency::parse_histogram,
            ..ADMIN
        },
        Spec {
            name: "HISTORY",
            arity: 3,
            summary: "Returns recent latency spikes, one per second. The only event is `command`.",
            arguments: &[Argument::new("event", Kind::String)],
            parse: Latency::parse_history,
            ..ADMIN
        },
        Spec {
            name: "LATEST",
            arity: 2,
            summary: "Returns the latest latency spike.",
            parse: |_| Ok(Command::Latency(Latency::Latest)),
            ..ADMIN
        },
        Spec {
            name: "RESET",
            arity: -2,
            summary: "Clears the recorded latency spikes.",
            arguments: &[Argument::new("event", Kind::String).optional().multiple()],
            parse: Latency::parse_reset,
            ..ADMIN
        },
    ],
    ..ADMIN
};

/// The subcommands of `LATENCY`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Latency {
    /// Returns the latest spike of each latency event type.
    Latest,
    /// Returns the recent spikes of one latency event type.
    History(Bytes),
    /// Clears the spikes of the given event types, or all spikes if the list is empty.
    Reset(Vec<Bytes>),
    /// Returns latency histograms for the given commands, or for all if the list is empty.
    Histogram(Vec<Bytes>),
    /// Lists the subcommands.
    Help,
}

impl Latency {
    pub(crate) fn encode(&self, words: &mut Words) {
        match self {
            Self::Latest => words.keyword("LATEST"),
            Self::History(event) => words.option_bytes("HISTORY", Some(event)),
            Self::Reset(events) => {
                words.keyword("RESET");
                words.extend(events);
            }
            Self::Histogram(commands) => {
                words.keyword("HISTOGRAM");
                words.extend(commands);
            }
            Self::Help => words.keyword("HELP"),
        }
    }

    pub(crate) fn parse_history(args: &mut Args<'_>) -> Result<Command, ParseError> {
        Ok(Command::Latency(Self::History(args.word()?.to_bytes())))
    }

    pub(crate) fn parse_reset(args: &mut Args<'_>) -> Result<Command, ParseError> {
        Ok(Command::Latency(Self::Reset(take_remaining(args))))
    }

    pub(crate) fn parse_histogram(args: &mut Args<'_>) -> Result<Command, ParseError> {
        Ok(Command::Latency(Self::Histogram(take_remaining(args))))
    }
}
