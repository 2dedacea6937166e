//! The `ETRIM` command, which removes the oldest events of a stream or undoes such a trim.

use uuid::Uuid;

use crate::args::{Args, Upper};
use crate::command::arguments::{STREAM_ID, STREAM_KEY, parse_bounded, set_flag_once, take_key};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, Spec};
use crate::command::suggest::unknown_option;
use crate::command::table::Command;
use crate::command::words::Words;
use crate::limits::POSITION_MAX;
use crate::parse_error::ParseError;
use crate::stream_id::StreamId;

pub(super) const SPEC: Spec = Spec {
    name: "ETRIM",
    arity: -3,
    flags: &[Flag::Admin, Flag::Repeatable],
    group: "event",
    since: "0.6.0",
    summary: "Removes the oldest events of a stream, or restores them during the grace period.",
    examples: &["ETRIM user-123 BEFORE 1", "ETRIM user-123 UNDO"],
    arguments: &[
        STREAM_ID,
        Argument::new(
            "action",
            Kind::OneOf(&[
                Argument::new("version", Kind::Integer).with_token("BEFORE"),
                Argument::token("UNDO", "undo"),
            ]),
        ),
        Argument::token("FORCE", "force").optional(),
        STREAM_KEY,
    ],
    parse: ETrim::parse,
    ..BASE
};

/// `ETRIM`: trims the oldest events of a stream, or restores them. The reply is the stream's new first version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ETrim {
    /// The stream to trim or restore.
    pub stream_id: StreamId,
    /// Whether to trim or to undo trims.
    pub action: TrimAction,
    /// Whether to trim even events that a consumer group has not processed. It has no effect on an undo.
    pub is_forced: bool,
    /// The partition key, or `None` for the stream's default key.
    pub partition_key: Option<Uuid>,
}

/// The change that an [`ETrim`] makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TrimAction {
    /// Trims the events before this version. The value may be at most the stream's last version plus one.
    Before(u64),
    /// Restores all trimmed events whose grace period has not ended.
    Undo,
}

impl ETrim {
    /// Creates a request that trims the stream's events before `version`.
    pub fn before(stream_id: StreamId, version: u64) -> Self {
        Self {
            stream_id,
            action: TrimAction::Before(version),
            is_forced: false,
            partition_key: None,
        }
    }

    fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        const OPTIONS: &[&str] = &["BEFORE", "UNDO", "FORCE", "KEY", "PARTITION_KEY"];
        let stream_id = args.stream_id()?;
        let (mut action, mut is_forced, mut partition_key) = (None, false, None);
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"BEFORE" | b"UNDO" if action.is_some() => return Err(ParseError::TrimAction),
                b"BEFORE" => {
                    action =
                        Some(TrimAction::Before(parse_bounded(args, "BEFORE", 0, POSITION_MAX)?));
                }
                b"UNDO" => action = Some(TrimAction::Undo),
                b"FORCE" => set_flag_once(&mut is_forced, "FORCE")?,
                b"KEY" | b"PARTITION_KEY" => take_key(&mut partition_key, &word, args)?,
                _ => return Err(unknown_option(SPEC.name, OPTIONS, &word)),
            }
        }
        let action = action.ok_or(ParseError::TrimAction)?;
        Ok(Command::ETrim(Self { stream_id, action, is_forced, partition_key }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.bytes(self.stream_id.to_bytes());
        match self.action {
            TrimAction::Before(version) => words.option("BEFORE", Some(version)),
            TrimAction::Undo => words.keyword("UNDO"),
        }
        words.flag("FORCE", self.is_forced);
        words.option("PARTITION_KEY", self.partition_key);
    }
}

#[cfg(test)]
mod tests {
    use crate::command::test_support::{KEY, parsed, refused, words};

    #[test]
    fn etrim_before_and_undo_round_trip() {
        for line in ["ETRIM UNDO BEFORE 0 FORCE", &format!("ETRIM a UNDO PARTITION_KEY {KEY}")] {
            assert_eq!(parsed(line).to_args(), words(line));
        }
    }

    #[test]
    fn etrim_parse_errors_identify_the_invalid_argument() {
        for (line, error) in [
            ("ETRIM a 5", "unknown option '5'"),
            ("ETRIM a BEFORE -1", "invalid BEFORE '-1'"),
            ("ETRIM a BEFORE 5 UNDO", "exactly one of"),
            (&format!("ETRIM a PARTITION_KEY {KEY}"), "exactly one of"),
        ] {
            assert!(refused(line).contains(error), "{line}: {}", refused(line));
        }
    }
}
