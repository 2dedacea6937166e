//! The `EMAPPEND` command, which appends several events atomically.

use uuid::Uuid;

use crate::args::Args;
use crate::command::arguments::{
    EVENT_ID, EVENT_NAME, EXPECTED_VERSION, METADATA, PAYLOAD, STREAM_ID, TIMESTAMP,
};
use crate::command::event_options::{
    AppendEvent, EventOptions, Keyword, parse_event_name, refuse_keyword,
};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::Words;
use crate::id::parse_uuid;
use crate::parse_error::ParseError;
use crate::quote::Quoted;

pub(super) const SPEC: Spec = Spec {
    name: "EMAPPEND",
    arity: -4,
    flags: &[Flag::Write, Flag::Repeatable],
    group: "event",
    since: "0.3.1",
    summary: "Atomically appends events to one or more streams with the same partition key.",
    examples: &[
        r#"EMAPPEND 550e8400-e29b-41d4-a716-446655440000 order-7 OrderPlaced PAYLOAD '{"total":99}' stock-3 ItemReserved EXPECTED_VERSION exists"#,
    ],
    arguments: &[
        Argument::new("partition_key", Kind::String),
        Argument::new(
            "event",
            Kind::Block(&[
                STREAM_ID,
                EVENT_NAME,
                EVENT_ID,
                EXPECTED_VERSION,
                TIMESTAMP,
                PAYLOAD,
                METADATA,
            ]),
        )
        .multiple(),
    ],
    parse: EMAppend::parse,
    ..BASE
};

/// `EMAPPEND`: atomically appends events to streams that share a partition key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EMAppend {
    /// The partition key of all events.
    pub partition_key: Uuid,
    /// The events to append, in order. There must be at least one.
    pub events: Vec<AppendEvent>,
}

impl EMAppend {
    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let key = args.word()?;
        let partition_key = parse_uuid(&key).ok_or_else(|| ParseError::InvalidUuid {
            what: "partition key",
            word: Quoted::new(&key),
        })?;
        let mut events = Vec::new();
        while let Some(word) = args.peek() {
            refuse_keyword(&word)?;
            let stream_id = args.stream_id()?;
            let event_name = parse_event_name(args, &stream_id)?;
            let mut options = EventOptions::default();
            while let Some(Keyword::OfEvent(option)) =
                args.peek().and_then(|word| Keyword::parse(&word))
            {
                args.word()?;
                options.parse_option(option, args)?;
            }
            events.push(options.into_event(stream_id, event_name));
        }
        Ok(Command::EMAppend(Self { partition_key, events }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.text(self.partition_key);
        self.events.iter().for_each(|event| event.encode(words, None));
    }
}
