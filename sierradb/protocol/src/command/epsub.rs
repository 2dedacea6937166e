//! The `EPSUB` command, which subscribes to partitions.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use bytes::Bytes;

use crate::args::{Args, Upper};
use crate::command::arguments::{FROM, PUSH, WINDOW};
use crate::command::filter_options::{FILTER, FilterOptions, encode_filter};
use crate::command::follow_from::{EntryErrorFn, FollowFrom};
use crate::command::follow_options::{FollowOptions, PushKind, encode_push};
use crate::command::spec::{Argument, ArgumentKind as Kind, BASE, Flag, Spec};
use crate::command::suggest::unknown_option;
use crate::command::table::Command;
use crate::command::words::Words;
use crate::filter::Filter;
use crate::parse_error::ParseError;
use crate::partition::{NoSuchPartition, PartitionId, PartitionSelector, PartitionSet};
use crate::quote::Quoted;

pub(super) const SPEC: Spec = Spec {
    name: "EPSUB",
    arity: -2,
    flags: &[Flag::PubSub],
    group: "subscription",
    since: "0.3.1",
    also_in: &["read"],
    summary: "Subscribes to partitions. Sends stored events if FROM asks for them, then new events as they are committed.",
    examples: &[
        "EPSUB * FROM 0 WINDOW 1000",
        "EPSUB 1,2,3 FROM MAP 1=100 2=200 DEFAULT 0",
        "EPSUB * FROM 0 PREFIX order- NAME OrderPlaced",
    ],
    arguments: &[Argument::new("partitions", Kind::String), FROM, WINDOW, PUSH, FILTER],
    parse: EPSub::parse,
    ..BASE
};

/// `EPSUB`: subscribes to partitions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EPSub {
    /// The partitions to subscribe to.
    pub partitions: PartitionSet,
    /// The start position of each partition.
    pub from: FollowFrom<PartitionSelector>,
    /// The maximum number of unacknowledged events, or `None` for no limit.
    pub window: Option<NonZeroU32>,
    /// The type of push frame that carries the events.
    pub push: PushKind,
    /// Selects the events to send.
    pub filter: Filter,
}

impl EPSub {
    /// Creates a subscription without a window and a filter.
    pub fn new(partitions: PartitionSet, from: FollowFrom<PartitionSelector>) -> Self {
        Self {
            partitions,
            from,
            window: None,
            push: PushKind::default(),
            filter: Filter::default(),
        }
    }

    fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        let partitions = parse_partition_set(args)?;
        let (mut options, mut filter) = (FollowOptions::default(), FilterOptions::default());
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"FROM" => options.set_from(FollowFrom::parse(args, parse_map_partition)?)?,
                option => {
                    if !options.parse_option(option, args)? && !filter.parse_option(option, args)? {
                        let expected = &[
                            "FROM",
                            "WINDOW",
                            "PUSH",
                            "NAME",
                            "PREFIX",
                            "TAG",
                            "OR",
                            "SINCE",
                            "NOPAYLOAD",
                        ];
                        return Err(unknown_option(args.command(), expected, &word));
                    }
                }
            }
        }
        let (from, window, push) = options.finish();
        Ok(Command::EPSub(Self { partitions, from, window, push, filter: filter.finish()? }))
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.text(&self.partitions);
        self.from.encode(words);
        words.option("WINDOW", self.window);
        encode_push(self.push, words);
        encode_filter(&self.filter, words);
    }
}

impl FollowFrom<PartitionSelector> {
    /// Returns `partitions` in ascending order, each with its start sequence. `None` means `LATEST`.
    ///
    /// # Errors
    ///
    /// Fails if a partition id is not below `count`, even if it appears only in `FROM MAP`.
    ///
    /// # Panics
    ///
    /// Panics if `count` is 0 and a partition is given by key.
    pub fn partition_starts(
        &self,
        partitions: &PartitionSet,
        count: u16,
    ) -> Result<Vec<(PartitionId, Option<u64>)>, NoSuchPartition> {
        let partitions = partitions.resolve(count)?;
        let mut listed = BTreeMap::new();
        for (selector, position) in self.entries() {
            listed.insert(selector.resolve(count)?, *position);
        }
        let otherwise = self.otherwise();
        let start = |id: PartitionId| (id, listed.get(&id).copied().or(otherwise));
        Ok(partitions.into_iter().map(start).collect())
    }
}

pub(super) fn parse_partition_set(args: &mut Args<'_>) -> Result<PartitionSet, ParseError> {
    let word = args.word()?;
    PartitionSet::from_word(&word)
        .ok_or_else(|| ParseError::InvalidPartitionSet { word: Quoted::new(&word) })
}

/// Parses the partition in a `FROM MAP` entry.
pub(super) fn parse_map_partition(name: Bytes) -> Result<PartitionSelector, EntryErrorFn> {
    let fault: EntryErrorFn = |word| ParseError::InvalidMapEntry { word };
    PartitionSelector::from_word(&name).ok_or(fault)
}
