//! The `ESINFO` command, which returns a summary of a stream.

use uuid::Uuid;

use crate::args::Args;
use crate::command::arguments::{STREAM_ID, STREAM_KEY, parse_time_and_key};
use crate::command::spec::{BASE, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::stream_id::StreamId;

pub(super) const SPEC: Spec = Spec {
    name: "ESINFO",
    arity: -2,
    flags: &[Flag::ReadOnly],
    group: "event",
    since: "0.4.0",
    summary: "Returns the partition key and version of a stream, and details of its first and last event.",
    examples: &["ESINFO user-123"],
    arguments: &[STREAM_ID, STREAM_KEY],
    parse: ESInfo::parse,
    ..BASE
};

/// `ESINFO`: returns a summary of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ESInfo {
    /// The stream to describe.
    pub stream_id: StreamId,
    /// The partition key, or `None` for the stream's default key.
    pub partition_key: Option<Uuid>,
}

impl ESInfo {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let stream_id = args.stream_id()?;
        let (_, partition_key) = parse_time_and_key(args, &["KEY", "PARTITION_KEY"])?;
        Ok(Command::ESInfo(Self { stream_id, partition_key }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.bytes(self.stream_id.to_bytes());
        words.option("PARTITION_KEY", self.partition_key);
    }
}
