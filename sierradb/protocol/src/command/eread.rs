//! The `EREAD` command, which reads from several streams or partitions, or from one partition key.

use crate::args::{Args, Upper};
use crate::command::arguments::{
    BLOCK, BYTES, COUNT, FROM, KEY_NAME, KEY_UUID, REV, ReadLimits, STREAM_ID, STREAM_KEY, WHOLE,
    check_reversed, parse_key_name, parse_key_uuid, set_flag_once,
};
use crate::command::epsub::EPSub;
use crate::command::eread_filtered::{EReadFiltered, FilteredSources, parse_key_start};
use crate::command::esub::ESub;
use crate::command::filter_options::{FILTER, FilterOptions, filter_keyword};
use crate::command::follow_from::FollowFrom;
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, Spec};
use crate::command::suggest::unknown_option;
use crate::command::table::{AnyCommand, Command};
use crate::command::words::Words;
use crate::key::Key;
use crate::parse_error::ParseError;
use crate::quote::Quoted;

pub(super) const SPEC: Spec = Spec {
    name: "EREAD",
    arity: -3,
    flags: &[Flag::ReadOnly],
    group: "event",
    since: "0.4.0",
    also_in: &["blocking"],
    summary: "Reads several streams or partitions, or the events of one key, from given positions. With BLOCK, waits for new events.",
    examples: &[
        "EREAD STREAMS user-1 user-2",
        "EREAD STREAMS user-1 user-2 FROM MAP user-1=10 user-2=0 BLOCK 4000",
        "EREAD PARTITIONS * FROM LATEST BLOCK 4000",
        "EREAD PARTITIONS * NAME OrderPlaced NAME OrderPaid",
        "EREAD KEY school TAG course:7",
        "EREAD KEY school TAG course:7 REV COUNT 1",
    ],
    arguments: &[
        Argument::new(
            "sources",
            Kind::OneOf(&[
                Argument::new("source", Kind::Block(&[STREAM_ID, STREAM_KEY]))
                    .with_token("STREAMS")
                    .multiple(),
                Argument::new("partitions", Kind::String).with_token("PARTITIONS"),
                KEY_NAME,
                KEY_UUID,
            ]),
        ),
        FROM,
        WHOLE,
        REV,
        FILTER,
        COUNT,
        BYTES,
        BLOCK,
    ],
    parse_any: Some(ERead::parse),
    ..BASE
};

/// The option keywords that [`ERead`] accepts but subscription commands do not.
pub(crate) const READ_OPTIONS: [&[u8]; 3] = [b"COUNT", b"BYTES", b"BLOCK"];

/// `EREAD`: reads from several streams or partitions, and optionally waits for new events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ERead {
    /// The streams or partitions to read, with their start positions.
    pub sources: ReadSources,
    /// The maximum number of events to return.
    pub count: Option<u64>,
    /// The maximum bytes of event data. The first event is returned even if it is larger.
    pub bytes: Option<u64>,
    /// How long to wait for the first event, in milliseconds. 0 waits forever, and `None` does not wait.
    pub block_ms: Option<u64>,
}

impl ERead {
    /// Returns the requested count, or `u64::MAX` if only the size of the reply limits it.
    pub fn count(&self) -> u64 {
        self.count.unwrap_or(u64::MAX)
    }

    fn parse(args: &mut Args<'_>) -> Result<AnyCommand, ParseError> {
        let mut sources = Sources::parse(args)?;
        let (mut limits, mut filter) = (ReadLimits::default(), FilterOptions::default());
        let (mut has_from, mut is_whole, mut is_reversed) = (false, false, false);
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"FROM" if has_from => return Err(ParseError::AlreadySpecified { option: "FROM" }),
                b"FROM" => {
                    sources.parse_from(args)?;
                    has_from = true;
                }
                b"WHOLE" => set_flag_once(&mut is_whole, sources.require_key("WHOLE")?)?,
                b"REV" => set_flag_once(&mut is_reversed, sources.require_key("REV")?)?,
                option => {
                    let takes_filter = !matches!(sources, Sources::Streams(_));
                    if !(limits.parse_option(option, args)?
                        || takes_filter && filter.parse_option(option, args)?)
                    {
                        return Err(sources.unknown_option_error(&word));
                    }
                }
            }
        }
        let (ReadLimits { count, bytes, block_ms }, filter) = (limits, filter.finish()?);
        if is_reversed {
            check_reversed(is_whole, block_ms)?;
        }
        let plain = |sources| Ok(Command::ERead(Self { sources, count, bytes, block_ms }).into());
        let sources = match sources {
            Sources::Streams(streams) => return plain(ReadSources::Streams(streams)),
            Sources::Partitions(partitions) if filter.is_empty() => {
                return plain(ReadSources::Partitions(partitions));
            }
            Sources::Partitions(partitions) => FilteredSources::Partitions(partitions),
            Sources::Key(key, from) => {
                FilteredSources::Key { key, from: from.filter(|_| has_from || !is_reversed) }
            }
        };
        let read = EReadFiltered { sources, filter, count, bytes, block_ms, is_whole, is_reversed };
        Ok(AnyCommand::EReadFiltered(read))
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
        // Encode `FROM LATEST` explicitly. The subscription encoders above omit it because it is their default, whereas
        // `EREAD` defaults to `FROM 0`.
        words.option("FROM", is_latest.then_some("LATEST"));
        words.option("COUNT", self.count);
        words.option("BYTES", self.bytes);
        words.option("BLOCK", self.block_ms);
    }
}

/// The streams or partitions that an [`ERead`] reads. The variants reuse the subscription request types, whose `window`
/// and `push` fields do not apply to reads.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadSources {
    /// Reads from streams. The start positions are stream versions.
    Streams(ESub),
    /// Reads from partitions. The start positions are partition sequences.
    Partitions(EPSub),
}

/// The streams, partitions or partition key that an `EREAD` request reads. Used only during parsing.
enum Sources {
    Streams(ESub),
    Partitions(EPSub),
    Key(Key, Option<u64>),
}

impl Sources {
    /// Parses the streams, partitions or key to read. Their start position is 0 unless a later `FROM` overrides it.
    fn parse(args: &mut Args<'_>) -> Result<Self, ParseError> {
        let kind = args.word()?;
        Ok(match Upper::of(&kind).as_bytes() {
            b"STREAMS" => {
                Self::Streams(ESub { from: FollowFrom::At(0), ..ESub::parse_sources(args)? })
            }
            b"PARTITIONS" => {
                Self::Partitions(EPSub { from: FollowFrom::At(0), ..EPSub::parse_selector(args)? })
            }
            b"KEY" => Self::Key(parse_key_name(args)?, Some(0)),
            b"PARTITION_KEY" => Self::Key(parse_key_uuid(args)?, Some(0)),
            _ => return Err(ParseError::ReadSources { word: Quoted::new(&kind) }),
        })
    }

    fn parse_from(&mut self, args: &mut Args<'_>) -> Result<(), ParseError> {
        match self {
            Self::Streams(streams) => streams.parse_from(args)?,
            Self::Partitions(partitions) => partitions.parse_from(args)?,
            Self::Key(_, from) => *from = parse_key_start(args)?,
        }
        Ok(())
    }

    /// Returns `option`, or an error unless the request reads a key.
    fn require_key(&self, option: &'static str) -> Result<&'static str, ParseError> {
        match self {
            Self::Key(..) => Ok(option),
            Self::Streams(_) | Self::Partitions(_) => {
                Err(ParseError::OptionNeeds { option, needed: "EREAD KEY or EREAD PARTITION_KEY" })
            }
        }
    }

    fn unknown_option_error(&self, word: &[u8]) -> ParseError {
        let expected: &[&str] = match (self, filter_keyword(Upper::of(word).as_bytes())) {
            (Self::Streams(_), Some(option)) => return ParseError::FilterWithStreams { option },
            (Self::Streams(_), None) => &["FROM", "COUNT", "BYTES", "BLOCK"],
            (Self::Key(..), _) => &[
                "FROM",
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
            ],
            (Self::Partitions(_), _) => &[
                "FROM",
                "NAME",
                "PREFIX",
                "TAG",
                "OR",
                "SINCE",
                "NOPAYLOAD",
                "COUNT",
                "BYTES",
                "BLOCK",
            ],
        };
        unknown_option(SPEC.name, expected, word)
    }
}

#[cfg(test)]
mod tests;
