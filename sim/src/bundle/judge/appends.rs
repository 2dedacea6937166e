//! Checks that an append stores exactly its events if its conditions and expected versions hold, and nothing otherwise.

use std::collections::BTreeMap;

use sierradb_protocol::command::{AppendEvent, EWrite, WriteEvent};
use sierradb_protocol::{AnyCommand, Command, Key};
use uuid::Uuid;

use super::Judge;
use crate::bundle::compare::acknowledged;
use crate::bundle::connection::Exchange;
use crate::bundle::record::Place;
use crate::history::{Seen, Submission};
use crate::oracle::conditions::{draft, events_of, expected, holds_at, stream_len};
use crate::oracle::invention::differing;
use crate::oracle::removals::EventState;
use crate::violation::{Checked, Violation, require};

/// Returns the appends among the requests of a transaction as one write, or `None` if there are none.
pub(in crate::bundle) fn write_of<'a>(
    commands: impl Iterator<Item = &'a AnyCommand>,
) -> Option<EWrite> {
    let (mut key, mut events) = (None, Vec::new());
    for command in commands {
        let (own, added) = match command {
            AnyCommand::EWrite(write) => return Some(write.clone()),
            AnyCommand::Base(Command::EAppend(it)) => {
                (it.partition_key, std::slice::from_ref(&it.event))
            }
            AnyCommand::Base(Command::EMAppend(it)) => (Some(it.partition_key), &*it.events),
            _ => continue,
        };
        key = key.or(own);
        events.extend(added.iter().map(|it| WriteEvent::new(it.clone(), Vec::new())));
    }
    (!events.is_empty()).then(|| EWrite::new(None, key.map(Key::Uuid), Vec::new(), events))
}

impl Judge {
    pub(super) fn append(&self, write: &EWrite, exchange: &Exchange) -> Option<Checked> {
        let name = Key::Name(write.events.first()?.event.stream_id.clone());
        let key = self.key_rule.resolve(write.key.as_ref().unwrap_or(&name)).uuid();
        let partition = self.partition_of(key);
        let added = self.ghost.ids_of(partition, None).len() as u64 - self.end_of(partition);
        match exchange.outcome() {
            "ok" => Some(self.accepted(write, key, &acknowledged(&exchange.reply), added)),
            code if added > 0 => Some(Err(Violation::new(
                "invention",
                "event",
                format!("it got {code}, but stored {added} events"),
            ))),
            "WRONGVER" => {
                let may_count =
                    |it: &Seen| self.window().allows(it.position(), |it| !it.is_trimmed());
                let is_justified = self.preconditions(write, key, may_count).is_err();
                Some(require(is_justified, "conditions", "refused", || {
                    format!(
                        "all conditions and expected versions hold, but it got {:?}",
                        exchange.reply
                    )
                }))
            }
            _ => None,
        }
    }

    fn accepted(&self, write: &EWrite, key: Uuid, acked: &[(Uuid, Place)], added: u64) -> Checked {
        let is_whole =
            acked.len() == write.events.len() && [0, acked.len() as u64].contains(&added);
        require(is_whole, "atomic", "log/frame", || {
            format!(
                "of {} events, {} were acknowledged and {added} stored",
                write.events.len(),
                acked.len()
            )
        })?;
        let submission = Submission {
            partition: self.partition_of(key),
            partition_key: key.as_u128(),
            events: Vec::new(),
        };
        for ((event, tags), (id, place)) in events_of(write, key).into_iter().zip(acked) {
            let is_there = |it: &&Seen| {
                (it.position(), it.version) == ((place.partition, place.sequence), place.version)
            };
            let stored = self.stored(*id).filter(is_there).ok_or_else(|| {
                Violation::new(
                    "ghost-local",
                    "not-durable",
                    format!("the disk lacks event {id} at {place:?}"),
                )
            })?;
            // A retry stores nothing, and only its ids show that it is one.
            let difference = match event.event_id.map_or(added > 0, |own| own == *id) {
                true => differing(&submission, &draft(&event, tags), stored).filter(|_| added > 0),
                false => Some("id"),
            };
            if let Some(field) = difference {
                return Err(Violation::new(
                    "invention",
                    "event",
                    format!("the {field} of event {id} differs from the request"),
                ));
            }
        }
        let must_count = |it: &Seen| !self.window().allows(it.position(), EventState::is_trimmed);
        if added > 0 { self.preconditions(write, key, must_count) } else { Ok(()) }
    }

    /// Checks the conditions and expected versions against the log as it was before the request. A selector sees only the
    /// events for which `counts` is true.
    fn preconditions(&self, write: &EWrite, key: Uuid, counts: impl Fn(&Seen) -> bool) -> Checked {
        let partition = self.partition_of(key);
        let end = self.end_of(partition);
        for condition in &write.conditions {
            let holds = holds_at(&self.ghost, condition, (partition, end), |selector, it| {
                let has_lost_tags =
                    !selector.tags.is_empty() && self.window().may_blank(it.position());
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
            let len = lens
                .entry(stream_id)
                .or_insert_with(|| stream_len(&self.ghost, partition, stream_id.as_bytes(), end));
            let is_met = expected(*expected_version).is_met_by(*len);
            require(is_met, "conditions", "version-ignored", || {
                format!("it expects {expected_version} of {stream_id:?}, which had {len} events")
            })?;
            *len += 1;
        }
        Ok(())
    }
}
