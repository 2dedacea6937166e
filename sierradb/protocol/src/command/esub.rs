//! The `ESUB` command, which subscribes to streams.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU32;

use bytes::Bytes;
use uuid::Uuid;

use crate::args::{Args, Upper};
use crate::command::arguments::{FROM, PUSH, STREAM_ID, STREAM_KEY, WINDOW, take_key};
use crate::command::eread::READ_OPTIONS;
use crate::command::follow_from::{EntryErrorFn, FollowFrom};
use crate::command::follow_options::{FollowOptions, PushKind, encode_push};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, Spec};
use crate::command::suggest::unknown_option;
use crate::command::table::Command;
use crate::command::words::Words;
use crate::id::default_partition_key;
use crate::parse_error::ParseError;
use crate::stream_id::StreamId;

pub(super) const SPEC: Spec = Spec {
    name: "ESUB",
    arity: -2,
    flags: &[Flag::PubSub],
    group: "subscription",
    since: "0.3.1",
    also_in: &["read"],
    summary: "Subscribes to streams. Sends stored events if FROM asks for them, then new events as they are committed.",
    examples: &[
        "ESUB user-123 FROM 0 WINDOW 100",
        "ESUB user-1 user-2 FROM MAP user-1=10 user-2=20 WINDOW 50",
    ],
    arguments: &[
        Argument::new("source", Kind::Block(&[STREAM_ID, STREAM_KEY])).multiple(),
        FROM,
        WINDOW,
        PUSH,
    ],
    parse: ESub::parse,
    ..BASE
};

/// `ESUB`: subscribes to streams.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ESub {
    /// The streams to subscribe to. The list is not empty and has no duplicates.
    pub sources: Vec<StreamSource>,
    /// The start position of each stream.
    pub from: FollowFrom<StreamId>,
    /// The maximum number of unacknowledged events, or `None` for no limit.
    pub window: Option<NonZeroU32>,
    /// The type of push frame that carries the events.
    pub push: PushKind,
}

impl ESub {
    /// Creates a subscription without a window.
    pub fn new(sources: Vec<StreamSource>, from: FollowFrom<StreamId>) -> Self {
        Self { sources, from, window: None, push: PushKind::default() }
    }

    pub(crate) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let mut sources =
            parse_source_list(args, |word| matches!(word, b"FROM" | b"WINDOW" | b"PUSH"))?;
        let mut options = FollowOptions::default();
        while let Some(word) = args.next_word() {
            let upper = Upper::of(&word);
            match (upper.as_bytes(), sources.as_mut_slice()) {
                (b"KEY" | b"PARTITION_KEY", [only]) => {
                    take_key(&mut only.partition_key, &word, args)?
                }
                (b"KEY" | b"PARTITION_KEY", _) => return Err(ParseError::PartitionKeyAfterOptions),
                (b"FROM", sources) => options.set_from(parse_stream_starts(sources, args)?)?,
                (option, _) => {
                    if !options.parse_option(option, args)? {
                        let expected = &["KEY", "PARTITION_KEY", "FROM", "WINDOW", "PUSH"];
                        return Err(unknown_option(args.command(), expected, &word));
                    }
                }
            }
        }
        dedup_sources(&mut sources);
        let (from, window, push) = options.finish();
        Ok(Command::ESub(Self { sources, from, window, push }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        encode_sources(&self.sources, words);
        self.from.encode(words);
        words.option("WINDOW", self.window);
        encode_push(self.push, words);
    }
}

impl FollowFrom<StreamId> {
    /// Returns each of `sources` with its start version. `None` means `LATEST`.
    pub fn stream_starts<'a>(
        &self,
        sources: &'a [StreamSource],
    ) -> impl Iterator<Item = (&'a StreamSource, Option<u64>)> {
        let listed: BTreeMap<_, _> = self.entries().iter().map(|(id, at)| (id, *at)).collect();
        let otherwise = self.otherwise();
        sources
            .iter()
            .map(move |source| (source, listed.get(&source.stream_id).copied().or(otherwise)))
    }
}

/// One stream of `ESUB` or `EREAD STREAMS`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamSource {
    /// The id of the stream.
    pub stream_id: StreamId,
    /// The partition key, or `None` for the stream's default key.
    pub partition_key: Option<Uuid>,
}

impl StreamSource {
    /// Returns the explicit partition key, or else the stream's default key.
    pub fn key(&self) -> Uuid {
        self.partition_key.unwrap_or_else(|| default_partition_key(self.stream_id.as_bytes()))
    }
}

/// Parses the streams of `EREAD`, up to its first option.
pub(super) fn parse_read_sources(args: &mut Args<'_>) -> Result<Vec<StreamSource>, ParseError> {
    let mut sources =
        parse_source_list(args, |word| word == b"FROM" || READ_OPTIONS.contains(&word))?;
    dedup_sources(&mut sources);
    Ok(sources)
}

/// Parses the value of `FROM` for `sources`.
pub(super) fn parse_stream_starts(
    sources: &[StreamSource],
    args: &mut Args<'_>,
) -> Result<FollowFrom<StreamId>, ParseError> {
    let known: BTreeSet<_> = sources.iter().map(|source| &source.stream_id).collect();
    FollowFrom::parse(args, |name| parse_map_stream(name, &known))
}

pub(super) fn encode_sources(sources: &[StreamSource], words: &mut Words) {
    // A stream named `KEY` would be an option directly after a stream without a key, so it comes first.
    let is_key = |it: &&StreamSource| it.stream_id.as_bytes().eq_ignore_ascii_case(b"KEY");
    for source in sources.iter().filter(is_key).chain(sources.iter().filter(|it| !is_key(it))) {
        words.bytes(source.stream_id.to_bytes());
        words.option("PARTITION_KEY", source.partition_key);
    }
}

/// Parses a list of streams, stopping at the first argument for which `ends` returns true. The first argument of the
/// list is always treated as a stream id.
fn parse_source_list(
    args: &mut Args<'_>,
    ends: impl Fn(&[u8]) -> bool,
) -> Result<Vec<StreamSource>, ParseError> {
    let mut sources = vec![parse_source(args, &ends)?];
    while args.peek().is_some_and(|word| !ends(Upper::of(&word).as_bytes())) {
        sources.push(parse_source(args, &ends)?);
    }
    Ok(sources)
}

fn dedup_sources(sources: &mut Vec<StreamSource>) {
    if let [_, _, ..] = sources.as_slice() {
        let mut seen = BTreeSet::new();
        sources.retain(|source| seen.insert((source.stream_id.clone(), source.key())));
    }
}

/// Parses a stream id and the optional key directly after it. `KEY` is another stream id if it follows a key, or if it is
/// the last word of the list.
fn parse_source(
    args: &mut Args<'_>,
    ends: impl Fn(&[u8]) -> bool,
) -> Result<StreamSource, ParseError> {
    let stream_id = args.stream_id()?;
    let mut partition_key = None;
    while let Some(word) = args.peek() {
        let has_name = || args.peek_second().is_some_and(|it| !ends(Upper::of(&it).as_bytes()));
        match Upper::of(&word).as_bytes() {
            b"PARTITION_KEY" => {}
            b"KEY" if partition_key.is_none() && has_name() => {}
            _ => break,
        }
        args.word()?;
        take_key(&mut partition_key, &word, args)?;
    }
    Ok(StreamSource { stream_id, partition_key })
}

/// Parses the stream id of a `FROM MAP` entry. An id outside `known` is rejected, so that a typo does not go unnoticed.
fn parse_map_stream(name: Bytes, known: &BTreeSet<&StreamId>) -> Result<StreamId, EntryErrorFn> {
    let Ok(id) = StreamId::from_bytes(name) else {
        return Err(|word| ParseError::InvalidMapEntry { word });
    };
    if known.contains(&id) {
        Ok(id)
    } else {
        Err(|word| ParseError::MapEntryNotSubscribed { word })
    }
}

#[cfg(test)]
mod tests;
