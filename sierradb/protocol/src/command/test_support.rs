//! Shared helpers for command tests: parsing requests from text, and proptest strategies.

use bytes::Bytes;
use proptest::prelude::*;
use uuid::Uuid;

use crate::command::Command;
use crate::filter::Selector;
use crate::key::Key;
use crate::stream_id::StreamId;
use crate::version::ExpectedVersion;

/// A partition key whose hash is 40025, which maps to partition 25 of 32.
pub(crate) const KEY: &str = "550e8400-e29b-41d4-a716-446655440000";

/// Splits `line` into arguments at whitespace, except inside single quotes.
pub(crate) fn words(line: &str) -> Vec<Bytes> {
    let mut words = Vec::new();
    for (index, part) in line.split('\'').enumerate() {
        if index % 2 == 1 {
            words.push(Bytes::copy_from_slice(part.as_bytes()));
        } else {
            words.extend(part.split_whitespace().map(|w| Bytes::copy_from_slice(w.as_bytes())));
        }
    }
    words
}

pub(crate) fn parsed(line: &str) -> Command {
    Command::from_args(&words(line)).unwrap_or_else(|error| panic!("{line}: {error}"))
}

/// Parses an invalid request, and returns the error's code and message.
pub(crate) fn refused(line: &str) -> String {
    let error = Command::from_args(&words(line)).expect_err(line);
    format!("{} {error}", error.code())
}

pub(crate) fn assert_round_trip(command: &Command) {
    let args = command.to_args();
    assert_eq!(Command::from_args(&args).as_ref(), Ok(command), "{args:?}");
}

pub(crate) fn any_uuid() -> impl Strategy<Value = Uuid> {
    any::<u128>().prop_map(Uuid::from_u128)
}

pub(crate) fn any_bytes() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from)
}

/// Generates short stream ids that are not keywords, so that they are valid in any position.
pub(crate) fn any_stream_id() -> impl Strategy<Value = StreamId> {
    "[a-z é=:.{}-]{1,9}".prop_filter_map("keyword", |text| {
        let keywords = ["key", "from", "window", "push", "timestamp", "payload", "metadata"];
        if keywords.contains(&text.as_str()) { None } else { StreamId::new(text).ok() }
    })
}

pub(crate) fn any_expected() -> impl Strategy<Value = ExpectedVersion> {
    prop_oneof![
        Just(ExpectedVersion::Any),
        Just(ExpectedVersion::Exists),
        Just(ExpectedVersion::Empty),
        any::<u64>().prop_map(ExpectedVersion::Exact),
    ]
}

pub(crate) fn any_key() -> impl Strategy<Value = Key> {
    prop_oneof![any_stream_id().prop_map(Key::Name), any_uuid().prop_map(Key::Uuid)]
}

/// Generates up to two values for use as tags, event names or prefixes. Some values are spelled like keywords.
pub(crate) fn any_values() -> impl Strategy<Value = Vec<Bytes>> {
    prop::collection::vec("[a-z é:]{1,9}|OR|TAG|EVENT|CHECK".prop_map(Bytes::from), 0..3)
}

pub(crate) fn any_selector() -> impl Strategy<Value = Selector> {
    (any_values(), any_values(), any_values()).prop_map(|(names, prefixes, tags)| Selector {
        names,
        prefixes,
        tags,
    })
}
