//! The `ESEEK` command, which finds a position in a stream by timestamp.

use uuid::Uuid;

use crate::args::Args;
use crate::command::arguments::{STREAM_ID, STREAM_KEY, TIME, parse_time_and_key};
use crate::command::spec::{BASE, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;
use crate::stream_id::StreamId;

pub(super) const SPEC: Spec = Spec {
    name: "ESEEK",
    arity: -4,
    flags: &[Flag::ReadOnly],
    group: "event",
    since: "0.4.0",
    summary: "Finds the first event of a stream with a timestamp at or after the given time, even if timestamps are out of order.",
    examples: &["ESEEK user-123 TIME 1729247400000"],
    arguments: &[STREAM_ID, TIME, STREAM_KEY],
    parse: ESeek::parse,
    ..BASE
};

/// `ESEEK`: returns the version of a stream's first event with a timestamp at or after the given time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ESeek {
    /// The stream to search.
    pub stream_id: StreamId,
    /// The time to seek to, in milliseconds since the Unix epoch.
    pub timestamp_ms: u64,
    /// The partition key, or `None` for the stream's default key.
    pub partition_key: Option<Uuid>,
}

impl ESeek {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let stream_id = args.stream_id()?;
        let (time, partition_key) = parse_time_and_key(args, &["TIME", "KEY", "PARTITION_KEY"])?;
        let timestamp_ms = time.ok_or(ParseError::MissingOption { option: "TIME" })?;
        Ok(Command::ESeek(Self { stream_id, timestamp_ms, partition_key }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.bytes(self.stream_id.to_bytes());
        words.option("TIME", Some(self.timestamp_ms));
        words.option("PARTITION_KEY", self.partition_key);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::test_support::*;
    use crate::command::{EPSeek, ESInfo};
    use crate::limits::TIMESTAMP_MAX_MS;

    #[test]
    fn seek_commands_require_a_valid_time() {
        assert_eq!(
            refused("ESEEK s TIME 3 PARTITION_KEY"),
            "INVALIDARG missing value for PARTITION_KEY"
        );
        assert_eq!(
            refused(&format!("ESEEK s PARTITION_KEY {KEY}")),
            "INVALIDARG TIME is missing: it is required, and takes milliseconds since 1970"
        );
        assert_eq!(
            refused("ESEEK s"),
            "ERR wrong number of arguments for 'eseek' command: ESEEK <stream_id> TIME <timestamp> [KEY <name> | PARTITION_KEY <partition_key>]"
        );
        assert_eq!(
            refused("EPSEEK 3 TIME x"),
            "INVALIDARG invalid timestamp 'x': expected milliseconds between 0 and 9223372036854, counted from 1970"
        );
        let refused = refused("ESINFO s TIME 3");
        assert_eq!(
            refused,
            "INVALIDARG unknown option 'TIME' for ESINFO: expected KEY or PARTITION_KEY"
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn esinfo_eseek_and_epseek_round_trip(
            stream_id in any_stream_id(),
            partition: u16,
            timestamp_ms in 0..=TIMESTAMP_MAX_MS,
            partition_key in prop::option::of(any_uuid()),
        ) {
            let id = stream_id.clone();
            assert_round_trip(&Command::ESInfo(ESInfo { stream_id: id, partition_key }));
            assert_round_trip(&Command::ESeek(ESeek { stream_id, timestamp_ms, partition_key }));
            let partition = partition.into();
            assert_round_trip(&Command::EPSeek(EPSeek { partition, timestamp_ms }));
        }
    }
}
