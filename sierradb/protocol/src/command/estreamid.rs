//! The `ESTREAMID` command, which resolves the ids that name several streams.

use crate::args::{Args, Upper, set_once};
use crate::command::arguments::{COUNT, KEY_NAME, KEY_UUID, STREAM_ID, parse_bounded, take_key};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, HELP, Spec};
use crate::command::suggest::unknown_option;
use crate::command::table::Command;
use crate::command::words::Words;
use crate::limits::AMBIGUOUS_IDS_MAX;
use crate::parse_error::ParseError;
use crate::stream_id::StreamId;
use uuid::Uuid;

const ADMIN: Spec =
    Spec { flags: &[Flag::Admin, Flag::Repeatable], group: "event", since: "0.9.0", ..BASE };

pub(super) const SPEC: Spec = Spec {
    name: "ESTREAMID",
    arity: -2,
    summary: "Resolves the stream ids that an older release has given to several streams.",
    examples: &["ESTREAMID LIST"],
    subcommands: &[
        Spec {
            name: "CHOOSE",
            arity: 5,
            summary: "Makes requests without a key use the stream with this key.",
            arguments: &[STREAM_ID, Argument::new("key", Kind::OneOf(&[KEY_NAME, KEY_UUID]))],
            parse: EStreamId::parse_choose,
            ..ADMIN
        },
        Spec { since: ADMIN.since, parse: |_| Ok(EStreamId::Help.into()), ..HELP },
        Spec {
            name: "LIST",
            arity: -2,
            summary: "Lists the ids for which no stream has been chosen, each with the keys of its streams.",
            arguments: &[COUNT],
            parse: EStreamId::parse_list,
            ..ADMIN
        },
    ],
    ..ADMIN
};

/// A subcommand of `ESTREAMID`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EStreamId {
    /// Lists the subcommands.
    Help,
    /// Lists at most this many ambiguous ids, or the server's maximum.
    List(Option<u64>),
    /// Makes the id name its stream with this key.
    Choose(StreamId, Uuid),
}

impl From<EStreamId> for Command {
    fn from(command: EStreamId) -> Self {
        Self::EStreamId(command)
    }
}

impl EStreamId {
    fn parse_choose(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let (stream_id, mut key) = (args.stream_id()?, None);
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"KEY" | b"PARTITION_KEY" => take_key(&mut key, &word, args)?,
                _ => return Err(unknown_option(SPEC.name, &["KEY", "PARTITION_KEY"], &word)),
            }
        }
        let key = key.ok_or_else(|| args.wrong_arity())?;
        Ok(Self::Choose(stream_id, key).into())
    }

    fn parse_list(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let mut count = None;
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"COUNT" => set_once(
                    &mut count,
                    "COUNT",
                    parse_bounded(args, "COUNT", 1, AMBIGUOUS_IDS_MAX)?,
                )?,
                _ => return Err(unknown_option(SPEC.name, &["COUNT"], &word)),
            }
        }
        Ok(Self::List(count).into())
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        match self {
            Self::Help => words.keyword("HELP"),
            Self::List(count) => {
                words.keyword("LIST");
                words.option("COUNT", *count);
            }
            Self::Choose(stream_id, key) => {
                words.keyword("CHOOSE");
                words.bytes(stream_id.to_bytes());
                words.option("PARTITION_KEY", Some(key));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::command::test_support::{KEY, parsed, refused, words};

    #[test]
    fn estreamid_round_trips_and_needs_a_key_to_choose() {
        for line in ["ESTREAMID LIST COUNT 5", &format!("ESTREAMID CHOOSE a PARTITION_KEY {KEY}")] {
            assert_eq!(parsed(line).to_args(), words(line));
        }
        assert!(refused("ESTREAMID CHOOSE a KYE b").contains("unknown option 'KYE'"));
    }
}
