//! The `EPSEQ` command, which returns the sequence of a partition's last event.

use crate::args::Args;
use crate::command::arguments::{PARTITION, parse_partition};
use crate::command::spec::{BASE, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::partition::PartitionSelector;

pub(super) const SPEC: Spec = Spec {
    name: "EPSEQ",
    arity: 2,
    flags: &[Flag::ReadOnly],
    group: "event",
    since: "0.3.1",
    summary: "Returns the sequence of the last event of a partition.",
    examples: &["EPSEQ 21"],
    arguments: &[PARTITION],
    parse: EPSeq::parse,
    ..BASE
};

/// `EPSEQ`: returns the sequence number of the last event in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EPSeq {
    /// The partition to query.
    pub partition: PartitionSelector,
}

impl EPSeq {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        Ok(Command::EPSeq(Self { partition: parse_partition(args)? }))
    }

    pub(crate) fn encode(self, words: &mut Words) {
        words.text(self.partition);
    }
}
