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
use crate::command::table::{AnyCommand, Command};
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
    parse_any: Some(EPSub::parse),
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
}

/// `EPSUB` with a filter.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EPSubFiltered {
    /// The request without its filter.
    pub subscription: EPSub,
    /// Selects the events to send.
    pub filter: Filter,
}

impl EPSubFiltered {
    /// Restricts `subscription` to the events that match `filter`.
    pub fn new(subscription: EPSub, filter: Filter) -> Self {
        Self { subscription, filter }
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        self.subscription.encode(words);
        encode_filter(&self.filter, words);
    }
}

impl EPSub {
    /// Returns the partitions in ascending order, each with its start sequence. `None` means `LATEST`.
    ///
    /// # Errors
    ///
    /// Fails if a partition id is not below `count`, even if it appears only in `FROM MAP`.
    ///
    /// # Panics
    ///
    /// Panics if `count` is 0 and a partition is given by key.
    pub fn starts(&self, count: u16) -> Result<Vec<(PartitionId, Option<u64>)>, NoSuchPartition> {
        let partitions = self.partitions.resolve(count)?;
        let mut listed = BTreeMap::new();
        for (selector, position) in self.from.entries() {
            listed.insert(selector.resolve(count)?, *position);
        }
        let otherwise = self.from.otherwise();
        let start = |id: PartitionId| (id, listed.get(&id).copied().or(otherwise));
        Ok(partitions.into_iter().map(start).collect())
    }

    /// Parses only the partition set. `EREAD` uses this, and parses its own options afterwards.
    pub(crate) fn parse_selector(args: &mut Args<'_>) -> Result<Self, ParseError> {
        let partitions = parse_partition_set(args)?;
        Ok(Self { partitions, from: FollowFrom::Latest, window: None, push: PushKind::default() })
    }

    pub(crate) fn parse_from(&mut self, args: &mut Args<'_>) -> Result<(), ParseError> {
        self.from = FollowFrom::parse(args, parse_map_partition)?;
        Ok(())
    }

    fn parse(args: &mut Args<'_>) -> Result<AnyCommand, ParseError> {
        let partitions = parse_partition_set(args)?;
        let (mut options, mut filter) = (FollowOptions::default(), FilterOptions::default());
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"FROM" => options.parse_from(args, parse_map_partition)?,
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
        let (subscription, filter) = (Self { partitions, from, window, push }, filter.finish()?);
        Ok(if filter.is_empty() {
            Command::EPSub(subscription).into()
        } else {
            AnyCommand::EPSubFiltered(EPSubFiltered { subscription, filter })
        })
    }

    pub(crate) fn encode(&self, words: &mut Words) {
        words.text(&self.partitions);
        self.from.encode(words);
        words.option("WINDOW", self.window);
        encode_push(self.push, words);
    }
}

fn parse_partition_set(args: &mut Args<'_>) -> Result<PartitionSet, ParseError> {
    let word = args.word()?;
    PartitionSet::from_word(&word)
        .ok_or_else(|| ParseError::InvalidPartitionSet { word: Quoted::new(&word) })
}

/// Parses the partition in a `FROM MAP` entry.
pub(super) fn parse_map_partition(name: Bytes) -> Result<PartitionSelector, EntryErrorFn> {
    let fault: EntryErrorFn = |word| ParseError::InvalidMapEntry { word };
    PartitionSelector::from_word(&name).ok_or(fault)
}
