//! The `COMMAND` command, which describes the commands that the server supports.

use crate::command::spec::{BASE, HELP};
use bytes::Bytes;

use crate::args::{Args, Upper};
use crate::command::arguments::take_remaining;
use crate::command::spec::{Argument, ArgumentKind as Kind, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;

const COMMAND_NAME: Argument = Argument::new("command_name", Kind::String).optional().multiple();

pub(super) const SPEC: Spec = Spec {
    name: "COMMAND",
    arity: -1,
    flags: &[],
    summary: "Describes the commands that the server supports.",
    subcommands: &[
        Spec {
            name: "COUNT",
            arity: 2,
            summary: "Returns the number of commands.",
            parse: |_| Ok(Command::Command(CommandQuery::Count)),
            ..BASE
        },
        Spec {
            name: "DOCS",
            arity: -2,
            flags: &[],
            summary: "Returns the documentation of commands.",
            arguments: &[COMMAND_NAME],
            parse: |args| Ok(Command::Command(CommandQuery::Docs(take_remaining(args)))),
            ..BASE
        },
        Spec { parse: |_| Ok(Command::Command(CommandQuery::Help)), ..HELP },
        Spec {
            name: "INFO",
            arity: -2,
            flags: &[],
            summary: "Returns the arity, flags and ACL categories of commands.",
            arguments: &[COMMAND_NAME],
            parse: |args| Ok(Command::Command(CommandQuery::Info(take_remaining(args)))),
            ..BASE
        },
        Spec {
            name: "LIST",
            arity: -2,
            flags: &[],
            summary: "Lists the names of commands and subcommands.",
            arguments: &[Argument::new(
                "filterby",
                Kind::Block(&[Argument::new("pattern", Kind::Pattern).with_token("PATTERN")]),
            )
            .with_token("FILTERBY")
            .optional()],
            parse: CommandQuery::parse_list,
            ..BASE
        },
    ],
    parse: |_| Ok(Command::Command(CommandQuery::All)),
    ..BASE
};

/// `COMMAND` and its subcommands, which describe the supported commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandQuery {
    /// `COMMAND` without a subcommand, which describes all commands.
    All,
    /// Returns the number of commands.
    Count,
    /// Lists command names.
    List {
        /// A glob pattern that the names must match.
        pattern: Option<Bytes>,
    },
    /// Describes the named commands, or all commands if the list is empty.
    Info(Vec<Bytes>),
    /// Returns the documentation of the named commands, or of all commands if the list is empty.
    Docs(Vec<Bytes>),
    /// Lists the subcommands.
    Help,
}

impl CommandQuery {
    pub(crate) fn parse_list(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let Some(word) = args.next_word() else {
            return Ok(Command::Command(Self::List { pattern: None }));
        };
        let is = |word: &[u8], keyword: &[u8]| Upper::of(word).as_bytes() == keyword;
        let kind = args.next_word().ok_or(ParseError::Syntax)?;
        let pattern = args.next_word().ok_or(ParseError::Syntax)?;
        if !is(&word, b"FILTERBY") || !is(&kind, b"PATTERN") || !args.is_empty() {
            return Err(ParseError::Syntax);
        }
        Ok(Command::Command(Self::List { pattern: Some(pattern.to_bytes()) }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        match self {
            Self::All => {}
            Self::Count => words.keyword("COUNT"),
            Self::List { pattern } => {
                words.keyword("LIST");
                if let Some(pattern) = pattern {
                    words.keyword("FILTERBY");
                    words.option_bytes("PATTERN", Some(pattern));
                }
            }
            Self::Info(names) => {
                words.keyword("INFO");
                words.extend(names);
            }
            Self::Docs(names) => {
                words.keyword("DOCS");
                words.extend(names);
            }
            Self::Help => words.keyword("HELP"),
        }
    }
}
