//! Checks that an append stores exactly its events if its conditions and expected versions hold, and nothing otherwise.

use std::collections::BTreeMap;

use sierradb_protocol::command::{AppendEvent, EWrite, WriteEvent};
use sierradb_protocol::{Command, Key};
use uuid::Uuid;

use super::ReplayChecker;
use crate::bundle::compare::acked_events;
use crate::bundle::connection::Exchange;
use crate::bundle::record::EventPosition;
use crate::history::{SeenEvent, Submission};
use crate::oracle::conditions::{
    expected_events, is_satisfied_at, stream_len, to_submitted, to_version_check,
};
use crate::oracle::provenance::differing_field;
use crate::oracle::removals::EventState;
use crate::violation::{CheckResult, Violation, require};

/// Returns the appends among the requests of a transaction as one write, or `None` if there are none.
pub(in crate::bundle) fn merge_appends<'a>(
    commands: impl Iterator<Item = &'a Command>,
) -> Option<EWrite> {
    let (mut key, mut events) = (None, Vec::new());
    for command in commands {
        let (own, added) = match command {
            Command::EWrite(write) => return Some(write.clone()),
            Command::EAppend(it) => (it.partition_key, std::slice::from_ref(&it.event)),
            Command::EMAppend(it) => (Some(it.partition_key), &*it.events),
            _ => continue,
        };
        key = key.or(own);
        events.extend(added.iter().map(|it| WriteEvent::new(it.clone(), Vec::new())));
    }
    (!events.is_empty()).then(|| EWrite::new(None, key.map(Key::Uuid), Vec::new(), events))
}

impl ReplayChecker {
    pub(super) fn check_append(&self, write: &EWrite, exchange: &Exchange) -> Option<CheckResult> {
        let name = Key::Name(write.events.first()?.event.stream_id.clone());
        let key = self.key_rule.resolve(write.key.as_ref().unwrap_or(&name)).uuid();
        let partition = self.partition_of(key);
        let added =
            self.disk_log.event_ids(partition, None).len() as u64 - self.partition_end(partition);
        match exchange.outcome() {
            "ok" => Some(self.check_accepted(write, key, &acked_events(&exchange.reply), added)),
            code if added > 0 => {
                let detail = format!("it got {code}, but stored {added} events");
                Some(Err(Violation::new("invention", "event", detail)))
            }
            "WRONGVER" => {
                let may_count = |it: &SeenEvent| {
                    self.removal_window().allows(it.position(), |it| !it.is_trimmed())
                };
                let is_justified = self.check_preconditions(write, key, may_count).is_err();
                Some(require(is_justified, "conditions", "refused", || {
                    let reply = &exchange.reply;
                    format!("all conditions and expected versions hold, but it got {reply:?}")
                }))
            }
            _ => None,
        }
    }

    fn check_accepted(
        &self,
        write: &EWrite,
        key: Uuid,
        acked: &[(Uuid, EventPosition)],
        added: u64,
    ) -> CheckResult {
        let is_whole =
            acked.len() == write.events.len() && [0, acked.len() as u64].contains(&added);
        require(is_whole, "atomic", "log/frame", || {
            let (sent, count) = (write.events.len(), acked.len());
            format!("of {sent} events, {count} were acknowledged and {added} stored")
        })?;
        let partition = self.partition_of(key);
        let submission = Submission { partition, partition_key: key.as_u128(), events: Vec::new() };
        for ((event, tags), (id, place)) in expected_events(write, key).into_iter().zip(acked) {
            let is_there = |it: &&SeenEvent| {
                (it.position(), it.version) == ((place.partition, place.sequence), place.version)
            };
            let stored = self.stored_event(*id).filter(is_there).ok_or_else(|| {
                let detail = format!("the disk lacks event {id} at {place:?}");
                Violation::new("ghost-local", "not-durable", detail)
            })?;
            // A retry stores nothing, and only its ids show that it is one.
            let difference = match event.event_id.map_or(added > 0, |own| own == *id) {
                true => differing_field(&submission, &to_submitted(&event, tags), stored)
                    .filter(|_| added > 0),
                false => Some("id"),
            };
            if let Some(field) = difference {
                let detail = format!("the {field} of event {id} differs from the request");
                return Err(Violation::new("invention", "event", detail));
            }
        }
        let must_count =
            |it: &SeenEvent| !self.removal_window().allows(it.position(), EventState::is_trimmed);
        if added > 0 { self.check_preconditions(write, key, must_count) } else { Ok(()) }
    }

    /// Checks the conditions and expected versions against the log as it was before the request. A selector sees only the
    /// events for which `counts` is true.
    fn check_preconditions(
        &self,
        write: &EWrite,
        key: Uuid,
        counts: impl Fn(&SeenEvent) -> bool,
    ) -> CheckResult {
        let partition = self.partition_of(key);
        let end = self.partition_end(partition);
        for condition in &write.conditions {
            let holds =
                is_satisfied_at(&self.disk_log, condition, (partition, end), |selector, it| {
                    let has_lost_tags = !selector.tags.is_empty()
                        && self.removal_window().may_be_erased(it.position());
                    it.partition_key == key.as_u128() && counts(it) && !has_lost_tags
                });
            require(holds, "conditions", "ignored", || {
                format!("it is stored at {partition}/{end} against {condition:?}")
            })?;
        }
        let mut lens = BTreeMap::new();
        for AppendEvent { stream_id, expected_version, .. } in
            write.events.iter().map(|it| &it.event)
        {
            let len = lens.entry(stream_id).or_insert_with(|| {
                stream_len(&self.disk_log, partition, stream_id.as_bytes(), end)
            });
            let is_met = to_version_check(*expected_version).is_met_by(*len);
            require(is_met, "conditions", "version-ignored", || {
                format!("it expects {expected_version} of {stream_id:?}, which had {len} events")
            })?;
            *len += 1;
        }
        Ok(())
    }
}
