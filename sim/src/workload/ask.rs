//! Converts planned requests into commands at send time, filling in the ids, expected versions and positions that
//! depend on earlier replies.

use bytes::Bytes;
use sierradb_protocol::command::{
    AppendEvent, Command, EAll, EAppend, EGet, EMAppend, EPScan, EPSeek, EPSeq, EPSub, ERead,
    ESInfo, ESVer, EScan, ESeek, EStreams, FollowFrom, PushKind, ReadSources,
};
use sierradb_protocol::id::{uuid_to_partition_hash, uuid_v7_with_partition_hash_from};
use sierradb_protocol::{
    EventName, ExpectedVersion, PartitionId, PartitionItem, PartitionSelector, PartitionSet, Range,
    RangeEnd, RangeStart, StreamId,
};
use uuid::Uuid;

use super::answer::{Awaited, Shape};
use super::convert::stream_id;
use super::generate::Home;
use super::judge::{Scan, World};
use super::payload::payload;
use super::plan::{EventPlan, Expect, Request};
use super::session::Session;
use crate::config::Trouble;
use crate::history::{Draft, Expected, StreamKey, Submission};
use crate::oracle::ledger::{Fate, OpId};
use crate::oracle::times::Searched;
use crate::violation::{Checked, Violation};

/// Identifies a planned request by client, step and index within the step. It is used to make event ids and payloads
/// unique.
#[derive(Debug, Clone, Copy)]
struct Origin {
    client: u64,
    step: u64,
    nth: u64,
}

impl Origin {
    /// Returns a number that uniquely identifies the request within the simulation.
    fn tag(self) -> u64 {
        (self.client << 40) | (self.step << 12) | self.nth
    }
}

/// Nanoseconds per millisecond.
const MS: u64 = 1_000_000;

/// The base of client-supplied timestamps, in milliseconds since 1970.
const EPOCH_MS: u64 = 1_700_000_000_000;

type Prepared = Checked<Vec<(Command, Awaited)>>;

pub(super) fn prepare(session: &mut Session, step: u32, nth: u32, request: &Request) -> Prepared {
    let stage = std::rc::Rc::clone(&session.stage);
    let world = &stage.world;
    let origin =
        Origin { client: session.number as u64, step: u64::from(step), nth: u64::from(nth) };
    match request {
        Request::Append { key, events, is_queued, more } => {
            let submission = submission(world, origin, *key, events, *more);
            let op = world.ledger.borrow_mut().submit(submission);
            append(session, world, op, *is_queued)
        }
        Request::Repeat { back } => match earlier(session, *back) {
            Some(op) => append(session, world, op, false),
            None => Ok(Vec::new()),
        },
        Request::Conflict { back } => {
            let Some(op) = earlier(session, *back) else { return Ok(Vec::new()) };
            let op = similar(world, origin, op);
            append(session, world, op, false)
        }
        Request::EventPage { count } if world.trouble != Trouble::Lying => {
            let cursor = session.event_tour.asks(world);
            let command = EAll { cursor: cursor.clone(), count: Some(*count) };
            Ok(vec![(Command::EAll(command), Awaited::EventPage(cursor))])
        }
        Request::StreamPage { count } if world.trouble != Trouble::Lying => {
            let cursor = session.stream_tour.asks(world);
            let command = EStreams { cursor: cursor.clone(), prefix: None, count: Some(*count) };
            Ok(vec![(Command::EStreams(command), Awaited::StreamPage(cursor))])
        }
        other => Ok(read(world, other)?.into_iter().collect()),
    }
}

/// Registers a new single-event append in the ledger, and returns its command. `step` must be unique among one client's
/// appends.
///
/// # Errors
/// Fails if the generated stream name is invalid.
pub fn single_append(
    world: &World,
    client: usize,
    step: u32,
    key: u32,
    plan: EventPlan,
) -> Checked<(Command, Awaited)> {
    let origin = Origin { client: client as u64, step: step.into(), nth: 0 };
    let submission = submission(world, origin, key, &[plan], 0);
    let (partition, partition_key) = (submission.partition, submission.partition_key);
    let events = submission.events.iter().map(event).collect::<Result<Vec<_>, _>>()?;
    let event =
        events.into_iter().next().ok_or_else(|| Violation::new("workload", "append", ""))?;
    let op = world.ledger.borrow_mut().submit(submission);
    let attempt = world.begin(op, world.disks.boots());
    let command = EAppend { partition_key: Some(Uuid::from_u128(partition_key)), event };
    Ok((Command::EAppend(command), Awaited::Append { attempt, partition, shape: Shape::Single }))
}

fn earlier(session: &Session, back: usize) -> Option<OpId> {
    let at = session.sent.len().checked_sub(back + 1)?;
    session.sent.get(at).copied()
}

/// Registers a conflicting submission: it reuses the event ids of `op`, but differs in one aspect, such as the payload.
fn similar(world: &World, origin: Origin, op: OpId) -> OpId {
    let mut ledger = world.ledger.borrow_mut();
    let mut other = Submission::clone(&ledger.op(op).submission);
    // Leave the events' content unchanged only if the original submission is stored and cannot be lost. Otherwise the
    // checkers could not tell which submission a stored event came from.
    let is_stored = ledger.op(op).fate == Fate::Stored && world.is_whole();
    let len = other.events.len();
    let (tag, way) = (origin.tag(), (origin.step + origin.nth) % 8);
    for draft in &mut other.events {
        draft.expected = Expected::Any;
    }
    match way {
        0 if is_stored => {
            let mut more = other.events.last().cloned().expect("a submission has events");
            more.id = event_id_of(origin, 0);
            other.events.push(more);
            return ledger.submit_in_vain(other);
        }
        1 if is_stored && len > 1 => {
            other.events.pop();
            return ledger.submit_in_vain(other);
        }
        2 if is_stored && len > 1 => {
            other.events.reverse();
            return ledger.submit_in_vain(other);
        }
        3 => other.events.iter_mut().for_each(|draft| draft.name = format!("Other{tag:x}")),
        4 => (0..).zip(&mut other.events).for_each(|(nth, draft)| {
            draft.metadata = payload(tag, nth, draft.metadata.len() + 24);
        }),
        _ => (0..).zip(&mut other.events).for_each(|(nth, draft)| {
            draft.payload = payload(tag, nth, draft.payload.len() + 24);
        }),
    }
    ledger.submit(other)
}

fn submission(
    world: &World,
    origin: Origin,
    key: u32,
    events: &[EventPlan],
    more: u32,
) -> Submission {
    let home = world.places.home_at(key);
    let ledger = world.ledger.borrow();
    let mut drafts: Vec<Draft> = Vec::with_capacity(events.len());
    for (nth, event) in (0..).zip(events) {
        let (partition, stream) = world.places.stream_at(key, event.stream);
        let before = drafts.iter().filter(|draft| draft.stream == stream).count() as u64;
        let next = ledger.version_floor(&(partition, stream.clone())) + before;
        let tag = origin.tag();
        drafts.push(Draft {
            id: event_id(home, origin, nth),
            tags: Vec::new(),
            expected: expected(event.expect, next),
            stream,
            name: format!("Event{}", (tag + nth) % 3),
            timestamp_ns: tag.is_multiple_of(2).then_some((EPOCH_MS + (tag >> 12)) * MS),
            payload: payload(tag, nth, event.len),
            metadata: payload(tag, nth + 1_000, usize::try_from((tag + nth) % 40).unwrap_or(0)),
        });
    }
    let planned = events.len() as u64;
    for nth in planned..planned + u64::from(more) {
        let (_, stream) = match nth.is_multiple_of(2) {
            true => world.places.stream_at(key, 0),
            false => world.places.single_stream(key, (origin.tag() << 12) | nth),
        };
        drafts.push(Draft {
            id: event_id(home, origin, nth),
            tags: Vec::new(),
            expected: Expected::Any,
            stream,
            name: "Event".to_owned(),
            timestamp_ns: None,
            payload: payload(origin.tag(), nth, usize::try_from(nth % 9).unwrap_or(0)),
            metadata: Bytes::new(),
        });
    }
    Submission { partition: home.partition, partition_key: home.key.as_u128(), events: drafts }
}

fn expected(plan: Expect, next: u64) -> Expected {
    match plan {
        Expect::Any => Expected::Any,
        Expect::Exists => Expected::Exists,
        Expect::Last(plus) => match next.checked_add_signed(plus) {
            None | Some(0) => Expected::Empty,
            Some(next) => Expected::Exact(next - 1),
        },
    }
}

/// Generates an event id. Half embed the partition hash, like server-generated ids, and half are arbitrary.
fn event_id(home: &Home, origin: Origin, nth: u64) -> u128 {
    let unique = (origin.client << 24) | (origin.nth << 12) | nth;
    if origin.step.is_multiple_of(2) {
        let hash = uuid_to_partition_hash(home.key);
        let time_ms = EPOCH_MS + origin.step;
        uuid_v7_with_partition_hash_from(time_ms, 0, unique, hash).as_u128()
    } else {
        event_id_of(origin, nth)
    }
}

fn event_id_of(origin: Origin, nth: u64) -> u128 {
    let unique = (origin.client << 24) | (origin.nth << 12) | nth;
    (u128::from(origin.step.wrapping_mul(0x9e37_79b9_7f4a_7c15)) << 64) | u128::from(unique)
}

fn append(session: &mut Session, world: &World, op: OpId, is_queued: bool) -> Prepared {
    let submission = std::rc::Rc::clone(&world.ledger.borrow().op(op).submission);
    let key = Uuid::from_u128(submission.partition_key);
    let mut events = submission.events.iter().map(event).collect::<Result<Vec<_>, _>>()?;
    let attempt = world.begin(op, world.disks.boots());
    session.sent.push(op);
    let fields = [
        ("op", op as u64),
        ("p", u64::from(submission.partition)),
        ("events", events.len() as u64),
    ];
    session.stage.note(session.number, "op.append", &fields);
    let partition = submission.partition;
    let single = |event| Command::EAppend(EAppend { partition_key: Some(key), event });
    if is_queued {
        let queued = events.into_iter().map(|event| (single(event), Awaited::Queued));
        let end = (Command::Exec, Awaited::Append { attempt, partition, shape: Shape::Queued });
        let all = std::iter::once((Command::Multi, Awaited::Queued)).chain(queued);
        return Ok(all.chain([end]).collect());
    }
    let is_single = events.len() == 1;
    let (command, shape) = match events.pop() {
        Some(event) if is_single => (single(event), Shape::Single),
        last => {
            events.extend(last);
            (Command::EMAppend(EMAppend { partition_key: key, events }), Shape::Several)
        }
    };
    Ok(vec![(command, Awaited::Append { attempt, partition, shape })])
}

fn event(draft: &Draft) -> Checked<AppendEvent> {
    let name = EventName::new(draft.name.as_str())
        .map_err(|error| Violation::new("workload", "event-name", error.to_string()))?;
    let mut event = AppendEvent::new(stream_id(&draft.stream)?, name);
    event.event_id = Some(Uuid::from_u128(draft.id));
    event.expected_version = match draft.expected {
        Expected::Any => ExpectedVersion::Any,
        Expected::Exists => ExpectedVersion::Exists,
        Expected::Empty => ExpectedVersion::Empty,
        Expected::Exact(version) => ExpectedVersion::Exact(version),
    };
    event.timestamp_ms = draft.timestamp_ns.map(|ns| ns / MS);
    event.payload = Bytes::clone(&draft.payload);
    event.metadata = Bytes::clone(&draft.metadata);
    Ok(event)
}

fn read(world: &World, request: &Request) -> Checked<Option<(Command, Awaited)>> {
    let ledger = world.ledger.borrow();
    let stream = |key: u32, stream: u32| -> Checked<(StreamKey, StreamId, Option<Uuid>)> {
        let place = world.places.stream_at(key, stream);
        let id = stream_id(&place.1)?;
        Ok((place, id, Some(world.places.home_at(key).key)))
    };
    let partition = |key: u32| world.places.home_at(key).partition;
    let selector = |partition: u16| PartitionSelector::Id(PartitionId(partition));
    let range = |scan: &Scan| Range {
        start: RangeStart::At(scan.start),
        end: scan.last.map_or(RangeEnd::Last, RangeEnd::At),
    };
    let scan = |what: String, partition: u16, floor: u64, back: u64| {
        let start = floor.saturating_sub(back);
        // Derive the scan's direction and optional end from `back`, so that no extra random numbers are needed.
        let last = (back % 7 == 2).then_some(start + back / 2);
        let floor = last.map_or(floor, |last| floor.min(last + 1));
        Scan { what, partition, start, floor, is_backward: back % 3 == 1, last }
    };
    Ok(match request {
        Request::Get { back } => {
            let ids = ledger.ids();
            let id = ids.len().checked_sub(back + 1).and_then(|at| ids.get(at)).copied();
            let id = id.unwrap_or(5);
            let pinned = ledger.place(id).map(|place| place.partition);
            let command = Command::EGet(EGet { event_id: Uuid::from_u128(id) });
            Some((command, Awaited::Event { id, pinned }))
        }
        Request::ScanStream { key, stream: at, back, count } => {
            let (place, stream_id, partition_key) = stream(*key, *at)?;
            let floor = ledger.version_floor(&place);
            let scan = scan(format!("stream {place:?}"), place.0, floor, *back);
            let (range, count) = (range(&scan), Some(*count));
            let is_reversed = scan.is_backward;
            let command = EScan { stream_id, range, is_reversed, partition_key, count };
            let command = Command::EScan(command);
            Some((command, Awaited::Stream(scan)))
        }
        Request::ScanPartition { key, back, count } => {
            let partition = partition(*key);
            let floor = ledger.sequence_floor(partition);
            let scan = scan(format!("partition {partition}"), partition, floor, *back);
            let (range, count) = (range(&scan), Some(*count));
            let partition = selector(partition);
            if back % 5 == 3 {
                // Use `EREAD` instead, like a consumer that tracks its own position. Sometimes block for new events.
                let (from, window) = (FollowFrom::At(scan.start), None);
                let partitions = PartitionSet::Some(vec![PartitionItem::One(partition)]);
                let sources = EPSub { partitions, from, window, push: PushKind::default() };
                let block_ms = (back % 2 == 0).then_some(50);
                let sources = ReadSources::Partitions(sources);
                let command = Command::ERead(ERead { sources, count, bytes: None, block_ms });
                return Ok(Some((
                    command,
                    Awaited::Pull(Scan { is_backward: false, last: None, ..scan }),
                )));
            }
            let is_reversed = scan.is_backward;
            let command = Command::EPScan(EPScan { partition, range, is_reversed, count });
            Some((command, Awaited::Partition(scan)))
        }
        Request::StreamVersion { key, stream: at } => {
            let (place, stream_id, partition_key) = stream(*key, *at)?;
            let floor = ledger.version_floor(&place);
            let command = Command::ESVer(ESVer { stream_id, partition_key });
            Some((command, Awaited::StreamVersion(place, floor)))
        }
        Request::PartitionSequence { key } => {
            let partition = partition(*key);
            let floor = ledger.sequence_floor(partition);
            let command = Command::EPSeq(EPSeq { partition: selector(partition) });
            Some((command, Awaited::PartitionSequence(partition, floor)))
        }
        Request::Describe { key, stream: at } => {
            let (place, stream_id, partition_key) = stream(*key, *at)?;
            let floor = ledger.version_floor(&place);
            let command = Command::ESInfo(ESInfo { stream_id, partition_key });
            Some((command, Awaited::Description(place, floor)))
        }
        Request::Seek { key, stream: at, back } => {
            let ids = ledger.ids();
            let id = ids.len().checked_sub(back + 1).and_then(|at| ids.get(at)).copied();
            let seen = id.and_then(|id| world.ghost.borrow().events().get(&id).cloned());
            let timestamp_ms = seen.map_or(EPOCH_MS, |seen| seen.timestamp_ns / MS);
            let (command, searched, floor) = match at {
                Some(at) => {
                    let (place, stream_id, partition_key) = stream(*key, *at)?;
                    let command = ESeek { stream_id, timestamp_ms, partition_key };
                    let floor = ledger.version_floor(&place);
                    (Command::ESeek(command), Searched::Stream(place), floor)
                }
                None => {
                    let partition = partition(*key);
                    let command = EPSeek { partition: selector(partition), timestamp_ms };
                    let floor = ledger.sequence_floor(partition);
                    (Command::EPSeek(command), Searched::Partition(partition), floor)
                }
            };
            Some((command, Awaited::Found(searched, (timestamp_ms, floor))))
        }
        Request::Ping => Some((Command::Ping(None), Awaited::Pong)),
        Request::Append { .. }
        | Request::Repeat { .. }
        | Request::Conflict { .. }
        | Request::EventPage { .. }
        | Request::StreamPage { .. } => None,
    })
}
