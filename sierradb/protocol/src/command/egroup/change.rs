//! `EGROUP UPDATE` and `EGROUP SEEK`, which change an existing consumer group.

use std::num::NonZeroU32;

use bytes::Bytes;

use super::start::{GroupStart, encode_start, parse_start};
use super::{EGroup, parse_group};
use crate::args::{Args, Upper, set_once};
use crate::command::arguments::{parse_bounded, set_flag_once};
use crate::command::filter_options::{FilterOptions, encode_filter};
use crate::command::follow_from::FollowFrom;
use crate::command::suggest::unknown_option;
use crate::command::table::Command;
use crate::command::words::Words;
use crate::filter::{Filter, Selector};
use crate::group::GroupName;
use crate::limits::{GROUP_DELAY_MAX_MS, LANES_MAX, LEASE_MAX_MS, LEASE_MIN_MS};
use crate::limits::{REVISIT_MAX_MS, REVISIT_MIN_MS};
use crate::parse_error::ParseError;
use crate::partition::PartitionSelector;

/// `EGROUP UPDATE`: changes the settings of a group. A field that is `None` keeps its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupUpdate {
    /// The name of the group.
    pub group: GroupName,
    /// The lease of later deliveries, in milliseconds.
    pub lease_ms: Option<u64>,
    /// The number of failed deliveries after which a stream is parked. `Some(None)` removes the limit.
    pub tries: Option<Option<NonZeroU32>>,
    /// How long after its append an event is delivered at the earliest, in milliseconds.
    pub delay_ms: Option<u64>,
    /// The pause between automatic retries of parked streams, in milliseconds. `Some(None)` turns them off.
    pub revisit_ms: Option<Option<u64>>,
    /// Whether the group stops delivering.
    pub is_paused: Option<bool>,
}

/// `EGROUP SEEK`: moves a group, and optionally changes its lanes or its filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupSeek {
    /// The name of the group.
    pub group: GroupName,
    /// The new positions, or `None` for `CURRENT`. A map without a default keeps the positions that it does not list.
    pub from: Option<FollowFrom<PartitionSelector>>,
    /// The new number of lanes, or `None` to keep it.
    pub lanes: Option<u8>,
    /// The parts of the filter to replace. The group keeps its alternatives, `SINCE` and `NOPAYLOAD` unless they are set here.
    pub filter: Filter,
    /// `ALL`: whether the group keeps no part of its filter.
    pub clears_filter: bool,
    /// A time or a position to start from. If it is set, `from` has no effect.
    pub start: Option<GroupStart>,
    /// Whether the server changes nothing, and replies with a [`SeekPreview`](crate::reply::SeekPreview) instead of `OK`.
    pub is_dry_run: bool,
}

impl GroupUpdate {
    /// Creates a request without changes. Set at least one field before you send it.
    pub fn new(group: GroupName) -> Self {
        Self {
            group,
            lease_ms: None,
            tries: None,
            delay_ms: None,
            revisit_ms: None,
            is_paused: None,
        }
    }

    pub(super) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        const OPTIONS: &[&str] = &["LEASE", "TRIES", "DELAY", "REVISIT", "PAUSED"];
        let mut update = Self::new(parse_group(args)?);
        if args.is_empty() {
            return Err(ParseError::EmptyGroupUpdate);
        }
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"PAUSED" => {
                    let read = |word: &[u8]| match Upper::of(word).as_bytes() {
                        b"YES" => Some(true),
                        b"NO" => Some(false),
                        _ => None,
                    };
                    let value =
                        args.read("PAUSED", read, |word| ParseError::InvalidPaused { word })?;
                    set_once(&mut update.is_paused, "PAUSED", value)?;
                }
                b"TRIES" if take_word(args, b"NONE") => set_once(&mut update.tries, "TRIES", None)?,
                b"REVISIT" if take_word(args, b"NONE") => {
                    set_once(&mut update.revisit_ms, "REVISIT", None)?
                }
                option if update.parse_option(option, args)? => {}
                _ => return Err(unknown_option("EGROUP UPDATE", OPTIONS, &word)),
            }
        }
        Ok(EGroup::Update(update).into())
    }

    /// Parses the value of a setting that `CREATE` has too. Returns false if `option` is no such setting.
    pub(super) fn parse_option(
        &mut self,
        option: &[u8],
        args: &mut Args<'_>,
    ) -> Result<bool, ParseError> {
        match option {
            b"LEASE" => set_once(
                &mut self.lease_ms,
                "LEASE",
                parse_bounded(args, "LEASE", LEASE_MIN_MS, LEASE_MAX_MS)?,
            )?,
            b"TRIES" => {
                let tries = u32::try_from(parse_bounded(args, "TRIES", 1, u32::MAX.into())?);
                set_once(&mut self.tries, "TRIES", tries.ok().and_then(NonZeroU32::new))?;
            }
            b"DELAY" => set_once(
                &mut self.delay_ms,
                "DELAY",
                parse_bounded(args, "DELAY", 0, GROUP_DELAY_MAX_MS)?,
            )?,
            b"REVISIT" => {
                let ms = parse_bounded(args, "REVISIT", REVISIT_MIN_MS, REVISIT_MAX_MS)?;
                set_once(&mut self.revisit_ms, "REVISIT", Some(ms))?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    pub(super) fn encode(&self, words: &mut Words) {
        fn format_or_none(value: Option<impl ToString>) -> String {
            value.map_or_else(|| "NONE".to_owned(), |it| it.to_string())
        }
        words.option("LEASE", self.lease_ms);
        words.option("TRIES", self.tries.map(format_or_none));
        words.option("DELAY", self.delay_ms);
        words.option("REVISIT", self.revisit_ms.map(format_or_none));
        words.option("PAUSED", self.is_paused.map(|it| if it { "YES" } else { "NO" }));
    }
}

impl GroupSeek {
    /// Creates a request that keeps the lanes and the filter.
    pub fn new(group: GroupName, from: Option<FollowFrom<PartitionSelector>>) -> Self {
        let filter = Filter::default();
        Self {
            group,
            from,
            lanes: None,
            filter,
            clears_filter: false,
            start: None,
            is_dry_run: false,
        }
    }

    /// Returns whether the request replaces the names, prefixes and tags of the group.
    pub fn replaces_alternatives(&self) -> bool {
        self.clears_filter || !self.filter.alternatives.is_empty()
    }

    /// Returns the option that limits every alternative of `old`, if the request would remove it without saying `ALL`.
    pub fn forgotten_option(&self, old: &Filter) -> Option<&'static str> {
        let is_forgotten = |values: fn(&Selector) -> &[Bytes]| {
            !old.alternatives.is_empty()
                && old.alternatives.iter().all(|it| !values(it).is_empty())
                && self.filter.alternatives.iter().all(|it| values(it).is_empty())
        };
        match () {
            () if self.clears_filter || !self.replaces_alternatives() => None,
            () if is_forgotten(|it| &it.prefixes) => Some("PREFIX"),
            () if is_forgotten(|it| &it.names) => Some("NAME"),
            () => is_forgotten(|it| &it.tags).then_some("TAG"),
        }
    }

    /// Returns the filter that a group with the filter `old` has after the request.
    pub fn resulting_filter(&self, old: &Filter) -> Filter {
        if self.clears_filter {
            return self.filter.clone();
        }
        let source = if self.replaces_alternatives() { &self.filter } else { old };
        Filter {
            alternatives: source.alternatives.clone(),
            since_ms: self.filter.since_ms.or(old.since_ms),
            omits_payload: self.filter.omits_payload || old.omits_payload,
        }
    }

    pub(super) fn parse(args: &mut Args<'_>) -> Result<Command, ParseError> {
        const OPTIONS: &[&str] = &[
            "FROM",
            "LANES",
            "DRYRUN",
            "ALL",
            "NAME",
            "PREFIX",
            "TAG",
            "OR",
            "SINCE",
            "NOPAYLOAD",
        ];
        let (group, mut is_dry_run) = (parse_group(args)?, false);
        let (mut from, mut lanes, mut clears_filter, mut filter) =
            (None, None, false, FilterOptions::default());
        while let Some(word) = args.next_word() {
            match Upper::of(&word).as_bytes() {
                b"FROM" if take_word(args, b"CURRENT") => set_once(&mut from, "FROM", None)?,
                b"FROM" => set_once(&mut from, "FROM", Some(parse_start(args)?))?,
                b"LANES" => set_once(&mut lanes, "LANES", parse_lane_count(args)?)?,
                b"DRYRUN" => set_flag_once(&mut is_dry_run, "DRYRUN")?,
                b"ALL" => set_flag_once(&mut clears_filter, "ALL")?,
                option if filter.parse_option(option, args)? => {}
                _ => return Err(unknown_option("EGROUP SEEK", OPTIONS, &word)),
            }
        }
        let (from, start) = from.ok_or(ParseError::MissingSeekStart)?.unzip();
        let (filter, start) = (filter.finish()?, start.flatten());
        Ok(EGroup::Seek(Self { group, from, lanes, filter, clears_filter, start, is_dry_run })
            .into())
    }

    pub(super) fn encode(&self, words: &mut Words) {
        encode_start(self.from.as_ref(), self.start, words);
        words.option("LANES", self.lanes);
        words.flag("DRYRUN", self.is_dry_run);
        words.flag("ALL", self.clears_filter);
        encode_filter(&self.filter, words);
    }
}

pub(super) fn parse_lane_count(args: &mut Args<'_>) -> Result<u8, ParseError> {
    Ok(u8::try_from(parse_bounded(args, "LANES", 1, LANES_MAX.into())?).unwrap_or(LANES_MAX))
}

/// Consumes the next argument if it is `word`.
pub(super) fn take_word(args: &mut Args<'_>, word: &[u8]) -> bool {
    args.peek().is_some_and(|it| it.eq_ignore_ascii_case(word)) && args.next_word().is_some()
}
