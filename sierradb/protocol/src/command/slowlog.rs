//! `SLOWLOG`: the log of slow requests.

use crate::args::{Args, parse_number};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, HELP, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;

const ADMIN: Spec = Spec { flags: &[Flag::Admin], ..BASE };

pub(super) const SPEC: Spec = Spec {
    name: "SLOWLOG",
    arity: -2,
    summary: "Inspects the log of slow requests.",
    examples: &["SLOWLOG GET 5"],
    subcommands: &[
        Spec {
            name: "GET",
            arity: -2,
            summary: "Returns the most recent slow requests: 10 by default, all with -1.",
            arguments: &[Argument::new("count", Kind::Integer).optional()],
            parse: SlowLog::parse_get,
            ..ADMIN
        },
        Spec { parse: |_| Ok(Command::SlowLog(SlowLog::Help)), ..HELP },
        Spec {
            name: "LEN",
            arity: 2,
            summary: "Returns the number of entries in the slow log.",
            parse: |_| Ok(Command::SlowLog(SlowLog::Len)),
            ..ADMIN
        },
        Spec {
            name: "RESET",
            arity: 2,
            summary: "Clears the slow log.",
            parse: |_| Ok(Command::SlowLog(SlowLog::Reset)),
            ..ADMIN
        },
    ],
    ..ADMIN
};

const GET_DEFAULT_COUNT: i64 = 10;

/// The subcommands of `SLOWLOG`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlowLog {
    /// Returns up to this many of the newest entries, or all for -1.
    Get(i64),
    /// Returns the number of entries.
    Len,
    /// Clears the log.
    Reset,
    /// Lists the subcommands.
    Help,
}

impl SlowLog {
    pub(crate) fn parse_get(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let count = match args.next_word() {
            None => GET_DEFAULT_COUNT,
            Some(word) if &*word == b"-1" => -1,
            Some(word) => {
                let number = parse_number(&word).ok_or(ParseError::NotInteger)?;
                i64::try_from(number).map_err(|_range| ParseError::NotInteger)?
            }
        };
        Ok(Command::SlowLog(Self::Get(count)))
    }

    pub(crate) fn encode(self, words: &mut Words) {
        match self {
            Self::Get(count) => {
                words.keyword("GET");
                words.text(count);
            }
            Self::Len => words.keyword("LEN"),
            Self::Reset => words.keyword("RESET"),
            Self::Help => words.keyword("HELP"),
        }
    }
}
