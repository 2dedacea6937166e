//! Checks that the log erases, trims or restores only events that a client request covered, and that no trim becomes
//! irreversible before its grace period ends.
//!
//! Sending a request gives the servers a *mandate* to remove or restore events. The reply ends the mandate. Without a
//! reply, or after an error that leaves the outcome unknown, the request may take effect at any later time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sierradb_protocol::command::RetentionRule;

use super::ghost::Ghost;
use super::removals::{Effect, Note, RETAINED};
use super::retention;
use crate::config::Trouble;
use crate::history::Seen;
use crate::violation::{Checked, Violation, require};
use crate::workload::stage::{Stage, now_ms};

/// The removal or restoration that a request authorises.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mandate {
    /// Erasing the events with these ids.
    Erase(Vec<u128>),
    /// Erasing a stream.
    EraseStream(Bytes),
    /// Trimming a stream before a version.
    Trim(Bytes, u64),
    /// Undoing the trims of the streams with this prefix.
    Undo(Bytes),
    /// Trimming according to a retention rule.
    Retain(RetentionRule),
}

/// The erasures and trims that clients have requested, and the ids of the log records already checked against those
/// requests.
#[derive(Debug, Default)]
pub struct Mandates {
    open: Vec<Mandate>,
    ended: Vec<Mandate>,
    checked: BTreeSet<u128>,
    /// The number of database restores and recoveries, and the time in milliseconds, as of the last call to `check`.
    last: (usize, u64),
    /// For each event id, a lower bound on the time at which the event's last trim was committed.
    trimmed_ms: BTreeMap<u128, u64>,
    /// The ids of all events that were ever erased or irreversibly trimmed, even before a database restore or recovery.
    expendable: BTreeSet<u128>,
}

impl Mandates {
    /// Records a request to erase, trim or restore events. Call it before sending the request.
    pub fn give(&mut self, mandate: Mandate) {
        self.open.push(mandate);
    }

    /// Records that a removal request was answered, so that it justifies no further removals. The caller must first run
    /// `check` on the log records that the request wrote.
    pub fn end(&mut self, mandate: &Mandate) {
        if let Some(at) = self.open.iter().position(|it| it == mandate) {
            self.ended.push(self.open.remove(at));
        }
    }

    /// The prefixes of all retention rules that were ever requested.
    #[must_use]
    pub fn rule_prefixes(&self) -> Vec<String> {
        let prefix = |mandate: &Mandate| match mandate {
            Mandate::Retain(rule) => Some(rule.prefix.clone()),
            _ => None,
        };
        self.open.iter().chain(&self.ended).filter_map(prefix).collect()
    }

    fn check_target(&mut self, stage: &Stage, ghost: &Ghost, note: &Note, event: &Seen) -> Checked {
        let explains = |mandate: &Mandate| match (mandate, note.effect) {
            (Mandate::Erase(ids), Effect::Erase) => ids.contains(&event.id),
            (Mandate::EraseStream(stream), Effect::Erase) => *stream == event.stream,
            (Mandate::Trim(stream, before), Effect::Trim) => {
                *stream == event.stream && event.version < *before
            }
            (Mandate::Undo(prefix), Effect::Restore) => event.stream.starts_with(prefix),
            (Mandate::Retain(rule), Effect::Trim) => {
                retention::may_trim(stage, ghost, rule, note, event)
            }
            _ => false,
        };
        // Also consider answered requests, because a recovery may keep a removal record that was never committed, and a
        // restore may bring back a deleted retention rule.
        let is_new_era = self.last.0 != stage.era();
        let is_revived =
            |it: &&Mandate| is_new_era || (stage.era() > 0 && matches!(it, Mandate::Retain(_)));
        let is_explained =
            self.open.iter().chain(self.ended.iter().filter(is_revived)).any(explains);
        let trimmed_ms =
            self.trimmed_ms.get(&event.id).copied().filter(|_| stage.era() == 0).unwrap_or(0);
        let (is_right, checker, code) = match note.effect {
            Effect::Erase => (is_explained, "erased", "unrequested"),
            Effect::Trim if event.stream.starts_with(RETAINED.as_bytes()) => {
                (is_explained, "retention", "early")
            }
            Effect::Trim | Effect::Restore => (is_explained, "trimmed", "unrequested"),
            Effect::Elapse { grace_ms, .. } => {
                let is_over = trimmed_ms + grace_ms <= now_ms() + retention::slack_ms(stage);
                (is_over && grace_ms == stage.fleet.spec.grace_ms(), "trimmed", "final-early")
            }
        };
        require(is_right, checker, code, || {
            format!(
                "{note:?} has version {} of {:?} at {} ms; the open requests are {:?}",
                event.version,
                event.stream,
                now_ms(),
                self.open
            )
        })?;
        match note.effect {
            Effect::Erase | Effect::Elapse { .. } => drop(self.expendable.insert(event.id)),
            Effect::Trim => drop(self.trimmed_ms.insert(event.id, self.last.1)),
            Effect::Restore => {}
        }
        Ok(())
    }
}

/// Checks the log's new erasure and trim records against the clients' requests.
///
/// # Errors
/// Fails if no request justifies a record, or if an event is redacted on disk without a record that allows it.
pub fn check(stage: &Stage) -> Checked {
    stage.world.advance()?;
    let (ghost, mut mandates) = (stage.world.ghost.borrow(), stage.mandates.borrow_mut());
    for note in ghost.removals.notes() {
        if !mandates.checked.insert(note.id) {
            continue;
        }
        for (partition, sequence) in &note.targets {
            let event = ghost.events_from(*partition, *sequence).next();
            let event =
                event.ok_or_else(|| Violation::new("notes", "invalid", format!("{note:?}")))?;
            mandates.check_target(stage, &ghost, note, event)?;
            if is_intact(stage) {
                check_change(&ghost, note, event)?;
            }
        }
    }
    mandates.last = (stage.era(), now_ms());
    require_expendable(&mandates, ghost.redacted().iter().copied())
}

/// Returns whether the servers can read every event, and have lost no removal record.
#[must_use]
pub fn is_intact(stage: &Stage) -> bool {
    stage.era() == 0 && matches!(stage.world.trouble, Trouble::Crashes | Trouble::Full)
}

/// Checks that `note` changes the state of its target `event`, and that the trimmed events remain a prefix of the stream.
fn check_change(ghost: &Ghost, note: &Note, event: &Seen) -> Checked {
    let Some(stored) = &note.stored else { return Ok(()) };
    let after = |it: &Seen| ghost.removals.state(it.position(), stored.version + 1);
    let detail = || format!("{note:?} has version {} of {:?}", event.version, event.stream);
    let before = ghost.removals.state(event.position(), stored.version);
    require(before != after(event), "notes", "removal-repeated", detail)?;
    let ids = ghost.ids_of(event.partition, Some(&event.stream));
    let around = (event.version.saturating_sub(1)..=event.version + 1)
        .filter_map(|it| ghost.events().get(ids.get(usize::try_from(it).ok()?)?));
    require(around.map(|it| !after(it).is_trimmed()).is_sorted(), "trimmed", "not-a-prefix", detail)
}

/// Checks that the events `ids`, which are redacted in some file, were allowed to lose their content.
///
/// # Errors
/// Fails if one of the events was neither erased nor irreversibly trimmed.
pub fn check_redacted(stage: &Stage, ids: impl Iterator<Item = u128>) -> Checked {
    check(stage)?;
    require_expendable(&stage.mandates.borrow(), ids)
}

fn require_expendable(mandates: &Mandates, mut ids: impl Iterator<Item = u128>) -> Checked {
    let lost = ids.find(|id| !mandates.expendable.contains(id));
    require(lost.is_none(), "trimmed", "content-lost", || {
        format!("event {lost:032x?} is redacted, but was neither erased nor finally trimmed")
    })
}
