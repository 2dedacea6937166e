//! The `EPSEEK` command, which finds a position in a partition by timestamp.

use crate::args::Args;
use crate::command::arguments::{PARTITION, TIME, parse_partition, parse_time_and_key};
use crate::command::spec::{BASE, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::partition::PartitionSelector;

pub(super) const SPEC: Spec = Spec {
    name: "EPSEEK",
    arity: 4,
    flags: &[Flag::ReadOnly],
    group: "event",
    since: "0.4.0",
    summary: "Finds the first event of a partition with a timestamp at or after the given time, even if timestamps are out of order.",
    examples: &["EPSEEK 21 TIME 1729247400000"],
    arguments: &[PARTITION, TIME],
    parse: EPSeek::parse,
    ..BASE
};

/// `EPSEEK`: returns the sequence of a partition's first event with a timestamp at or after the given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EPSeek {
    /// The partition to search.
    pub partition: PartitionSelector,
    /// The time to seek to, in milliseconds since the Unix epoch.
    pub timestamp_ms: u64,
}

impl EPSeek {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let partition = parse_partition(args)?;
        let (time, _) = parse_time_and_key(args, &["TIME"])?;
        let timestamp_ms = time.ok_or(ParseError::MissingOption { option: "TIME" })?;
        Ok(Command::EPSeek(Self { partition, timestamp_ms }))
    }

    pub(crate) fn encode(self, words: &mut Words) {
        words.text(self.partition);
        words.option("TIME", Some(self.timestamp_ms));
    }
}
