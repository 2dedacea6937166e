//! `EALL`.

use crate::args::{Args, Upper, set_once};
use crate::command::arguments::{COUNT, CURSOR, count, cursor};
use crate::command::spec::{Argument, BASE, Flag, Spec};
use crate::command::suggest::{Place, unknown_option};
use crate::command::table::{AnyCommand, Command};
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
    examples: &["EALL 0 COUNT 500", "EALL 0 ORDERED COUNT 500"],
    arguments: &[CURSOR, Argument::token("ORDERED", "ordered").optional(), COUNT],
    parse_any: Some(EAll::parse),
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

/// `EALL … ORDERED`: the events of all partitions in one order, which is the same in every replay.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EAllOrdered {
    /// The other arguments.
    pub all: EAll,
}

impl EAllOrdered {
    /// Returns the ordered form of `all`.
    pub fn new(all: EAll) -> Self {
        Self { all }
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        self.all.encode(words);
        words.keyword("ORDERED");
    }
}

impl EAll {
    /// At most so many events, the default filled in.
    pub fn count(&self) -> u64 {
        self.count.unwrap_or(SCAN_COUNT_DEFAULT)
    }

    fn parse(args: &mut Args<'_>) -> Result<AnyCommand, ParseError> {
        let cursor = cursor(args)?;
        let (mut count, mut ordered) = (None, None);
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"COUNT" => set_once(&mut count, "COUNT", self::count(args)?)?,
                b"ORDERED" => set_once(&mut ordered, "ORDERED", ())?,
                _ => {
                    let expected = &["ORDERED", "COUNT"];
                    return Err(unknown_option(args.command(), expected, &word, Place::Elsewhere));
                }
            }
        }
        let all = Self { cursor, count };
        Ok(match ordered {
            Some(()) => AnyCommand::EAllOrdered(EAllOrdered { all }),
            None => Command::EAll(all).into(),
        })
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.text(&self.cursor);
        words.option("COUNT", self.count);
    }
}
