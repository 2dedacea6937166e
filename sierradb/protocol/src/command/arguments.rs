//! The documentation and the parsers of arguments that several commands share.

use bytes::Bytes;
use uuid::Uuid;

use crate::args::{Args, Upper, parse_number, set_once};
use crate::command::spec::{Argument, ArgumentKind as Kind};
use crate::command::suggest::{Place, unknown_option};
use crate::cursor::Cursor;
use crate::id::parse_uuid;
use crate::limits::TIMESTAMP_MAX_MS;
use crate::parse_error::ParseError;
use crate::partition::PartitionSelector;
use crate::quote::Quoted;
use crate::request::Word;

pub(super) const STREAM_ID: Argument = Argument::new("stream_id", Kind::String);

pub(super) const EVENT_NAME: Argument = Argument::new("event_name", Kind::String);

pub(super) const EVENT_ID: Argument = Argument::option("EVENT_ID", "event_id", Kind::String);

pub(super) const PARTITION_KEY: Argument =
    Argument::option("PARTITION_KEY", "partition_key", Kind::String);

pub(super) const EXPECTED_VERSION: Argument =
    Argument::option("EXPECTED_VERSION", "version", Kind::String);

pub(super) const TIMESTAMP: Argument = Argument::option("TIMESTAMP", "timestamp", Kind::UnixTime);

pub(super) const PAYLOAD: Argument = Argument::option("PAYLOAD", "payload", Kind::String);

pub(super) const METADATA: Argument = Argument::option("METADATA", "metadata", Kind::String);

pub(super) const COUNT: Argument = Argument::option("COUNT", "count", Kind::Integer);

pub(super) const REV: Argument = Argument::token("REV", "rev").optional();

pub(super) const TIME: Argument = Argument::new("timestamp", Kind::UnixTime).behind("TIME");

pub(super) const CURSOR: Argument = Argument::new("cursor", Kind::String);

pub(super) const WINDOW: Argument = Argument::option("WINDOW", "size", Kind::Integer);

pub(super) const PARTITION: Argument = Argument::new("partition", Kind::String);

pub(super) const SUBSCRIPTION_ID: Argument = Argument::new("subscription_id", Kind::String);

pub(super) const FROM: Argument = Argument::option(
    "FROM",
    "from",
    Kind::OneOf(&[
        Argument::token("LATEST", "latest"),
        Argument::new("position", Kind::Integer),
        Argument::new(
            "map",
            Kind::Block(&[
                Argument::new("source=position", Kind::String).multiple(),
                Argument::option("DEFAULT", "default", Kind::Integer),
            ]),
        )
        .behind("MAP"),
    ]),
);

pub(super) const PUSH: Argument = Argument::option(
    "PUSH",
    "kind",
    Kind::OneOf(&[Argument::token("MESSAGE", "message"), Argument::token("EVENT", "event")]),
);

/// A partition, by its number or by a key.
pub(super) fn partition(args: &mut Args<'_>) -> Result<PartitionSelector, ParseError> {
    let word = args.word()?;
    PartitionSelector::from_word(&word)
        .ok_or_else(|| ParseError::InvalidPartition { word: Quoted::new(&word) })
}

/// The value of COUNT.
pub(super) fn count(args: &mut Args<'_>) -> Result<u64, ParseError> {
    number(args, "COUNT", "count")
}

/// The value of an option that is a number; `what` says of what.
pub(super) fn number(
    args: &mut Args<'_>,
    option: &'static str,
    what: &'static str,
) -> Result<u64, ParseError> {
    args.read(option, parse_number, |word| ParseError::InvalidNumber { what, word })
}

/// Where to go on.
pub(super) fn cursor(args: &mut Args<'_>) -> Result<Cursor, ParseError> {
    let word = args.word()?;
    Cursor::from_word(&word).ok_or_else(|| ParseError::InvalidCursor { word: Quoted::new(&word) })
}

/// Which subscription.
pub(super) fn subscription_id(args: &mut Args<'_>) -> Result<Uuid, ParseError> {
    let word = args.word()?;
    parse_uuid(&word).ok_or_else(|| ParseError::InvalidUuid {
        what: "subscription id",
        word: Quoted::new(&word),
    })
}

/// Time and partition key, as far as `expected` has them.
pub(super) fn time_and_key(
    args: &mut Args<'_>,
    expected: &'static [&'static str],
) -> Result<(Option<u64>, Option<Uuid>), ParseError> {
    let (mut time, mut key) = (None, None);
    while let Some(word) = args.next_word() {
        match Upper::of(&word).as_bytes() {
            b"TIME" if expected.contains(&"TIME") => {
                let read = |word: &[u8]| parse_number(word).filter(|ms| *ms <= TIMESTAMP_MAX_MS);
                let fault = |word| ParseError::InvalidTimestamp { word };
                set_once(&mut time, "TIME", args.read("TIME", read, fault)?)?;
            }
            b"PARTITION_KEY" if expected.contains(&"PARTITION_KEY") => {
                let given = args.uuid("PARTITION_KEY", "partition key")?;
                set_once(&mut key, "PARTITION_KEY", given)?;
            }
            _ => return Err(unknown_option(args.command(), expected, &word, Place::Elsewhere)),
        }
    }
    Ok((time, key))
}

/// All words that are left.
pub(super) fn rest(args: &mut Args<'_>) -> Vec<Bytes> {
    std::iter::from_fn(|| args.next_word()).map(Word::to_bytes).collect()
}

/// A number as Redis' own commands take it: signed, 64 bits.
pub(super) fn parse_integer(word: &[u8]) -> Option<i64> {
    std::str::from_utf8(word).ok()?.parse().ok()
}
