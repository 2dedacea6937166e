//! The `EALL` command, which pages through the events of all partitions.

use crate::args::{Args, Upper, set_once};
use crate::command::arguments::{BLOCK, BYTES, COUNT, CURSOR, ReadLimits, cursor};
use crate::command::filter_options::{FILTER, FilterOptions, encode_filter};
use crate::command::spec::{Argument, BASE, Flag, Spec};
use crate::command::suggest::{ArgPosition, unknown_option};
use crate::command::table::{AnyCommand, Command};
use crate::command::words::Words;
use crate::cursor::Cursor;
use crate::filter::Filter;
use crate::limits::SCAN_COUNT_DEFAULT;
use crate::parse_error::ParseError;

pub(super) const SPEC: Spec = Spec {
    name: "EALL",
    arity: -2,
    flags: &[Flag::ReadOnly],
    group: "event",
    since: "0.4.0",
    summary: "Reads the events of all partitions, one page at a time. Start with cursor 0.",
    examples: &[
        "EALL 0 COUNT 500",
        "EALL 0 ORDERED COUNT 500",
        "EALL 0 PREFIX order- NAME OrderPlaced OR TAG urgent",
    ],
    arguments: &[
        CURSOR,
        Argument::token("ORDERED", "ordered").optional(),
        FILTER,
        COUNT,
        BYTES,
        BLOCK,
    ],
    parse_any: Some(EAll::parse),
    ..BASE
};

/// `EALL`: reads the events of all partitions, one page at a time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EAll {
    /// The position to continue from.
    pub cursor: Cursor,
    /// The maximum number of events to return.
    pub count: Option<u64>,
}

/// `EALL … ORDERED`: reads the events of all partitions in a global order, which is the same in every replay.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EAllOrdered {
    /// The underlying `EALL` request, with its cursor and page size.
    pub all: EAll,
}

/// `EALL` with a filter, `BYTES` or `BLOCK`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EAllFiltered {
    /// The underlying `EALL` request, with its cursor and page size.
    pub all: EAll,
    /// Selects the events to return.
    pub filter: Filter,
    /// Whether events are returned in global order, as with [`EAllOrdered`].
    pub is_ordered: bool,
    /// The maximum bytes of event data. The first event is returned even if it is larger.
    pub bytes: Option<u64>,
    /// How long to wait for the first event, in milliseconds. With 0 the wait has no limit, and with `None` there is no wait.
    pub block_ms: Option<u64>,
}

impl EAllFiltered {
    /// Creates an unordered read that does not block.
    pub fn new(all: EAll, filter: Filter) -> Self {
        Self { all, filter, is_ordered: false, bytes: None, block_ms: None }
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        self.all.encode(words);
        if self.is_ordered {
            words.keyword("ORDERED");
        }
        encode_filter(&self.filter, words);
        words.option("BYTES", self.bytes);
        words.option("BLOCK", self.block_ms);
    }
}

impl EAllOrdered {
    /// Creates the `EALL … ORDERED` request with the same cursor and count as `all`.
    pub fn new(all: EAll) -> Self {
        Self { all }
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        self.all.encode(words);
        words.keyword("ORDERED");
    }
}

impl EAll {
    /// Returns the requested count, or the default.
    pub fn count(&self) -> u64 {
        self.count.unwrap_or(SCAN_COUNT_DEFAULT)
    }

    fn parse(args: &mut Args<'_>) -> Result<AnyCommand, ParseError> {
        let cursor = cursor(args)?;
        let (mut limits, mut filter, mut ordered) =
            (ReadLimits::default(), FilterOptions::default(), None);
        while let Some(word) = args.next_word() {
            let upper = Upper::of(&word);
            let option = upper.as_bytes();
            if option == b"ORDERED" {
                set_once(&mut ordered, "ORDERED", ())?;
            } else if !limits.take(option, args)? && !filter.take(option, args)? {
                let expected = &[
                    "ORDERED",
                    "NAME",
                    "PREFIX",
                    "TAG",
                    "OR",
                    "SINCE",
                    "NOPAYLOAD",
                    "COUNT",
                    "BYTES",
                    "BLOCK",
                ];
                return Err(unknown_option(
                    args.command(),
                    expected,
                    &word,
                    ArgPosition::Elsewhere,
                ));
            }
        }
        let (ReadLimits { count, bytes, block_ms }, filter) = (limits, filter.finish()?);
        let all = Self { cursor, count };
        if !filter.is_empty() || bytes.is_some() || block_ms.is_some() {
            let is_ordered = ordered.is_some();
            return Ok(AnyCommand::EAllFiltered(EAllFiltered {
                all,
                filter,
                is_ordered,
                bytes,
                block_ms,
            }));
        }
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
