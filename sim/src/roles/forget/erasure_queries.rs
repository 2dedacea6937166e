//! Sends `EERASURE`, and compares its replies with the erase and trim records in the durable log.

use std::collections::BTreeSet;

use sierradb_io::Prng;
use sierradb_protocol::command::ErasureCursor;
use sierradb_protocol::reply::{Erasure, ErasurePage, ListedEvent, TagPage};

use super::client::{Client, Stream, require_reply};
use super::writer::tag_of;
use crate::history::SeenEvent;
use crate::oracle::removals::{Effect, Removals};
use crate::violation::{CheckResult, require};
use crate::workload::replies::parse_violation;

impl Client<'_> {
    /// Sends `EERASURE FIND` for the unique tag of an event, preferably a trimmed event. The event must be found unless
    /// it was erased or its trim is final.
    pub(super) async fn find_tag(&mut self, stream: &Stream, rng: &mut Prng) -> CheckResult {
        let mut events = stream.committed_events(self.world);
        events.retain(|it| !it.tags.is_empty());
        events.truncate(if rng.chance(1, 2) { 2 } else { usize::MAX });
        let Some(event) = rng.pick(&events) else { return Ok(()) };
        let (era, floors) = (self.env.ctx.era(), self.world.acknowledged_removals());
        let (mut next, mut found) = (Some(ErasureCursor::default()), Vec::new());
        while let Some(cursor) = next {
            let line = format!("EERASURE FIND TAG {} CURSOR {cursor}", tag_of(event.id));
            let Some(reply) = self.request(&line).await? else { return Ok(()) };
            let page = TagPage::read(&reply).map_err(parse_violation(&reply))?;
            if page.unreadable > 0 {
                return self.world.check_read_error(None, &line);
            }
            require_reply(page.next != Some(cursor), "erased", &line, &reply)?;
            let mut own = page.events.iter().filter(|it| it.event_id.as_u128() == event.id);
            let is_labelled = own.all(|it| matches_stored(it, event));
            require(is_labelled || era != self.env.ctx.era(), "erased", "label", || {
                format!("{line} got {reply:?}")
            })?;
            found.extend(page.events.iter().map(|it| it.event_id.as_u128()));
            next = page.next;
        }
        let disk_log = self.world.disk_log.borrow();
        let (window, at) = (disk_log.removals.window_since(&floors), event.position());
        let is_right = match found.as_slice() {
            [] => window.may_be_erased(at) || window.allows(at, |it| it.is_final),
            [id] => *id == event.id && window.allows(at, |it| !it.is_erased),
            _ => false,
        };
        require(is_right || era != self.env.ctx.era(), "erased", "find", || {
            format!("the search for the tag of {at:?} found {found:032x?}")
        })
    }

    /// Checks that `EERASURE LIST` returns every acknowledged erasure, and no erasure that is not durable.
    pub(super) async fn list_erasures(&mut self) -> CheckResult {
        let floors = self.world.acknowledged_removals();
        let (mut next, mut records) = (Some(ErasureCursor::default()), Vec::new());
        while let Some(cursor) = next {
            let line = format!("EERASURE LIST CURSOR {cursor}");
            let Some(reply) = self.request(&line).await? else { return Ok(()) };
            let page = ErasurePage::read(&reply).map_err(parse_violation(&reply))?;
            require_reply(page.next != Some(cursor), "erased", &line, &reply)?;
            if page.unreadable > 0 {
                return self.world.check_read_error(None, &line);
            }
            records.extend(page.erasures);
            next = page.next;
        }
        // Skip the comparison after a restore or repair. An event can then stay redacted although its erasure record is
        // lost, so the model cannot predict the list.
        if self.env.ctx.era() > 0 {
            return Ok(());
        }
        let position = |it: &Erasure| (it.partition_id.get(), it.partition_sequence);
        let disk_log = self.world.disk_log.borrow();
        for record in &records {
            let at = position(record);
            let is_same = match (&record.event, disk_log.events_from(at.0, at.1).next()) {
                (Some(listed), Some(stored)) => matches_stored(listed, stored),
                (None, Some(_)) => self.world.check_read_error(None, "").is_ok(),
                (_, None) => false,
            };
            let is_right = is_same
                && disk_log.removals.state(at, u64::MAX).is_erased
                && !record.user.is_empty()
                && ["", "ticket-17"].contains(&record.reason.as_str());
            require(is_right, "erased", "list", || format!("the list has {record:?}"))?;
        }
        check_audit(&disk_log.removals, &records)?;
        let listed: BTreeSet<_> = records.iter().map(position).collect();
        let window = disk_log.removals.window_since(&floors);
        let events = self.state.streams.iter().flat_map(|it| it.stored_events(self.world));
        let mut unlisted = events.map(|it| it.position()).filter(|at| !listed.contains(at));
        let missing = unlisted.find(|at| !window.allows(*at, |it| !it.is_erased));
        require(missing.is_none(), "erased", "list", || format!("the list lacks {missing:?}"))
    }
}

fn matches_stored(listed: &ListedEvent, stored: &SeenEvent) -> bool {
    listed.event_id.as_u128() == stored.id
        && listed.partition_key.as_u128() == stored.partition_key
        && (&listed.stream_id, listed.stream_version) == (&stored.stream, stored.version)
        && listed.event_name == stored.name
}

/// Checks that each of `records` has the time, the user and the reason of a tombstone, and that none is repeated.
fn check_audit(removals: &Removals, records: &[Erasure]) -> CheckResult {
    let mut left = Vec::new();
    for note in removals.notes().filter(|it| it.effect == Effect::Erase) {
        let Some(stored) = &note.stored else { continue };
        let time_ms = stored.timestamp_ns / 1_000_000;
        left.extend(note.targets.iter().map(|at| (*at, time_ms, &*stored.metadata)));
    }
    records.iter().try_for_each(|record| {
        let at = (record.partition_id.get(), record.partition_sequence);
        let audit = format!("{}\n{}", record.user, record.reason);
        let found = left.iter().position(|it| *it == (at, record.erased_at_ms, audit.as_bytes()));
        require(found.map(|it| left.swap_remove(it)).is_some(), "erased", "audit", || {
            format!("{record:?} is listed twice, or differs from its tombstone")
        })
    })
}
