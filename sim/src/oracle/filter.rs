//! P32: a filtered read returns exactly the events that match its filter, and its resume position skips none of them.
//!
//! The unfiltered events come from the independent reader, and the matching shares no code with the product.

use bytes::Bytes;
use sierradb_protocol::{Filter, Selector};

use super::disk_log::DiskLog;
use super::order::sort_key;
use crate::history::SeenEvent;
use crate::violation::{CheckResult, require};
use crate::workload::checks::Oracle;

const NS_PER_MS: u64 = 1_000_000;

/// The criteria by which a read selects events.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReadFilter {
    /// The read's filter.
    pub filter: Filter,
    /// The partition key, if the read is limited to one.
    pub key: Option<u128>,
}

/// The part of one partition that a reply covers.
#[derive(Debug, Clone, Copy)]
pub struct SequenceSpan {
    /// The partition.
    pub partition: u16,
    /// The sequence at which the read started.
    pub start: u64,
    /// The sequence at which the reply says to resume.
    pub next: u64,
}

/// Returns whether `event` matches `selector`: any of its event names, any of its stream prefixes, and all of its tags.
/// An empty list matches everything.
pub fn selector_matches(selector: &Selector, event: &SeenEvent) -> bool {
    // No generated id begins with `@` unless it lies in a tenant.
    let local =
        event.stream.strip_prefix(b"@").and_then(|it| it.splitn(2, |it| *it == b'/').nth(1));
    let has_prefix = |prefix: &Bytes| match prefix.strip_prefix(b"@*/") {
        Some(start) => local.is_some_and(|it| it.starts_with(start)),
        None => event.stream.starts_with(prefix),
    };
    (selector.names.is_empty() || selector.names.contains(&event.name))
        && (selector.prefixes.is_empty() || selector.prefixes.iter().any(has_prefix))
        && selector.tags.iter().all(|tag| event.tags.contains(tag))
}

impl ReadFilter {
    /// Returns whether `event` matches the read's filter and partition key.
    pub fn matches(&self, event: &SeenEvent) -> bool {
        let Filter { alternatives, since_ms, .. } = &self.filter;
        self.key.is_none_or(|key| key == event.partition_key)
            && since_ms.is_none_or(|ms| event.timestamp_ns / NS_PER_MS >= ms)
            && (alternatives.is_empty()
                || alternatives.iter().any(|it| selector_matches(it, event)))
    }

    /// Returns whether the read must return a stored event: the event matches the filter, even after a possible erasure
    /// of its tags, and cannot have been trimmed.
    #[must_use]
    pub fn must_return(&self, disk_log: &DiskLog, event: &SeenEvent) -> bool {
        self.matches_if_erased(disk_log, event)
            && !disk_log.removals.window().may_hide(event.position())
    }

    /// Returns whether a stored event matches the filter. An event that may have been erased must also match without
    /// its tags.
    #[must_use]
    pub fn matches_if_erased(&self, disk_log: &DiskLog, event: &SeenEvent) -> bool {
        self.matches(event)
            && (!disk_log.removals.window().may_be_erased(event.position())
                || self.matches(&event.clone().into_erased()))
    }

    /// Returns the sequences of the durable events in `span` that the filtered read must return.
    pub fn required_sequences(&self, world: &Oracle, span: SequenceSpan) -> Vec<u64> {
        let disk_log = world.disk_log.borrow();
        let events = disk_log.events_from(span.partition, span.start);
        let in_span = events.take_while(|it| it.sequence < span.next);
        let passing = in_span.filter(|it| self.must_return(&disk_log, it));
        passing.map(|it| it.sequence).collect()
    }

    /// Checks a received event, and fills in its stored payload if the read omitted payloads.
    ///
    /// # Errors
    /// Fails if the event does not match the filter, or has a payload that was not requested.
    pub fn check_and_fill(&self, world: &Oracle, mut event: SeenEvent) -> CheckResult<SeenEvent> {
        let is_right =
            self.matches(&event) && (!self.filter.omits_payload || event.payload.is_empty());
        require(is_right, "filter", "unwanted", || {
            format!("{self:?} returned {:.400}", format!("{event:?}"))
        })?;
        if self.filter.omits_payload && !event.is_erased {
            world.read_disks()?;
            let disk_log = world.disk_log.borrow();
            event.payload =
                disk_log.events().get(&event.id).map(|it| it.payload.clone()).unwrap_or_default();
        }
        Ok(event)
    }

    /// Checks that `events` are exactly the durable events within `spans` that match the filter.
    ///
    /// # Errors
    /// Fails if an event is missing, repeated or out of order, or if a resume position moves backwards or beyond the
    /// log.
    pub fn check_page(
        &self,
        world: &Oracle,
        spans: &[SequenceSpan],
        events: &[SeenEvent],
    ) -> CheckResult {
        world.read_disks()?;
        let mut total = 0;
        for span in spans {
            let end = world.disk_log.borrow().event_ids(span.partition, None).len() as u64;
            let is_placed = (span.start..=end.max(span.start)).contains(&span.next);
            require(is_placed, "filter", "position", || format!("{span:?} of {end} events"))?;
            let own = events.iter().filter(|it| it.partition == span.partition);
            let found: Vec<u64> = own.clone().map(|it| it.sequence).collect();
            let mut expected = self.required_sequences(world, *span);
            // The read may have returned events that were removed afterwards.
            let removable =
                own.filter(|it| it.is_removable() && self.matches(it)).map(|it| it.sequence);
            expected.extend(removable.filter(|it| (span.start..span.next).contains(it)));
            expected.sort_unstable();
            expected.dedup();
            require(found == expected, "filter", "events", || {
                format!("{span:?} has {:.300} for {self:?}", format!("{expected:?}, not {found:?}"))
            })?;
            total += found.len();
        }
        require(total == events.len(), "filter", "events", || {
            format!("only {total} of {} events lie in {spans:?}", events.len())
        })
    }

    /// Checks the order of the events in one `EALL ORDERED` reply.
    ///
    /// # Errors
    /// Fails if the reply is unsorted, or omits a matching event that a client has already seen and that sorts before
    /// the reply's last event.
    pub fn check_order(
        &self,
        world: &Oracle,
        spans: &[SequenceSpan],
        events: &[SeenEvent],
    ) -> CheckResult {
        let (disk_log, ledger) = (world.disk_log.borrow(), world.ledger.borrow());
        let following = spans.iter().filter_map(|span| {
            let floor = ledger.sequence_floor(span.partition);
            let rest = disk_log.events_from(span.partition, span.next);
            rest.take_while(|it| it.sequence < floor).find(|it| self.must_return(&disk_log, it))
        });
        let first = following.map(|it| sort_key(&disk_log, it)).min();
        let keys: Vec<_> = events.iter().map(|it| sort_key(&disk_log, it)).chain(first).collect();
        require(keys.is_sorted(), "filter", "unsorted", || {
            format!(
                "{self:?} has the (time, partition, sequence) {keys:?}; the last may be still to come"
            )
        })
    }
}
