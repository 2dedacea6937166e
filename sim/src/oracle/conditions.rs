//! P33: the conditions of a stored write hold at its position in the log, and every rejection is justified by stored
//! events.

use std::collections::BTreeSet;

use bytes::Bytes;
use sierradb_protocol::command::{AppendEvent, EWrite};
use sierradb_protocol::id::event_id_of_write;
use sierradb_protocol::{Condition, ErrorCode, ExpectedVersion, Selector};
use uuid::Uuid;

use super::filter::selects;
use super::ghost::Ghost;
use super::ledger::{GENERATED_ID, OpId};
use super::removals::Position;
use crate::history::{Draft, Expected, Failure, Seen};
use crate::violation::{Checked, require};
use crate::workload::answer;
use crate::workload::judge::World;

/// Nanoseconds in a millisecond.
const MS: u64 = 1_000_000;

/// A submitted write and the conditions attached to it.
#[derive(Debug, Clone)]
pub struct Conditional {
    /// The id of the submitted write in the `Ledger`.
    pub op: OpId,
    /// The submission's conditions.
    pub conditions: Vec<Condition>,
}

/// Returns the events of a write as the server must store them: with event ids derived from the write id, and with
/// sorted, unique tags.
pub fn events_of(write: &EWrite, key: Uuid) -> Vec<(AppendEvent, Vec<Bytes>)> {
    let stored = (0..).zip(&write.events).map(|(position, it)| {
        let mut event = it.event.clone();
        let derived = write.write_id.as_ref().map(|id| event_id_of_write(key, id, position));
        event.event_id = derived.or(event.event_id);
        (event, BTreeSet::from_iter(it.tags.clone()).into_iter().collect())
    });
    stored.collect()
}

/// Converts an event of an append request to a `Draft`, the form in which the checkers record submitted events.
pub fn draft(event: &AppendEvent, tags: Vec<Bytes>) -> Draft {
    Draft {
        id: event.event_id.map_or(GENERATED_ID, |it| it.as_u128()),
        stream: event.stream_id.as_str().to_owned(),
        expected: expected(event.expected_version),
        name: String::from_utf8_lossy(event.event_name.as_bytes()).into_owned(),
        timestamp_ns: event.timestamp_ms.map(|ms| ms * MS),
        payload: event.payload.clone(),
        metadata: event.metadata.clone(),
        tags,
    }
}

/// Converts an expected version to the checkers' type.
pub fn expected(version: ExpectedVersion) -> Expected {
    match version {
        ExpectedVersion::Any => Expected::Any,
        ExpectedVersion::Exists => Expected::Exists,
        ExpectedVersion::Empty => Expected::Empty,
        ExpectedVersion::Exact(version) => Expected::Exact(version),
    }
}

fn number_after(text: &str, marker: &str) -> Option<u64> {
    text.split_once(marker)?.1.split(' ').next()?.parse().ok()
}

/// Counts the durable events of a stream whose partition sequence is below `end`.
pub fn stream_len(ghost: &Ghost, partition: u16, stream: &[u8], end: u64) -> u64 {
    let is_before = |id: &u128| ghost.events().get(id).is_some_and(|it| it.sequence < end);
    ghost.ids_of(partition, Some(&Bytes::copy_from_slice(stream))).partition_point(is_before) as u64
}

/// Returns whether `condition` is satisfied by the events stored before `first`, the first event of the conditional
/// write.
fn holds(ghost: &Ghost, condition: &Condition, first: &Seen) -> bool {
    holds_at(ghost, condition, first.position(), |_, it| it.partition_key == first.partition_key)
}

/// Returns whether `condition` is satisfied by the events before a position. A selector matches only events that it `sees`.
pub fn holds_at(
    ghost: &Ghost,
    condition: &Condition,
    (partition, end): Position,
    sees: impl Fn(&Selector, &Seen) -> bool,
) -> bool {
    match condition {
        Condition::Stream { stream_id, expected: version } => {
            expected(*version).is_met_by(stream_len(ghost, partition, stream_id.as_bytes(), end))
        }
        Condition::Absent { selector, from } => {
            let mut earlier =
                ghost.events_from(partition, *from).take_while(|it| it.sequence < end);
            *from <= end && !earlier.any(|it| selects(selector, it) && sees(selector, it))
        }
    }
}

impl Conditional {
    /// Checks the write's conditions at its log position, if the write is durable.
    ///
    /// # Errors
    /// Fails if a condition does not hold there.
    pub fn check_stored(&self, world: &World) -> Checked {
        let (ghost, ledger) = (world.ghost.borrow(), world.ledger.borrow());
        let draft = ledger.op(self.op).submission.events.first();
        let Some(first) = draft.and_then(|it| ghost.events().get(&it.id)) else { return Ok(()) };
        let broken = self.conditions.iter().find(|it| !holds(&ghost, it, first));
        require(broken.is_none(), "conditions", "ignored", || {
            let (op, partition, sequence) = (self.op, first.partition, first.sequence);
            format!("submission {op} is stored at {partition}/{sequence} against {broken:?}")
        })
    }

    /// Returns whether one of the conditions justifies an error reply. `floor` is the number of events that clients had
    /// seen in the partition when the write was sent.
    ///
    /// # Errors
    /// Fails if the event that the error names violates a guarantee.
    pub fn explains(
        &self,
        world: &World,
        floor: u64,
        code: ErrorCode,
        text: &str,
    ) -> Checked<bool> {
        world.advance()?;
        let submission = std::rc::Rc::clone(&world.ledger.borrow().op(self.op).submission);
        let (partition, ghost) = (submission.partition, world.ghost.borrow());
        let absent = |start: Option<u64>| {
            self.conditions.iter().filter_map(move |it| match it {
                Condition::Absent { selector, from } if start == Some(*from) => Some(selector),
                _ => None,
            })
        };
        if let Some(Failure::WrongVersion { stream, next }) = answer::failure(code, text) {
            let is_unmet = |it: &Condition| match it {
                Condition::Stream { stream_id, expected: version } => {
                    let len = |end| stream_len(&ghost, partition, stream_id.as_bytes(), end);
                    // An error reply has spaces in place of control characters.
                    stream_id.as_str().replace(|it: char| it.is_ascii_control(), " ") == stream
                        && !expected(*version).is_met_by(next)
                        && (len(floor)..=len(u64::MAX)).contains(&next)
                }
                Condition::Absent { .. } => false,
            };
            return Ok(self.conditions.iter().any(is_unmet));
        }
        if number_after(text, "of partition ") != Some(partition.into()) {
            return Ok(false);
        }
        if code == ErrorCode::InvalidArg && text.contains("is beyond the end") {
            let from = number_after(text, "sequence ");
            return Ok(from > Some(floor) && absent(from).next().is_some());
        }
        let (sequence, from) = (number_after(text, "event "), number_after(text, "none from "));
        let is_match = |event: &&Seen| {
            event.partition_key == submission.partition_key
                && from <= Some(event.sequence)
                && absent(from).any(|selector| selects(selector, event))
                && submission.events.iter().all(|own| own.id != event.id)
        };
        let named = sequence.and_then(|it| ghost.events_from(partition, it).next());
        let Some(event) = named.filter(is_match).filter(|_| code == ErrorCode::WrongVer).cloned()
        else {
            return Ok(false);
        };
        drop(ghost);
        // The error reply revealed this event to a client, so check that the event is committed.
        world.event(&Seen { timestamp_ns: event.timestamp_ns / MS * MS, ..event }).map(|_| true)
    }
}
