//! `LATENCY`: latency spikes and histograms.

use crate::command::spec::{BASE, HELP};
use bytes::Bytes;

use crate::args::Args;
use crate::command::arguments::rest;
use crate::command::spec::{Argument, ArgumentKind as Kind, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;

/// What these entries have in common.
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

/// `LATENCY …`: how long requests take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Latency {
    /// The newest spike of each kind.
    Latest,
    /// The spikes of one kind.
    History(Bytes),
    /// Forget the spikes of these kinds, or of all.
    Reset(Vec<Bytes>),
    /// How the latencies of these commands, or of all, are spread.
    Histogram(Vec<Bytes>),
    /// What else LATENCY can do.
    Help,
}

impl Latency {
    pub(crate) fn encode(&self, words: &mut Words) {
        match self {
            Self::Latest => words.keyword("LATEST"),
            Self::History(event) => words.option_bytes("HISTORY", Some(event)),
            Self::Reset(events) => {
                words.keyword("RESET");
                words.all(events);
            }
            Self::Histogram(commands) => {
                words.keyword("HISTOGRAM");
                words.all(commands);
            }
            Self::Help => words.keyword("HELP"),
        }
    }

    pub(crate) fn parse_history(args: &mut Args<'_>) -> Result<Command, ParseError> {
        Ok(Command::Latency(Self::History(args.word()?.to_bytes())))
    }

    pub(crate) fn parse_reset(args: &mut Args<'_>) -> Result<Command, ParseError> {
        Ok(Command::Latency(Self::Reset(rest(args))))
    }

    pub(crate) fn parse_histogram(args: &mut Args<'_>) -> Result<Command, ParseError> {
        Ok(Command::Latency(Self::Histogram(rest(args))))
    }
}
