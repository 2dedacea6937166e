//! The `ESTREAMS` command, which lists streams.

use bytes::Bytes;

use crate::args::{Args, Upper, set_once};
use crate::command::arguments::{COUNT, CURSOR, parse_count, parse_cursor};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, Spec};
use crate::command::suggest::unknown_option;
use crate::command::table::Command;
use crate::command::words::Words;
use crate::cursor::Cursor;
use crate::parse_error::ParseError;

pub(super) const SPEC: Spec = Spec {
    name: "ESTREAMS",
    arity: -2,
    flags: &[Flag::ReadOnly],
    group: "event",
    since: "0.4.0",
    also_in: &["keyspace"],
    summary: "Lists the streams, one page at a time. Start with cursor 0.",
    examples: &["ESTREAMS 0 PREFIX user- COUNT 1000"],
    arguments: &[CURSOR, Argument::option("PREFIX", "prefix", Kind::String), COUNT],
    parse: EStreams::parse,
    ..BASE
};

/// `ESTREAMS`: lists streams, one page at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EStreams {
    /// The position to continue from.
    pub cursor: Cursor,
    /// Lists only the streams whose id starts with this prefix.
    pub prefix: Option<Bytes>,
    /// The maximum number of streams to return.
    pub count: Option<u64>,
}

impl EStreams {
    /// Returns the requested count, or `u64::MAX` if only the size of the reply limits it.
    pub fn count(&self) -> u64 {
        self.count.unwrap_or(u64::MAX)
    }

    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let cursor = parse_cursor(args)?;
        let (mut prefix, mut count) = (None, None);
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"PREFIX" => {
                    let given = args.value("PREFIX")?.to_bytes();
                    set_once(&mut prefix, "PREFIX", given)?;
                }
                b"COUNT" => set_once(&mut count, "COUNT", self::parse_count(args)?)?,
                _ => return Err(unknown_option(args.command(), &["PREFIX", "COUNT"], &word)),
            }
        }
        Ok(Command::EStreams(Self { cursor, prefix, count }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.text(&self.cursor);
        words.option_bytes("PREFIX", self.prefix.as_ref());
        words.option("COUNT", self.count);
    }
}
