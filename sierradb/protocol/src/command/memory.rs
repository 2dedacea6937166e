//! `MEMORY`: memory use and stream sizes.

use crate::args::{Args, Upper, parse_number};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, HELP, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::stream_id::StreamId;

const ADMIN: Spec = Spec { flags: &[Flag::Admin], ..BASE };

pub(super) const SPEC: Spec = Spec {
    name: "MEMORY",
    arity: -2,
    summary: "Reports memory use and stream sizes.",
    examples: &["MEMORY USAGE user-123"],
    subcommands: &[
        Spec { parse: |_| Ok(Command::Memory(Memory::Help)), ..HELP },
        Spec {
            name: "STATS",
            arity: 2,
            summary: "Returns the memory use of the server.",
            parse: |_| Ok(Command::Memory(Memory::Stats)),
            ..ADMIN
        },
        Spec {
            name: "USAGE",
            arity: -3,
            summary: "Estimates the size of a stream in bytes.",
            arguments: &[
                Argument::new("stream_id", Kind::String),
                Argument::option("SAMPLES", "count", Kind::Integer),
            ],
            parse: Memory::parse_usage,
            ..ADMIN
        },
    ],
    ..ADMIN
};

/// The default number of events that `MEMORY USAGE` samples.
pub const MEMORY_SAMPLES: u64 = 5;

/// The subcommands of `MEMORY`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Memory {
    /// Estimates the size of a stream in bytes.
    Usage {
        /// The stream to measure.
        stream_id: StreamId,
        /// The number of events to sample. 0 means all.
        samples: Option<u64>,
    },
    /// Returns the memory use of the server process.
    Stats,
    /// Lists the subcommands.
    Help,
}

impl Memory {
    pub(crate) fn parse_usage(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let stream_id = args.stream_id()?;
        let samples = match args.next_word() {
            None => None,
            Some(word) if Upper::of(&word).as_bytes() == b"SAMPLES" => {
                let count = args.next_word().ok_or(ParseError::Syntax)?;
                Some(parse_number(&count).ok_or(ParseError::NotInteger)?)
            }
            Some(_) => return Err(ParseError::Syntax),
        };
        args.finish()?;
        Ok(Command::Memory(Self::Usage { stream_id, samples }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        match self {
            Self::Usage { stream_id, samples } => {
                words.option_bytes("USAGE", Some(&stream_id.to_bytes()));
                words.option("SAMPLES", *samples);
            }
            Self::Stats => words.keyword("STATS"),
            Self::Help => words.keyword("HELP"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::SlowLog;
    use crate::command::test_support::*;

    #[test]
    fn slowlog_latency_and_memory_commands_round_trip() {
        for line in [
            "SLOWLOG GET 10",
            "SLOWLOG GET -1",
            "SLOWLOG LEN",
            "SLOWLOG RESET",
            "SLOWLOG HELP",
            "LATENCY LATEST",
            "LATENCY HISTORY command",
            "LATENCY RESET",
            "LATENCY RESET command",
            "LATENCY HISTOGRAM",
            "LATENCY HISTOGRAM eappend ping",
            "LATENCY HELP",
            "MEMORY USAGE s",
            "MEMORY USAGE s SAMPLES 0",
            "MEMORY STATS",
            "MEMORY HELP",
        ] {
            let command = parsed(line);
            assert_round_trip(&command);
            assert_eq!(command.to_args(), words(line), "{line}");
        }
        assert_eq!(parsed("SLOWLOG GET"), Command::SlowLog(SlowLog::Get(10)));
    }

    #[test]
    fn slowlog_and_memory_parse_errors_use_the_same_messages_as_redis() {
        assert_eq!(refused("SLOWLOG GET x"), "ERR value is not an integer or out of range");
        assert_eq!(refused("MEMORY USAGE s SAMPLES"), "ERR syntax error");
        assert_eq!(refused("MEMORY USAGE s x 1"), "ERR syntax error");
        assert_eq!(refused("MEMORY DOCTOR"), "ERR unknown subcommand 'DOCTOR'. Try MEMORY HELP.");
    }
}
