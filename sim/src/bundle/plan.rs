//! Decides which recorded requests can be replayed, and puts them into one order.
//!
//! The order is that of the replies, except that each connection keeps the order of its requests, and each partition the
//! order of its sequences. Bundled events that no replayed request appends are restored at their place in that order.
//! They are older than the record, came through another node, or belong to a line that is missing.

use std::collections::{BTreeMap, BTreeSet};

use sierradb_protocol::Command;
use sierradb_protocol::command::{Acl, ClientCommand, Properties};

use super::data::BundledLog;
use super::record::{OmitReason, RecordedRequest, Recording};
use super::values::ArgSubstitutes;
use crate::history::SeenEvent;
use crate::oracle::removals::{self, Effect};

/// A blocking read is placed this much later, because its reply can precede that of the append that woke it.
const WAKE_US: u64 = 2_000;

/// The number of server starts before a connection, and its id.
pub(super) type ConnectionId = (usize, u64);

#[derive(Debug, Clone, Copy)]
pub(super) enum Step<'a> {
    Send(ConnectionId, &'a RecordedRequest),
    /// Leaves out a request for the given reason.
    Skip(ConnectionId, &'a RecordedRequest, &'static str),
    Close(ConnectionId),
    /// Appends a transaction of the bundled log.
    Restore(&'a [SeenEvent]),
    /// Trims a stream up to and including this event.
    Trim(&'a SeenEvent),
    Restart {
        is_clean: bool,
    },
}

struct TimedStep<'a> {
    step: Step<'a>,
    at_us: u64,
    /// The partition and the first sequence of the events that the step stores.
    position: Option<(u16, u64)>,
    /// The items that must come first.
    after: Vec<usize>,
}

impl<'a> TimedStep<'a> {
    fn new(at_us: u64, step: Step<'a>) -> Self {
        Self { step, at_us, position: None, after: Vec::new() }
    }
}

pub(super) fn plan_steps<'a>(
    record: &'a Recording,
    log: &'a BundledLog,
    values: &mut ArgSubstitutes,
) -> Vec<Step<'a>> {
    let (start_us, end_us) =
        (record.start_us(), record.ops.iter().map(RecordedRequest::end_us).max().unwrap_or(0));
    let mut items = request_steps(record, values);
    let replayed: BTreeSet<_> = items.iter().filter_map(|it| it.position).collect();
    for frame in log.frames.iter().filter(|it| !it.is_note) {
        let (at_us, position) =
            (frame.append_time_ns / 1_000, frame.events.first().map(SeenEvent::position));
        if at_us <= end_us
            && position.is_some_and(|it| log.has_start_of(it.0) && !replayed.contains(&it))
        {
            let restore = TimedStep::new(at_us, Step::Restore(&frame.events));
            items.push(TimedStep { position, ..restore });
        }
    }
    let trims = last_trimmed(log, start_us);
    items.extend(trims.map(|event| TimedStep::new(start_us.saturating_sub(1), Step::Trim(event))));
    let mut is_clean = false;
    for note in &record.notes {
        if note.event == "start" && start_us < note.t_us && note.t_us <= end_us {
            items.push(TimedStep::new(note.t_us - 1, Step::Restart { is_clean }));
        }
        is_clean = note.event == "stop";
    }
    sort_steps(items)
}

fn request_steps<'a>(record: &'a Recording, values: &mut ArgSubstitutes) -> Vec<TimedStep<'a>> {
    let starts: Vec<u64> =
        record.notes.iter().filter(|it| it.event == "start").map(|it| it.t_us).collect();
    let (mut items, mut last) = (Vec::new(), BTreeMap::new());
    // The connections whose open transaction has been replayed in full so far.
    let mut queueing = BTreeSet::new();
    for op in &record.ops {
        let id = (starts.partition_point(|t_us| *t_us <= op.t_us), op.conn);
        let command = values.rebuild_command(op);
        let is_queued = op.outcome == "queued" || (op.ends_transaction() && op.outcome != "ERR");
        let obstacle = skip_reason(op, command.as_ref())
            .or((is_queued && !queueing.contains(&id))
                .then_some("part of an incomplete transaction"));
        if obstacle.is_some() || op.ends_transaction() {
            queueing.remove(&id);
        } else if command == Some(Command::Multi) {
            queueing.insert(id);
        }
        let blocks = command.is_some_and(|it| Properties::of(&it).block_ms.is_some());
        let at_us = op.end_us().saturating_add(if blocks { WAKE_US } else { 0 });
        items.push(TimedStep {
            step: obstacle.map_or(Step::Send(id, op), |reason| Step::Skip(id, op, reason)),
            at_us,
            position: op.partition.zip(op.sequence).filter(|_| obstacle.is_none() && !op.repeated),
            after: last.insert(id, (items.len(), at_us)).map(|it| it.0).into_iter().collect(),
        });
    }
    let close = |(id, (index, at_us))| TimedStep {
        after: vec![index],
        ..TimedStep::new(at_us, Step::Close(id))
    };
    items.extend(last.into_iter().map(close));
    items
}

fn skip_reason(op: &RecordedRequest, command: Option<&Command>) -> Option<&'static str> {
    Some(match (op.omitted, op.outcome.as_str(), command) {
        (Some(OmitReason::Secret), ..) | (.., Some(Command::Acl(Acl::Load))) => {
            "users and secrets are not recorded"
        }
        (Some(OmitReason::Rejected), ..) | (_, "NOPERM" | "NOAUTH", _) => {
            "invalid or not permitted"
        }
        (Some(OmitReason::Long), ..) => "too long to be recorded",
        (Some(OmitReason::Other), ..) => "the arguments were not recorded",
        (_, "unanswered", _) => "the connection closed before the reply",
        (_, "TRYAGAIN" | "CLUSTERDOWN" | "TIMEOUT" | "MISCONF" | "READERR" | "WRITEERR", _) => {
            "failed because of a fault or overload"
        }
        (.., None) => "this simulator cannot parse it",
        (
            ..,
            Some(Command::Client(
                ClientCommand::Reply(_) | ClientCommand::Kill(_) | ClientCommand::KillAddress(_),
            )),
        ) => "would mute or close the replay's connections",
        _ => return None,
    })
}

/// Returns the last event of each stream that was trimmed when the record began.
fn last_trimmed(log: &BundledLog, start_us: u64) -> impl Iterator<Item = &SeenEvent> {
    let mut trimmed = BTreeSet::new();
    for note in log.notes_before(start_us).filter_map(removals::parse) {
        match note.effect {
            Effect::Trim => trimmed.extend(note.targets),
            Effect::Restore => trimmed.retain(|it| note.targets.binary_search(it).is_err()),
            Effect::Erase | Effect::Elapse { .. } => {}
        }
    }
    let mut last = BTreeMap::new();
    for event in log.frames.iter().flat_map(|it| &it.events) {
        if trimmed.contains(&event.position()) && log.has_start_of(event.partition) {
            last.insert((event.partition, &event.stream), event);
        }
    }
    last.into_values()
}

/// Sorts the items by time, and moves those on which an item depends in front of it.
fn sort_steps(mut items: Vec<TimedStep<'_>>) -> Vec<Step<'_>> {
    let stored: BTreeSet<_> =
        items.iter().enumerate().filter_map(|(index, it)| Some((it.position?, index))).collect();
    for (((one, _), earlier), ((other, _), later)) in stored.iter().zip(stored.iter().skip(1)) {
        if let Some(item) = items.get_mut(*later).filter(|_| one == other) {
            item.after.push(*earlier);
        }
    }
    let by_time: BTreeSet<_> =
        items.iter().enumerate().map(|(index, it)| (it.at_us, index)).collect();
    let mut stack: Vec<usize> = by_time.into_iter().rev().map(|(_, index)| index).collect();
    let mut items: Vec<_> = items.into_iter().map(Some).collect();
    let mut steps = Vec::with_capacity(items.len());
    // Each dependency is followed once, so even a contradictory record gives an order.
    while let Some(index) = stack.pop() {
        let Some(slot) = items.get_mut(index) else { continue };
        match slot.as_mut().and_then(|it| it.after.pop()) {
            Some(earlier) => stack.extend([index, earlier]),
            None => steps.extend(slot.take().map(|it| it.step)),
        }
    }
    steps
}
