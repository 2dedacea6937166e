//! `EREAD`.

use crate::args::{Args, Upper, set_once};
use crate::command::arguments::{COUNT, FROM, PARTITION_KEY, STREAM_ID, count, number};
use crate::command::epsub::EPSub;
use crate::command::esub::ESub;
use crate::command::follow_from::FollowFrom;
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, Spec};
use crate::command::suggest::{Place, unknown_option};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::limits::SCAN_COUNT_DEFAULT;
use crate::parse_error::ParseError;
use crate::quote::Quoted;

pub(super) const SPEC: Spec = Spec {
    name: "EREAD",
    arity: -3,
    flags: &[Flag::ReadOnly],
    group: "event",
    since: "0.4.0",
    also_in: &["blocking"],
    summary: "Reads several streams or partitions from given positions. With BLOCK, waits for new events.",
    examples: &[
        "EREAD STREAMS user-1 user-2",
        "EREAD STREAMS user-1 user-2 FROM MAP user-1=10 user-2=0 BLOCK 4000",
        "EREAD PARTITIONS * FROM LATEST BLOCK 4000",
    ],
    arguments: &[
        Argument::new(
            "sources",
            Kind::OneOf(&[
                Argument::new("source", Kind::Block(&[STREAM_ID, PARTITION_KEY]))
                    .behind("STREAMS")
                    .multiple(),
                Argument::new("partitions", Kind::String).behind("PARTITIONS"),
            ]),
        ),
        FROM,
        COUNT,
        Argument::option("BYTES", "bytes", Kind::Integer),
        Argument::option("BLOCK", "milliseconds", Kind::Integer),
    ],
    parse: ERead::parse,
    ..BASE
};

/// The options of [`ERead`] besides those of subscriptions.
pub(crate) const READ_OPTIONS: [&[u8]; 3] = [b"COUNT", b"BYTES", b"BLOCK"];

/// `EREAD`: events of some streams or partitions, waiting for them if asked to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ERead {
    /// Which, and from where.
    pub sources: ReadSources,
    /// At most so many events.
    pub count: Option<u64>,
    /// Stop before so many bytes of event data, but after at least one event.
    pub bytes: Option<u64>,
    /// Wait so many milliseconds for the first event, 0 for as long as it takes; without it, do not wait.
    pub block_ms: Option<u64>,
}

impl ERead {
    /// At most so many events, the default filled in.
    pub fn count(&self) -> u64 {
        self.count.unwrap_or(SCAN_COUNT_DEFAULT)
    }

    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let kind = args.word()?;
        let mut sources = match Upper::of(&kind).as_bytes() {
            b"STREAMS" => ReadSources::Streams(ESub::parse_sources(args)?),
            b"PARTITIONS" => ReadSources::Partitions(EPSub::parse_selector(args)?),
            _ => return Err(ParseError::ReadSources { word: Quoted::new(&kind) }),
        };
        let (mut has_from, mut count, mut bytes, mut block_ms) = (false, None, None, None);
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"FROM" if has_from => return Err(ParseError::AlreadySpecified { option: "FROM" }),
                b"FROM" => {
                    sources.parse_from(args)?;
                    has_from = true;
                }
                b"COUNT" => set_once(&mut count, "COUNT", self::count(args)?)?,
                b"BYTES" => {
                    set_once(&mut bytes, "BYTES", number(args, "BYTES", "number of bytes")?)?
                }
                b"BLOCK" => {
                    let wait = number(args, "BLOCK", "number of milliseconds")?;
                    set_once(&mut block_ms, "BLOCK", wait)?;
                }
                _ => {
                    let expected = &["FROM", "COUNT", "BYTES", "BLOCK"];
                    return Err(unknown_option(args.command(), expected, &word, Place::Elsewhere));
                }
            }
        }
        if !has_from {
            sources.start_at_the_beginning();
        }
        Ok(Command::ERead(Self { sources, count, bytes, block_ms }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        let is_latest = match &self.sources {
            ReadSources::Streams(streams) => {
                words.keyword("STREAMS");
                streams.encode(words);
                streams.from == FollowFrom::Latest
            }
            ReadSources::Partitions(partitions) => {
                words.keyword("PARTITIONS");
                partitions.encode(words);
                partitions.from == FollowFrom::Latest
            }
        };
        // The default of subscriptions, which they leave out, is not the one here.
        words.option("FROM", is_latest.then_some("LATEST"));
        words.option("COUNT", self.count);
        words.option("BYTES", self.bytes);
        words.option("BLOCK", self.block_ms);
    }
}

/// What an [`ERead`] reads: the words of a subscription, which has no window and no frames here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadSources {
    /// Streams, by version.
    Streams(ESub),
    /// Partitions, by sequence.
    Partitions(EPSub),
}

impl ReadSources {
    fn parse_from(&mut self, args: &mut Args<'_>) -> Result<(), ParseError> {
        match self {
            Self::Streams(streams) => streams.parse_from(args),
            Self::Partitions(partitions) => partitions.parse_from(args),
        }
    }

    fn start_at_the_beginning(&mut self) {
        match self {
            Self::Streams(streams) => streams.from = FollowFrom::At(0),
            Self::Partitions(partitions) => partitions.from = FollowFrom::At(0),
        }
    }
}

#[cfg(test)]
mod tests;
