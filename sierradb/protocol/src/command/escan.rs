//! `ESCAN`.

use uuid::Uuid;

use crate::args::{Args, Upper, set_once};
use crate::command::arguments::{COUNT, PARTITION_KEY, REV, STREAM_ID, count};
use crate::command::event_range::{encode_range, range};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, Spec};
use crate::command::suggest::{Place, unknown_option};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::limits::SCAN_COUNT_DEFAULT;
use crate::parse_error::ParseError;
use crate::range::Range;
use crate::stream_id::StreamId;

pub(super) const SPEC: Spec = Spec {
    name: "ESCAN",
    arity: -2,
    flags: &[Flag::ReadOnly],
    group: "event",
    since: "0.3.1",
    summary: "Reads the events of a stream, optionally within an inclusive range of versions.",
    examples: &[
        "ESCAN user-123",
        "ESCAN user-123 - +",
        "ESCAN user-123 0 100 COUNT 50",
        "ESCAN user-123 + - COUNT 1",
    ],
    arguments: &[
        STREAM_ID,
        Argument::new(
            "range",
            Kind::Block(&[
                Argument::new("start_version", Kind::String),
                Argument::new("end_version", Kind::String),
            ]),
        )
        .optional(),
        PARTITION_KEY,
        COUNT,
        REV,
    ],
    parse: EScan::parse,
    ..BASE
};

/// `ESCAN`: events of a stream by version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EScan {
    /// The stream.
    pub stream_id: StreamId,
    /// Versions, both ends inclusive.
    pub range: Range,
    /// From the last to the first.
    pub is_reversed: bool,
    /// The key; without one the default key of the stream.
    pub partition_key: Option<Uuid>,
    /// At most so many events; 0 asks only whether there are any.
    pub count: Option<u64>,
}

impl EScan {
    /// At most so many events, the default filled in.
    pub fn count(&self) -> u64 {
        self.count.unwrap_or(SCAN_COUNT_DEFAULT)
    }

    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let stream_id = args.stream_id()?;
        let (range, is_swapped) = range(args, "version")?;
        let (mut partition_key, mut count, mut reversed) = (None, None, None);
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"PARTITION_KEY" => {
                    let key = args.uuid("PARTITION_KEY", "partition key")?;
                    set_once(&mut partition_key, "PARTITION_KEY", key)?;
                }
                b"COUNT" => set_once(&mut count, "COUNT", self::count(args)?)?,
                b"REV" => set_once(&mut reversed, "REV", ())?,
                _ => {
                    let expected = &["PARTITION_KEY", "COUNT", "REV"];
                    return Err(unknown_option(args.command(), expected, &word, Place::Elsewhere));
                }
            }
        }
        let is_reversed = is_swapped || reversed.is_some();
        Ok(Command::EScan(Self { stream_id, range, is_reversed, partition_key, count }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.bytes(self.stream_id.to_bytes());
        encode_range(self.range, words);
        words.option("PARTITION_KEY", self.partition_key);
        words.option("COUNT", self.count);
        if self.is_reversed {
            words.keyword("REV");
        }
    }
}

#[cfg(test)]
mod tests;
