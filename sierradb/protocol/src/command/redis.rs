//! Simple Redis commands that client libraries expect, such as `PING`, `ECHO` and `SELECT`.

use crate::args::Args;
use crate::command::arguments::{parse_integer, take_remaining};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, HELP, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::request::Word;

pub(super) const CLUSTER: Spec = Spec {
    name: "CLUSTER",
    arity: -2,
    group: "cluster",
    summary: "Not supported: every node serves every partition, so clients need no hash slots.",
    arguments: &[Argument::new("word", Kind::String).multiple()],
    parse: |args| Ok(Command::Cluster(take_remaining(args))),
    ..BASE
};

pub(super) const DBSIZE: Spec = Spec {
    name: "DBSIZE",
    flags: &[Flag::ReadOnly],
    also_in: &["keyspace"],
    summary: "Returns the number of streams in the buckets that this node holds.",
    parse: |_| Ok(Command::DbSize),
    ..BASE
};

pub(super) const ECHO: Spec = Spec {
    name: "ECHO",
    flags: &[Flag::Fast, Flag::Repeatable, Flag::InTransaction],
    arity: 2,
    group: "connection",
    summary: "Returns the given message.",
    arguments: &[Argument::new("message", Kind::String)],
    parse: |args| Ok(Command::Echo(args.word()?.to_bytes())),
    ..BASE
};

pub(super) const INFO: Spec = Spec {
    name: "INFO",
    arity: -1,
    flags: &[Flag::Repeatable],
    summary: "Returns the state and statistics of the server.",
    examples: &["INFO", "INFO partitions segments"],
    arguments: &[Argument::new("section", Kind::String).optional().multiple()],
    parse: |args| Ok(Command::Info(take_remaining(args))),
    ..BASE
};

pub(super) const MODULE: Spec = Spec {
    name: "MODULE",
    arity: -2,
    flags: &[Flag::Admin],
    summary: "Exists for compatibility with Redis tools. SierraDB has no modules.",
    subcommands: &[
        Spec { parse: |_| Ok(Command::Module(ModuleQuery::Help)), ..HELP },
        Spec {
            name: "LIST",
            arity: 2,
            flags: &[Flag::Admin],
            summary: "Returns an empty list.",
            parse: |_| Ok(Command::Module(ModuleQuery::List)),
            ..BASE
        },
    ],
    ..BASE
};

pub(super) const PING: Spec = Spec {
    name: "PING",
    arity: -1,
    flags: &[Flag::Fast, Flag::InSubscriberMode, Flag::Repeatable, Flag::InTransaction],
    group: "connection",
    since: "0.3.1",
    summary: "Checks that the server is responding.",
    arguments: &[Argument::new("message", Kind::String).optional()],
    parse: parse_ping,
    ..BASE
};

pub(super) const QUIT: Spec = Spec {
    name: "QUIT",
    arity: -1,
    flags: &[Flag::NoAuth, Flag::Fast, Flag::InSubscriberMode],
    group: "connection",
    summary: "Closes the connection.",
    // As in Redis, any arguments are allowed.
    parse: |args| {
        take_remaining(args);
        Ok(Command::Quit)
    },
    ..BASE
};

pub(super) const READONLY: Spec = Spec {
    name: "READONLY",
    group: "cluster",
    summary: "Lets reads on this connection use a local replica that is up to a second behind.",
    parse: |_| Ok(Command::ReadOnly),
    ..BASE
};

pub(super) const READWRITE: Spec = Spec {
    name: "READWRITE",
    group: "cluster",
    summary: "Makes reads on this connection linearizable again.",
    parse: |_| Ok(Command::ReadWrite),
    ..BASE
};

pub(super) const RESET: Spec = Spec {
    name: "RESET",
    flags: &[Flag::NoAuth, Flag::Fast, Flag::InSubscriberMode],
    group: "connection",
    summary: "Resets the connection to its initial state.",
    parse: |_| Ok(Command::Reset),
    ..BASE
};

pub(super) const ROLE: Spec = Spec {
    name: "ROLE",
    summary: "Returns the replication role for Redis clients, which is always master.",
    parse: |_| Ok(Command::Role),
    ..BASE
};

pub(super) const SELECT: Spec = Spec {
    name: "SELECT",
    flags: &[Flag::Fast, Flag::InTransaction],
    arity: 2,
    group: "connection",
    summary: "Selects database 0, which is the only database.",
    arguments: &[Argument::new("index", Kind::Integer)],
    parse: parse_select,
    ..BASE
};

pub(super) const TIME: Spec = Spec {
    name: "TIME",
    flags: &[Flag::Fast, Flag::Repeatable, Flag::InTransaction],
    summary: "Returns the time of the server.",
    parse: |_| Ok(Command::Time),
    ..BASE
};

/// The subcommands of `MODULE`, which exists only for Redis compatibility.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModuleQuery {
    /// Lists the modules. The list is always empty.
    List,
    /// Lists the subcommands.
    Help,
}

impl ModuleQuery {
    pub(crate) fn encode(self, words: &mut Words) {
        words.keyword(match self {
            Self::List => "LIST",
            Self::Help => "HELP",
        });
    }
}

/// The argument of `SELECT`, which must be 0 because there is only one database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OnlyDatabase;

impl OnlyDatabase {
    pub(crate) fn encode(self, words: &mut Words) {
        words.text(0);
    }
}

pub(crate) fn parse_ping(args: &mut Args<'_>) -> Result<Command, ParseError> {
    let message = args.next_word().map(Word::to_bytes);
    args.finish()?;
    Ok(Command::Ping(message))
}

/// Parses `SELECT`, which accepts only database 0.
pub(crate) fn parse_select(args: &mut Args<'_>) -> Result<Command, ParseError> {
    match parse_integer(&args.word()?) {
        Some(0) => Ok(Command::Select(OnlyDatabase)),
        Some(_) => Err(ParseError::DbIndex),
        None => Err(ParseError::NotInteger),
    }
}

#[cfg(test)]
mod tests;
