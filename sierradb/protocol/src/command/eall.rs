//! The `EALL` command, which pages through the events of all partitions.

use crate::args::{Args, Upper};
use crate::command::arguments::{
    BLOCK, BYTES, COUNT, CURSOR, REV, ReadLimits, WHOLE, WITHPOSITION, check_reversed,
    parse_cursor, set_flag_once,
};
use crate::command::filter_options::{FILTER, FilterOptions, encode_filter};
use crate::command::spec::{Argument, BASE, Flag, Spec};
use crate::command::suggest::unknown_option;
use crate::command::table::{AnyCommand, Command};
use crate::command::words::Words;
use crate::cursor::Cursor;
use crate::filter::Filter;
use crate::parse_error::ParseError;
use crate::position::Position;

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
        "EALL LATEST ORDERED WITHPOSITION WHOLE BLOCK 4000",
        "EALL 0 PREFIX order- NAME OrderPlaced OR TAG urgent",
    ],
    arguments: &[
        CURSOR,
        Argument::token("ORDERED", "ordered").optional(),
        WITHPOSITION,
        WHOLE,
        REV,
        FILTER,
        COUNT,
        BYTES,
        BLOCK,
    ],
    parse_any: Some(EAll::parse),
    ..BASE
};

const OPTIONS: &[&str] = &[
    "ORDERED",
    "WITHPOSITION",
    "WHOLE",
    "REV",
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

/// `EALL` with any argument besides a cursor, `ORDERED` and `COUNT`.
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
    /// The start of the read, which replaces the cursor of `all`.
    pub start: Option<AllStart>,
    /// Whether each event ends with its position. It needs `is_ordered`.
    pub with_position: bool,
    /// Whether the reply never ends inside a transaction. It needs `is_ordered`.
    pub is_whole: bool,
    /// Whether the read returns the events before its start, newest first. It needs `is_ordered`.
    pub is_reversed: bool,
}

/// A start of `EALL` other than a cursor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AllStart {
    /// The current ends of the partitions.
    Latest,
    /// The position of an event, which the read leaves out. It needs an ordered read.
    Position(Position),
}

impl EAllFiltered {
    /// Creates an unordered read that does not block.
    pub fn new(all: EAll, filter: Filter) -> Self {
        Self {
            all,
            filter,
            is_ordered: false,
            bytes: None,
            block_ms: None,
            start: None,
            with_position: false,
            is_whole: false,
            is_reversed: false,
        }
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        match self.start {
            Some(AllStart::Latest) => words.keyword("LATEST"),
            Some(AllStart::Position(position)) => words.text(position),
            None => words.text(&self.all.cursor),
        }
        words.option("COUNT", self.all.count);
        words.flag("ORDERED", self.is_ordered);
        words.flag("WITHPOSITION", self.with_position);
        words.flag("WHOLE", self.is_whole);
        words.flag("REV", self.is_reversed);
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
    /// Returns the requested count, or `u64::MAX` if only the size of the reply limits it.
    pub fn count(&self) -> u64 {
        self.count.unwrap_or(u64::MAX)
    }

    fn parse(args: &mut Args<'_>) -> Result<AnyCommand, ParseError> {
        let start = args.peek().and_then(|word| match word.eq_ignore_ascii_case(b"LATEST") {
            true => Some(AllStart::Latest),
            false => Position::from_word(&word).map(AllStart::Position),
        });
        let cursor = if start.is_some() {
            args.word().map(|_| Cursor::default())
        } else {
            parse_cursor(args)
        }?;
        let mut read = EAllFiltered::new(Self { cursor, count: None }, Filter::default());
        let (mut limits, mut filter) = (ReadLimits::default(), FilterOptions::default());
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"ORDERED" => set_flag_once(&mut read.is_ordered, "ORDERED")?,
                b"WITHPOSITION" => set_flag_once(&mut read.with_position, "WITHPOSITION")?,
                b"WHOLE" => set_flag_once(&mut read.is_whole, "WHOLE")?,
                b"REV" => set_flag_once(&mut read.is_reversed, "REV")?,
                option
                    if limits.parse_option(option, args)?
                        || filter.parse_option(option, args)? => {}
                _ => return Err(unknown_option(SPEC.name, OPTIONS, &word)),
            }
        }
        let (ReadLimits { count, bytes, block_ms }, filter) = (limits, filter.finish()?);
        read.all.count = count;
        if read.is_reversed {
            check_reversed(read.is_whole, block_ms)?;
        }
        let of_order = [
            (matches!(start, Some(AllStart::Position(_))), "a position"),
            (read.with_position, "WITHPOSITION"),
            (read.is_whole, "WHOLE"),
            (read.is_reversed, "REV"),
        ];
        let of_order =
            of_order.into_iter().find_map(|(is_given, option)| is_given.then_some(option));
        if let Some(option) = of_order.filter(|_| !read.is_ordered) {
            return Err(ParseError::OptionNeeds { option, needed: "ORDERED" });
        }
        if !filter.is_empty()
            || bytes.or(block_ms).is_some()
            || start.is_some()
            || of_order.is_some()
        {
            let read = EAllFiltered { filter, bytes, block_ms, start, ..read };
            return Ok(AnyCommand::EAllFiltered(read));
        }
        Ok(match read.is_ordered {
            true => AnyCommand::EAllOrdered(EAllOrdered { all: read.all }),
            false => Command::EAll(read.all).into(),
        })
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.text(&self.cursor);
        words.option("COUNT", self.count);
    }
}
