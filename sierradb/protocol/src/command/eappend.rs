//! The `EAPPEND` command, which appends one event to a stream.

use uuid::Uuid;

use crate::args::Args;
use crate::command::arguments::{
    EVENT_ID, EVENT_NAME, EXPECTED_VERSION, METADATA, PAYLOAD, STREAM_ID, STREAM_KEY, TIMESTAMP,
    take_key,
};
use crate::command::event_options::{AppendEvent, EventOptions, Keyword, parse_event_name};
use crate::command::spec::{BASE, Flag, Spec};
use crate::command::suggest::{ArgPosition, unknown_option_at};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::parse_error::ParseError;

pub(super) const SPEC: Spec = Spec {
    name: "EAPPEND",
    arity: -3,
    flags: &[Flag::Write, Flag::Repeatable],
    group: "event",
    since: "0.3.1",
    summary: "Appends one event to a stream.",
    examples: &[
        r#"EAPPEND user-123 UserCreated PAYLOAD '{"name":"john"}' METADATA '{"source":"api"}'"#,
        "EAPPEND orders OrderPlaced EVENT_ID 550e8400-e29b-41d4-a716-446655440000 EXPECTED_VERSION empty",
    ],
    arguments: &[
        STREAM_ID,
        EVENT_NAME,
        EVENT_ID,
        STREAM_KEY,
        EXPECTED_VERSION,
        TIMESTAMP,
        PAYLOAD,
        METADATA,
    ],
    parse: EAppend::parse,
    ..BASE
};

/// Options of EAPPEND, in grammar order.
const OPTIONS: &[&str] =
    &["EVENT_ID", "KEY", "PARTITION_KEY", "EXPECTED_VERSION", "TIMESTAMP", "PAYLOAD", "METADATA"];

/// `EAPPEND`: appends one event to a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EAppend {
    /// The partition key, or `None` for the stream's default key.
    pub partition_key: Option<Uuid>,
    /// The event to append.
    pub event: AppendEvent,
}

impl EAppend {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let stream_id = args.stream_id()?;
        let event_name = parse_event_name(args, &stream_id)?;
        let mut options = EventOptions::default();
        let mut partition_key = None;
        let mut place = ArgPosition::AfterEventName(&stream_id, &event_name);
        while let Some(word) = args.next_word() {
            match Keyword::parse(&word) {
                Some(Keyword::PartitionKey) => take_key(&mut partition_key, &word, args)?,
                Some(Keyword::OfEvent(option)) => options.parse_option(option, args)?,
                // `KEY` is not a `Keyword`, because it is a valid event name, and a stream id in `EMAPPEND`.
                None if word.eq_ignore_ascii_case(b"KEY") => {
                    take_key(&mut partition_key, &word, args)?
                }
                None => return Err(unknown_option_at(args.command(), OPTIONS, &word, place)),
            }
            place = ArgPosition::Elsewhere;
        }
        let event = options.into_event(stream_id, event_name);
        Ok(Command::EAppend(Self { partition_key, event }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        self.event.encode(words, self.partition_key);
    }
}
