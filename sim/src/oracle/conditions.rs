//! P33: the conditions of a stored write hold at its position in the log, and every rejection is justified by stored
//! events.

use std::collections::BTreeSet;

use bytes::Bytes;
use sierradb_protocol::command::{AppendEvent, EWrite};
use sierradb_protocol::id::event_id_of_write;
use sierradb_protocol::{Condition, ErrorCode, ExpectedVersion, Selector};
use uuid::Uuid;

use super::disk_log::DiskLog;
use super::filter::selector_matches;
use super::ledger::{GENERATED_ID, OpId};
use super::removals::Position;
use crate::history::{AppendFailure, SeenEvent, SubmittedEvent, VersionCheck};
use crate::violation::{CheckResult, require};
use crate::workload::checks::Oracle;
use crate::workload::replies;

const NS_PER_MS: u64 = 1_000_000;

/// A submitted write and the conditions attached to it.
#[derive(Debug, Clone)]
pub struct ConditionalWrite {
    /// The id of the submitted write in the `Ledger`.
    pub op: OpId,
    /// The submission's conditions.
    pub conditions: Vec<Condition>,
}

/// Returns the events of a write as the server must store them: with event ids derived from the write id, and with
/// sorted, unique tags.
pub fn expected_events(write: &EWrite, key: Uuid) -> Vec<(AppendEvent, Vec<Bytes>)> {
    let stored = (0..).zip(&write.events).map(|(position, it)| {
        let mut event = it.event.clone();
        let derived = write.write_id.as_ref().map(|id| event_id_of_write(key, id, position));
        event.event_id = derived.or(event.event_id);
        (event, BTreeSet::from_iter(it.tags.clone()).into_iter().collect())
    });
    stored.collect()
}

/// Converts an event of an append request to a `SubmittedEvent`, the form in which the checkers record submitted events.
pub fn to_submitted(event: &AppendEvent, tags: Vec<Bytes>) -> SubmittedEvent {
    SubmittedEvent {
        id: event.event_id.map_or(GENERATED_ID, |it| it.as_u128()),
        stream: event.stream_id.as_str().to_owned(),
        expected: to_version_check(event.expected_version),
        name: String::from_utf8_lossy(event.event_name.as_bytes()).into_owned(),
        timestamp_ns: event.timestamp_ms.map(|ms| ms * NS_PER_MS),
        payload: event.payload.clone(),
        metadata: event.metadata.clone(),
        tags,
    }
}

/// Converts an expected version to the checkers' type.
pub fn to_version_check(version: ExpectedVersion) -> VersionCheck {
    match version {
        ExpectedVersion::Any => VersionCheck::Any,
        ExpectedVersion::Exists => VersionCheck::Exists,
        ExpectedVersion::Empty => VersionCheck::Empty,
        ExpectedVersion::Exact(version) => VersionCheck::Exact(version),
    }
}

fn number_after(text: &str, marker: &str) -> Option<u64> {
    text.split_once(marker)?.1.split(' ').next()?.parse().ok()
}

/// Counts the durable events of a stream whose partition sequence is below `end`.
pub fn stream_len(disk_log: &DiskLog, partition: u16, stream: &[u8], end: u64) -> u64 {
    let is_before = |id: &u128| disk_log.events().get(id).is_some_and(|it| it.sequence < end);
    disk_log.event_ids(partition, Some(&Bytes::copy_from_slice(stream))).partition_point(is_before)
        as u64
}

/// Returns whether `condition` is satisfied by the events stored before `first`, the first event of the conditional
/// write.
fn is_satisfied(disk_log: &DiskLog, condition: &Condition, first: &SeenEvent) -> bool {
    is_satisfied_at(disk_log, condition, first.position(), |_, it| {
        it.partition_key == first.partition_key
    })
}

/// Returns whether `condition` is satisfied by the events before a position. A selector matches only events that it `sees`.
pub fn is_satisfied_at(
    disk_log: &DiskLog,
    condition: &Condition,
    (partition, end): Position,
    sees: impl Fn(&Selector, &SeenEvent) -> bool,
) -> bool {
    match condition {
        Condition::Stream { stream_id, expected: version } => to_version_check(*version)
            .is_met_by(stream_len(disk_log, partition, stream_id.as_bytes(), end)),
        Condition::Absent { selector, from } => {
            let mut earlier =
                disk_log.events_from(partition, *from).take_while(|it| it.sequence < end);
            *from <= end && !earlier.any(|it| selector_matches(selector, it) && sees(selector, it))
        }
    }
}

impl ConditionalWrite {
    /// Checks the write's conditions at its log position, if the write is durable.
    ///
    /// # Errors
    /// Fails if a condition does not hold there.
    pub fn check_stored(&self, world: &Oracle) -> CheckResult {
        let (disk_log, ledger) = (world.disk_log.borrow(), world.ledger.borrow());
        let draft = ledger.op(self.op).submission.events.first();
        let Some(first) = draft.and_then(|it| disk_log.events().get(&it.id)) else { return Ok(()) };
        let broken = self.conditions.iter().find(|it| !is_satisfied(&disk_log, it, first));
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
    pub fn explains_error(
        &self,
        world: &Oracle,
        floor: u64,
        code: ErrorCode,
        text: &str,
    ) -> CheckResult<bool> {
        world.read_disks()?;
        let submission = std::rc::Rc::clone(&world.ledger.borrow().op(self.op).submission);
        let (partition, disk_log) = (submission.partition, world.disk_log.borrow());
        let absent = |start: Option<u64>| {
            self.conditions.iter().filter_map(move |it| match it {
                Condition::Absent { selector, from } if start == Some(*from) => Some(selector),
                _ => None,
            })
        };
        if let Some(AppendFailure::WrongVersion { stream, next }) =
            replies::classify_error(code, text)
        {
            let is_unmet = |it: &Condition| match it {
                Condition::Stream { stream_id, expected: version } => {
                    let len = |end| stream_len(&disk_log, partition, stream_id.as_bytes(), end);
                    // An error reply has spaces in place of control characters.
                    stream_id.as_str().replace(|it: char| it.is_ascii_control(), " ") == stream
                        && !to_version_check(*version).is_met_by(next)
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
        let is_match = |event: &&SeenEvent| {
            event.partition_key == submission.partition_key
                && from <= Some(event.sequence)
                && absent(from).any(|selector| selector_matches(selector, event))
                && submission.events.iter().all(|own| own.id != event.id)
        };
        let named = sequence.and_then(|it| disk_log.events_from(partition, it).next());
        let Some(event) = named.filter(is_match).filter(|_| code == ErrorCode::WrongVer).cloned()
        else {
            return Ok(false);
        };
        drop(disk_log);
        // The error reply revealed this event to a client, so check that the event is committed.
        let timestamp_ns = event.timestamp_ns / NS_PER_MS * NS_PER_MS;
        world.check_event(&SeenEvent { timestamp_ns, ..event }).map(|_| true)
    }
}
