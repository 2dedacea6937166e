//! `EALL`.

use crate::args::{Args, Upper, set_once};
use crate::command::arguments::{COUNT, CURSOR, count, cursor};
use crate::command::spec::{BASE, Flag, Spec};
use crate::command::suggest::{Place, unknown_option};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::cursor::Cursor;
use crate::limits::SCAN_COUNT_DEFAULT;
use crate::parse_error::ParseError;

pub(super) const SPEC: Spec = Spec {
    name: "EALL",
    arity: -2,
    flags: &[Flag::ReadOnly],
    group: "event",
    since: "0.4.0",
    summary: "Reads the events of all partitions, one page at a time. Start with cursor 0.",
    examples: &["EALL 0 COUNT 500"],
    arguments: &[CURSOR, COUNT],
    parse: EAll::parse,
    ..BASE
};

/// `EALL`: events of all partitions, page by page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EAll {
    /// Where to go on.
    pub cursor: Cursor,
    /// At most so many events.
    pub count: Option<u64>,
}

impl EAll {
    /// At most so many events, the default filled in.
    pub fn count(&self) -> u64 {
        self.count.unwrap_or(SCAN_COUNT_DEFAULT)
    }

    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let cursor = cursor(args)?;
        let mut count = None;
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"COUNT" => set_once(&mut count, "COUNT", self::count(args)?)?,
                _ => {
                    let expected = &["COUNT"];
                    return Err(unknown_option(args.command(), expected, &word, Place::Elsewhere));
                }
            }
        }
        Ok(Command::EAll(Self { cursor, count }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.text(&self.cursor);
        words.option("COUNT", self.count);
    }
}
