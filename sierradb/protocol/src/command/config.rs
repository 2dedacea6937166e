//! The `CONFIG` command, which shows and changes server settings.

use crate::command::spec::{BASE, HELP};
use bytes::Bytes;

use crate::args::Args;
use crate::command::arguments::take_remaining;
use crate::command::spec::{Argument, ArgumentKind as Kind, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;

pub(super) const SPEC: Spec = Spec {
    name: "CONFIG",
    arity: -2,
    flags: &[Flag::Admin],
    summary: "Shows and changes the configuration.",
    examples: &["CONFIG GET network.*", "CONFIG SET log debug"],
    subcommands: &[
        Spec {
            name: "GET",
            arity: -3,
            flags: &[Flag::Admin],
            summary: "Returns the settings that match a pattern.",
            arguments: &[Argument::new("parameter", Kind::Pattern).multiple()],
            parse: |args| Ok(Command::Config(ConfigQuery::Get(take_remaining(args)))),
            ..BASE
        },
        Spec { parse: |_| Ok(Command::Config(ConfigQuery::Help)), ..HELP },
        Spec {
            name: "RESETSTAT",
            arity: 2,
            flags: &[Flag::Admin],
            summary: "Resets the request, error, traffic and subscription counters of INFO.",
            parse: |_| Ok(Command::Config(ConfigQuery::ResetStat)),
            ..BASE
        },
        Spec {
            name: "SET",
            arity: -4,
            flags: &[Flag::Admin],
            summary: "Changes settings atomically, until the server restarts.",
            arguments: &[Argument::new(
                "data",
                Kind::Block(&[
                    Argument::new("parameter", Kind::String),
                    Argument::new("value", Kind::String),
                ]),
            )
            .multiple()],
            parse: ConfigQuery::parse_set,
            ..BASE
        },
    ],
    ..BASE
};

/// The subcommands of `CONFIG`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigQuery {
    /// Returns the settings whose names match any of these glob patterns.
    Get(Vec<Bytes>),
    /// Changes settings atomically. Each pair is a name and a value.
    Set(Vec<(Bytes, Bytes)>),
    /// Resets the statistics counters.
    ResetStat,
    /// Lists the subcommands.
    Help,
}

impl ConfigQuery {
    pub(crate) fn parse_set(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let mut settings = Vec::new();
        while let Some(name) = args.next_word() {
            settings.push((name.to_bytes(), args.word()?.to_bytes()));
        }
        Ok(Command::Config(Self::Set(settings)))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        match self {
            Self::Get(patterns) => {
                words.keyword("GET");
                words.extend(patterns);
            }
            Self::Set(settings) => {
                words.keyword("SET");
                for (name, value) in settings {
                    words.bytes(name.clone());
                    words.bytes(value.clone());
                }
            }
            Self::ResetStat => words.keyword("RESETSTAT"),
            Self::Help => words.keyword("HELP"),
        }
    }
}
