//! The ordered dump: prints a prefix of the order of all events, so that a later dump can continue at its last position.
//!
//! The ends of the partitions are looked up one after another. An event beyond the end of its partition can therefore
//! precede the last event of another partition. The dump includes such *late* events, and ends with the last event that
//! is not late.

use std::collections::BTreeMap;

use sierradb::internal::Feature;
use sierradb::internal::removal::NOTICE_NAME;
use sierradb_io::{mutant, site};
use sierradb_net::RespError;
use sierradb_protocol::command::{AllStart, Command, EAll};
use sierradb_protocol::reply::{Event, EventPage};
use sierradb_protocol::{
    ErrorCode, PartitionId, PartitionSelector, Position, Selector, Tenant, Value,
};

use super::{BoundedSource, DumpError, Dumper, Source, warnings};
use crate::data::positions::BEFORE_ALL;

/// The number of late events that are held back. Beyond it, their complete transactions become part of the dump.
const MAX_LATE_EVENTS: u64 = 500;

impl Dumper<'_, '_> {
    /// Reads all partitions in their merged order, at least up to the ends in `parts`.
    pub(super) async fn read_ordered(&mut self, parts: &[BoundedSource]) -> Result<(), DumpError> {
        let mut read = self.ordered_command(self.selector.clone());
        read.with_position = true;
        let reply = self.request_page(&read).await;
        // One partition is in order without `EALL`.
        if self.filter.after.is_none() && parts.len() <= 1 && is_forbidden(&reply) {
            self.remarks.push(warnings::NO_POSITION_WARNING.to_owned());
            return self.read_sources(parts).await;
        }
        let printed = match reply {
            Ok(reply) => self.print_pages(parts, read, reply).await,
            Err(error) => Err(error.into()),
        };
        printed.map_err(|error| match error {
            DumpError::Peer(error @ RespError::Refused { code: ErrorCode::ReadErr, .. }) => {
                DumpError::Corrupt(error)
            }
            DumpError::Peer(error @ RespError::Refused { code: ErrorCode::NoPerm, .. }) => {
                DumpError::not_permitted(error, "--unordered")
            }
            error => error,
        })?;
        if self.filter.after.is_some()
            && !self.selector.is_empty()
            && self.info.has_feature(Feature::Redaction) != Some(false)
            && self.may_hide_notices().await?
        {
            self.remarks.push(warnings::HIDDEN_NOTICES_WARNING.to_owned());
        }
        Ok(())
    }

    /// Prints the pages of `read`, of which `reply` is the first.
    async fn print_pages(
        &mut self,
        parts: &[BoundedSource],
        mut read: EAll,
        mut reply: Value,
    ) -> Result<(), DumpError> {
        let mut ends = BTreeMap::new();
        for part in parts {
            if let Source::Partition(PartitionSelector::Id(id)) = part.source {
                ends.insert(id, part.last + 1);
            }
        }
        self.last_position = Some(self.start().unwrap_or(BEFORE_ALL));
        let max_late = self.io.knob(site!("dump.late_events"), MAX_LATE_EVENTS, 2);
        let mut late = Vec::<Event>::new();
        let (mut has_skipped, mut has_gap) = (false, false);
        loop {
            let page = EventPage::read(&reply)?;
            for event in page.events {
                let end = ends.get(&event.partition_id).copied().unwrap_or(0);
                let due = match late.last() {
                    _ if event.partition_sequence < end => late.len() + 1,
                    _ if mutant!(self.io, dump_cut_at_each_end) => continue,
                    Some(last)
                        if late.len() as u64 >= max_late
                            && last.transaction_id != event.transaction_id =>
                    {
                        late.len()
                    }
                    _ => 0,
                };
                late.push(event);
                for event in late.drain(..due) {
                    let position = event.position;
                    if self.filter.is_in_time_range(&event) {
                        if let Some(first) = position.filter(|_| self.is_at_continuation()) {
                            self.out.predecessor = self.find_predecessor(first).await?;
                        }
                        self.print(event).await?;
                        (self.last_position, has_gap) = (position, has_skipped);
                    } else {
                        has_skipped = true;
                    }
                }
            }
            self.has_trimmed |= page.trimmed > 0;
            let next = |id: &PartitionId| page.cursor.next.get(usize::from(id.get())).copied();
            let passed = ends.iter().map(|(id, end)| next(id).unwrap_or(0).min(*end)).sum::<u64>();
            self.bar.set_position(passed);
            if !page.has_more || passed == ends.values().sum::<u64>() {
                if has_gap {
                    self.last_position = None;
                    self.remarks.push(warnings::UNTIL_NOTE.to_owned());
                }
                return Ok(());
            }
            (read.start, read.cursor) = (None, page.cursor);
            reply = self.request_page(&read).await?;
        }
    }

    /// Returns whether the filter leaves out the notice of an erasure after `--after`, or the user may not find out.
    async fn may_hide_notices(&mut self) -> Result<bool, DumpError> {
        let mut notices = Selector::new().name(NOTICE_NAME);
        // The notices of tenants lie inside them.
        let tenants = self.selector.prefixes.iter().map(|it| Some(Tenant::of(it)?.prefix().into()));
        notices.prefixes = tenants.collect::<Option<_>>().unwrap_or_default();
        let mut read = self.ordered_command(notices);
        loop {
            let reply = self.request_page(&read).await;
            if is_forbidden(&reply) {
                return Ok(true);
            }
            let page = EventPage::read(&reply?)?;
            if !page.events.iter().all(|notice| self.matches_filter(notice)) {
                return Ok(true);
            }
            if !page.has_more {
                return Ok(false);
            }
            // Unlike an ordered read, a plain one ends while other clients append.
            (read.start, read.cursor, read.is_ordered) = (None, page.cursor, false);
        }
    }

    /// Returns the position after which the current round begins.
    fn start(&self) -> Option<Position> {
        self.last_position.filter(|_| self.coverage.is_some()).or(self.filter.after)
    }

    /// Returns whether the dump continues another one, and has no event yet.
    fn is_at_continuation(&self) -> bool {
        self.filter.after.is_some_and(|it| it != BEFORE_ALL && Some(it) == self.last_position)
    }

    pub(super) fn ordered_command(&self, selector: Selector) -> EAll {
        let mut read = EAll {
            filter: selector.into(),
            count: Some(self.page_events),
            is_ordered: true,
            ..EAll::default()
        };
        read.start = self.start().filter(|it| *it != BEFORE_ALL).map(AllStart::Position);
        read.filter.since_ms = self.filter.since;
        read
    }

    pub(super) async fn request_page(&mut self, read: &EAll) -> Result<Value, RespError> {
        self.peer.queue(&Command::EAll(read.clone()));
        self.peer.next_reply().await
    }
}

fn is_forbidden(reply: &Result<Value, RespError>) -> bool {
    matches!(reply, Err(RespError::Refused { code: ErrorCode::NoPerm, .. }))
}
