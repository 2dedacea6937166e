//! The `ESVER` command, which returns the version of a stream's last event.

use uuid::Uuid;

use crate::args::Args;
use crate::command::arguments::{STREAM_ID, STREAM_KEY, parse_time_and_key};
use crate::command::spec::{BASE, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::stream_id::StreamId;

pub(super) const SPEC: Spec = Spec {
    name: "ESVER",
    arity: -2,
    flags: &[Flag::ReadOnly],
    group: "event",
    since: "0.3.1",
    summary: "Returns the version of the last event of a stream.",
    examples: &["ESVER user-123"],
    arguments: &[STREAM_ID, STREAM_KEY],
    parse: ESVer::parse,
    ..BASE
};

/// `ESVER`: returns the version of the last event in a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ESVer {
    /// The stream to query.
    pub stream_id: StreamId,
    /// The partition key, or `None` for the stream's default key.
    pub partition_key: Option<Uuid>,
}

impl ESVer {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let stream_id = args.stream_id()?;
        let (_, partition_key) = parse_time_and_key(args, &["KEY", "PARTITION_KEY"])?;
        Ok(Command::ESVer(Self { stream_id, partition_key }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.bytes(self.stream_id.to_bytes());
        words.option("PARTITION_KEY", self.partition_key);
    }
}
