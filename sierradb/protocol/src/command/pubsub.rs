//! Pub/sub: `SUBSCRIBE`, `PSUBSCRIBE`, `UNSUBSCRIBE`, `PUNSUBSCRIBE` and `PUBSUB`.

use crate::command::spec::{BASE, HELP};
use std::num::NonZeroU32;

use bytes::Bytes;
use uuid::Uuid;

use crate::args::{Args, parse_number};
use crate::command::arguments::take_remaining;
use crate::command::spec::{Argument, ArgumentKind as Kind, Flag, Spec};
use crate::command::table::Command;
use crate::command::words::{Encode, Words};
use crate::glob::{glob_begins, glob_matches_exactly};
use crate::id::parse_uuid;
use crate::parse_error::ParseError;
use crate::partition::PartitionSelector;
use crate::quote::Quoted;
use crate::refusal::Refusal;
use crate::stream_id::StreamId;

const COMMON: Spec = Spec { flags: &[Flag::PubSub], group: "pubsub", ..BASE };

const CHANNEL: Argument = Argument::new("channel", Kind::String);

const PATTERN: Argument = Argument::new("pattern", Kind::Pattern);

pub(super) const SUBSCRIBE: Spec = Spec {
    name: "SUBSCRIBE",
    arity: -2,
    also_in: &["read"],
    summary: "Subscribes to `es:stream:<id>`, `es:partition:<n>` or `es:all`, which deliver events as JSON messages.",
    examples: &["SUBSCRIBE es:stream:user-123", "SUBSCRIBE es:all?from=0&window=100"],
    arguments: &[CHANNEL.multiple()],
    parse: Channel::parse_all,
    ..COMMON
};

pub(super) const PSUBSCRIBE: Spec = Spec {
    name: "PSUBSCRIBE",
    arity: -2,
    also_in: &["read"],
    summary: "Subscribes to all channels that match a pattern.",
    examples: &["PSUBSCRIBE es:stream:user-*"],
    arguments: &[PATTERN.multiple()],
    parse: |args| Ok(Command::PSubscribe(take_remaining(args))),
    ..COMMON
};

pub(super) const UNSUBSCRIBE: Spec = Spec {
    name: "UNSUBSCRIBE",
    arity: -1,
    summary: "Unsubscribes from the given channels, or from all channels if none is given.",
    examples: &["UNSUBSCRIBE es:all"],
    arguments: &[CHANNEL.optional().multiple()],
    parse: |args| Ok(Command::Unsubscribe(take_remaining(args))),
    ..COMMON
};

pub(super) const PUNSUBSCRIBE: Spec = Spec {
    name: "PUNSUBSCRIBE",
    arity: -1,
    summary: "Unsubscribes from the given patterns, or from all patterns if none is given.",
    arguments: &[PATTERN.optional().multiple()],
    parse: |args| Ok(Command::PUnsubscribe(take_remaining(args))),
    ..COMMON
};

pub(super) const PUBSUB: Spec = Spec {
    name: "PUBSUB",
    arity: -2,
    flags: &[],
    summary: "Inspects the channel subscriptions on this node.",
    examples: &["PUBSUB CHANNELS", "PUBSUB NUMSUB es:all"],
    subcommands: &[
        Spec {
            name: "CHANNELS",
            arity: -2,
            group: "pubsub",
            summary: "Lists the channels that have subscribers.",
            arguments: &[PATTERN.optional()],
            parse: |args| {
                let pattern = take_remaining(args);
                match pattern.as_slice() {
                    [] | [_] => Ok(Command::PubSub(PubSub::Channels(pattern.into_iter().next()))),
                    _ => Err(args.wrong_arity()),
                }
            },
            ..BASE
        },
        Spec { parse: |_| Ok(Command::PubSub(PubSub::Help)), ..HELP },
        Spec {
            name: "NUMPAT",
            arity: 2,
            group: "pubsub",
            summary: "Counts the patterns that have subscribers.",
            parse: |_| Ok(Command::PubSub(PubSub::NumPat)),
            ..BASE
        },
        Spec {
            name: "NUMSUB",
            arity: -2,
            group: "pubsub",
            summary: "Counts the subscribers of channels.",
            arguments: &[CHANNEL.optional().multiple()],
            parse: |args| Ok(Command::PubSub(PubSub::NumSub(take_remaining(args)))),
            ..BASE
        },
    ],
    ..COMMON
};

/// A channel of `SUBSCRIBE`: `es:stream:<id>`, `es:partition:<n>` or `es:all`, optionally followed by `?` and options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Channel {
    /// The full name as sent, including options. Push frames and `UNSUBSCRIBE` use this name.
    pub name: Bytes,
    /// The events that the channel delivers.
    pub topic: Topic,
    /// `from=<n>`: the version or sequence to start at. With `None`, only new events are delivered.
    pub from: Option<u64>,
    /// `window=<n>`: the maximum number of events that may be sent but not yet acknowledged.
    pub window: Option<NonZeroU32>,
}

/// A glob pattern of `PSUBSCRIBE`, with its start position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern {
    /// The full pattern as sent, including options. Push frames and `PUNSUBSCRIBE` use this name.
    pub name: Bytes,
    /// The glob that channel names are matched against.
    pub glob: Bytes,
    /// Whether to deliver all stored events too, rather than only new ones.
    pub from_start: bool,
}

/// The source of a channel's events.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Topic {
    /// A stream, and its partition key if the channel names one.
    Stream(StreamId, Option<Uuid>),
    /// A partition.
    Partition(PartitionSelector),
    /// All events.
    All,
}

/// The subcommands of `PUBSUB`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PubSub {
    /// Lists the channels that have subscribers, optionally filtered by a glob.
    Channels(Option<Bytes>),
    /// Counts the subscribers of each given channel.
    NumSub(Vec<Bytes>),
    /// Counts the patterns that have subscribers.
    NumPat,
    /// Lists the subcommands.
    Help,
}

impl Channel {
    /// Parses a channel name with its options. Returns `None` if it is invalid.
    pub fn from_word(name: Bytes) -> Option<Self> {
        let rest = name.strip_prefix(b"es:")?;
        let (rest, options) = split_options(rest);
        let (mut from, mut window, mut key) = (None, None, None);
        for option in options.into_iter().flat_map(|options| options.split(|byte| *byte == b'&')) {
            let at = option.iter().position(|byte| *byte == b'=')?;
            let (option, value) = (option.get(..at)?, option.get(at + 1..)?);
            match option.to_ascii_lowercase().as_slice() {
                b"from" if value.eq_ignore_ascii_case(b"latest") => from = None,
                b"from" => from = Some(parse_number(value)?),
                b"window" => {
                    window = Some(u32::try_from(parse_number(value)?).ok()?.try_into().ok()?)
                }
                b"partition_key" => key = Some(parse_uuid(value)?),
                _ => return None,
            }
        }
        let topic = match (rest, key) {
            (b"all", None) => Topic::All,
            (rest, key) => {
                match (rest.strip_prefix(b"stream:"), rest.strip_prefix(b"partition:")) {
                    (Some(id), _) => {
                        let id = StreamId::from_bytes(Bytes::copy_from_slice(id)).ok()?;
                        Topic::Stream(id, key)
                    }
                    (None, Some(partition)) if key.is_none() => {
                        Topic::Partition(PartitionSelector::from_word(partition)?)
                    }
                    _ => return None,
                }
            }
        };
        Some(Self { name, topic, from, window })
    }

    pub(crate) fn parse_all(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let channel = |name: Bytes| {
            let (word, meant) = (Quoted::new(&name), suggest_channel(&name));
            Self::from_word(name).ok_or(ParseError::UnknownChannel { word, meant })
        };
        let channels = take_remaining(args).into_iter().map(channel).collect::<Result<_, _>>()?;
        Ok(Command::Subscribe(channels))
    }
}

impl Pattern {
    /// Parses a pattern with its options.
    ///
    /// # Errors
    ///
    /// Fails if the glob cannot match any channel name, or has an option that patterns do not support. Globs that start
    /// with two underscores are accepted, because many libraries subscribe to `__keyspace@0__:*` automatically.
    pub fn from_word(name: Bytes) -> Result<Self, Refusal> {
        let (mut glob, mut from_start) = (name.clone(), false);
        // `?` is also a glob wildcard, so it starts the options only if a known option name follows it.
        if let (rest, Some(options)) = split_options(&name)
            && ["from=", "window=", "partition_key="].iter().any(|it| begins_with(options, it))
        {
            from_start = match options.to_ascii_lowercase().as_slice() {
                b"from=0" => true,
                b"from=latest" => false,
                _ => return Err(Refusal::PatternOption { pattern: Quoted::new(&name) }),
            };
            glob = name.slice_ref(rest);
        }
        let can_match = glob_begins(&glob, b"es:stream:")
            || glob_begins(&glob, b"es:partition:")
            || glob_matches_exactly(&glob, b"es:all");
        if can_match || glob.starts_with(b"__") {
            return Ok(Self { name, glob, from_start });
        }
        Err(Refusal::StrayPattern { pattern: Quoted::new(&name), meant: suggest_channel(&name) })
    }
}

fn begins_with(word: &[u8], beginning: &str) -> bool {
    let head = word.get(..beginning.len());
    head.is_some_and(|head| head.eq_ignore_ascii_case(beginning.as_bytes()))
}

/// Suggests `es:stream:<name>` if `name` looks like a bare stream id.
fn suggest_channel(name: &[u8]) -> Option<Quoted> {
    let is_stream = !name.is_empty() && !begins_with(name, "es:");
    is_stream.then(|| Quoted::new(&[b"es:stream:", name].concat()))
}

/// Splits a channel name from its `?` options. A stream id may contain `?`, so only the text after the last `?` is
/// treated as options, and only if that text contains `=`.
fn split_options(rest: &[u8]) -> (&[u8], Option<&[u8]>) {
    let Some(at) = rest.iter().rposition(|byte| *byte == b'?') else { return (rest, None) };
    match (rest.get(..at), rest.get(at + 1..)) {
        (Some(rest), Some(options)) if options.contains(&b'=') => (rest, Some(options)),
        _ => (rest, None),
    }
}

impl PubSub {
    pub(crate) fn encode(&self, words: &mut Words) {
        match self {
            Self::Channels(pattern) => {
                words.keyword("CHANNELS");
                pattern.iter().for_each(|pattern| words.bytes(pattern.clone()));
            }
            Self::NumSub(names) => {
                words.keyword("NUMSUB");
                words.extend(names);
            }
            Self::NumPat => words.keyword("NUMPAT"),
            Self::Help => words.keyword("HELP"),
        }
    }
}

impl Encode for Vec<Channel> {
    fn encode(&self, words: &mut Words) {
        self.iter().for_each(|channel| words.bytes(channel.name.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::test_support::*;

    fn channel(name: &str) -> Channel {
        Channel::from_word(Bytes::copy_from_slice(name.as_bytes())).expect(name)
    }

    #[test]
    fn channel_names_parse_to_a_stream_a_partition_or_all_events() {
        let stream = |id: &str| Topic::Stream(StreamId::new(id).unwrap(), None);
        assert_eq!(channel("es:stream:user-123").topic, stream("user-123"));
        assert_eq!(channel("es:partition:7").topic, Topic::Partition(7.into()));
        assert_eq!(channel("es:all").topic, Topic::All);
        assert_eq!(channel("es:stream:what?").topic, stream("what?"));
        assert_eq!(channel("es:stream:a?b=c?from=latest").topic, stream("a?b=c"));
        let key = Uuid::parse_str(KEY).unwrap();
        let with_key = channel(&format!("es:stream:a?partition_key={KEY}"));
        assert_eq!(with_key.topic, Topic::Stream(StreamId::new("a").unwrap(), Some(key)));
    }

    #[test]
    fn channel_options_set_the_start_and_the_window() {
        let channel = channel("es:all?from=5&window=10");
        assert_eq!((channel.from, channel.window.map(NonZeroU32::get)), (Some(5), Some(10)));
        assert_eq!(channel.name, "es:all?from=5&window=10");
        assert_eq!(super::tests::channel("es:all?from=latest").from, None);
        assert_eq!(super::tests::channel("es:all?FROM=LATEST").from, None);
    }

    #[test]
    fn patterns_that_cannot_match_any_channel_are_rejected() {
        let pattern = |name: &'static str| Pattern::from_word(Bytes::from_static(name.as_bytes()));
        let taken = |name| pattern(name).map(|it| (it.name, it.glob, it.from_start)).unwrap();
        for name in
            ["*", "es:*", "es:stream:user-?", "es:a?l", "es:stream:a?b=*", "__keyevent@0__:*"]
        {
            assert_eq!(taken(name), (name.into(), name.into(), false));
        }
        let glob = Bytes::from_static(b"es:stream:user-*");
        for (name, from_start) in
            [("es:stream:user-*?from=0", true), ("es:stream:user-*?from=LATEST", false)]
        {
            assert_eq!(taken(name), (name.into(), glob.clone(), from_start));
        }
        let refused = |name| pattern(name).unwrap_err().to_string();
        assert!(refused("user-*").ends_with("es:all; did you mean 'es:stream:user-*'?"));
        assert!(refused("ES:*").ends_with("and es:all"));
        for name in ["es:*?from=5", "es:*?window=3", "es:*?from=0&window=3"] {
            assert!(refused(name).contains("use only from=0"), "{name}");
        }
    }

    #[test]
    fn invalid_channel_names_are_rejected() {
        for name in [
            "news",
            "es:",
            "es:stream:",
            "es:partition:x",
            "es:all?from=x",
            "es:all?form=1",
            "es:all?window=0",
            "es:partition:1?partition_key=1",
            "ES:all",
        ] {
            let text = refused(&format!("SUBSCRIBE es:all {name}"));
            assert!(text.starts_with(&format!("ERR unknown channel '{name}': expected")), "{text}");
            let guess = format!("; did you mean 'es:stream:{name}'?");
            assert_eq!(text.ends_with(&guess), name == "news", "{text}");
        }
    }

    #[test]
    fn pubsub_commands_round_trip() {
        for line in [
            "SUBSCRIBE es:all es:stream:a?from=3",
            "PSUBSCRIBE es:* x",
            "UNSUBSCRIBE",
            "UNSUBSCRIBE es:all",
            "PUNSUBSCRIBE",
            "PUNSUBSCRIBE x",
            "PUBSUB CHANNELS",
            "PUBSUB CHANNELS es:*",
            "PUBSUB NUMSUB a b",
            "PUBSUB NUMSUB",
            "PUBSUB NUMPAT",
            "PUBSUB HELP",
        ] {
            let command = parsed(line);
            assert_round_trip(&command);
            assert_eq!(command.to_args(), words(line), "{line}");
        }
    }
}
