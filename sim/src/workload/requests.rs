//! Converts planned requests into commands at send time, filling in the ids, expected versions and positions that
//! depend on earlier replies.

use bytes::Bytes;
use sierradb_protocol::command::{
    AppendEvent, Command, EAll, EAppend, EGet, EMAppend, EPScan, EPSeek, EPSeq, ERead, ESInfo,
    ESVer, EScan, ESeek, EStreams, FollowFrom, ReadSources,
};
use sierradb_protocol::id::{uuid_to_partition_hash, uuid_v7_with_partition_hash_from};
use sierradb_protocol::{
    EventName, ExpectedVersion, PartitionId, PartitionItem, PartitionSelector, PartitionSet, Range,
    RangeEnd, RangeStart, StreamId,
};
use uuid::Uuid;

use super::checks::{Oracle, Scan};
use super::convert::stream_id;
use super::keyspace::KeyStreams;
use super::payload::payload;
use super::plan::{EventPlan, RelativeVersion, Request};
use super::replies::{AppendForm, PendingReply};
use super::session::Session;
use crate::config::FaultClass;
use crate::history::{StreamKey, Submission, SubmittedEvent, VersionCheck};
use crate::oracle::ledger::{OpId, OpOutcome};
use crate::oracle::times::SeekTarget;
use crate::violation::{CheckResult, Violation};

/// Identifies a planned request by client, step and index within the step. It is used to make event ids and payloads
/// unique.
#[derive(Debug, Clone, Copy)]
struct RequestId {
    client: u64,
    step: u64,
    nth: u64,
}

impl RequestId {
    /// Returns a number that uniquely identifies the request within the simulation.
    fn to_u64(self) -> u64 {
        (self.client << 40) | (self.step << 12) | self.nth
    }
}

const NS_PER_MS: u64 = 1_000_000;

/// The base of client-supplied timestamps, in milliseconds since 1970.
const EPOCH_MS: u64 = 1_700_000_000_000;

type PrepareResult = CheckResult<Vec<(Command, PendingReply)>>;

/// Converts a planned request into commands, each with the context for checking its reply. Returns none if the
/// request does not apply now.
pub(super) fn prepare(
    session: &mut Session,
    step: u32,
    nth: u32,
    request: &Request,
) -> PrepareResult {
    let ctx = std::rc::Rc::clone(&session.ctx);
    let world = &ctx.world;
    let origin =
        RequestId { client: session.number as u64, step: u64::from(step), nth: u64::from(nth) };
    match request {
        Request::Append { key, events, is_queued, more } => {
            let submission = build_submission(world, origin, *key, events, *more);
            let op = world.ledger.borrow_mut().submit(submission);
            prepare_append(session, world, op, *is_queued)
        }
        Request::Repeat { back } => match earlier_op(session, *back) {
            Some(op) => prepare_append(session, world, op, false),
            None => Ok(Vec::new()),
        },
        Request::Conflict { back } => {
            let Some(op) = earlier_op(session, *back) else { return Ok(Vec::new()) };
            let op = submit_conflict(world, origin, op);
            prepare_append(session, world, op, false)
        }
        Request::EventPage { count } if world.trouble != FaultClass::Lying => {
            let cursor = session.event_pager.next_cursor(world);
            let command = EAll { cursor: cursor.clone(), count: Some(*count), ..EAll::default() };
            Ok(vec![(Command::EAll(command), PendingReply::EventPage(cursor))])
        }
        Request::StreamPage { count } if world.trouble != FaultClass::Lying => {
            let cursor = session.stream_pager.next_cursor(world);
            let command = EStreams { cursor: cursor.clone(), prefix: None, count: Some(*count) };
            Ok(vec![(Command::EStreams(command), PendingReply::StreamPage(cursor))])
        }
        other => Ok(prepare_read(world, other)?.into_iter().collect()),
    }
}

/// Registers a new single-event append in the ledger, and returns its command. `step` must be unique among one client's
/// appends.
///
/// # Errors
/// Fails if the generated stream name is invalid.
pub fn single_append(
    world: &Oracle,
    client: usize,
    step: u32,
    key: u32,
    plan: EventPlan,
) -> CheckResult<(Command, PendingReply)> {
    let origin = RequestId { client: client as u64, step: step.into(), nth: 0 };
    submit_single(world, build_submission(world, origin, key, &[plan], 0))
}

/// Like [`single_append`], for a stream in `partition`, which the run's keys need not reach.
///
/// # Errors
/// Fails if the generated stream name is invalid.
pub fn append_to_partition(
    world: &Oracle,
    client: usize,
    step: u32,
    partition: u16,
) -> CheckResult<(Command, PendingReply)> {
    let origin = RequestId { client: client as u64, step: step.into(), nth: 0 };
    let plan = EventPlan { stream: 0, expect: RelativeVersion::Any, len: 10 };
    let mut events = build_submission(world, origin, 0, &[plan], 0).events;
    events.iter_mut().for_each(|it| it.stream = format!("probe-{partition}"));
    let partition_key = uuid_v7_with_partition_hash_from(EPOCH_MS, 0, 0, partition).as_u128();
    submit_single(world, Submission { partition, partition_key, events })
}

/// Like [`single_append`], for any `stream` under the first key.
///
/// # Errors
/// Fails if the stream name is invalid.
pub fn append_to_stream(
    world: &Oracle,
    client: usize,
    step: u32,
    stream: &str,
) -> CheckResult<(Command, PendingReply)> {
    let origin = RequestId { client: client as u64, step: step.into(), nth: 0 };
    let plan = EventPlan { stream: 0, expect: RelativeVersion::Any, len: 30 };
    let mut submission = build_submission(world, origin, 0, &[plan], 0);
    submission.events.iter_mut().for_each(|it| stream.clone_into(&mut it.stream));
    submit_single(world, submission)
}

fn submit_single(world: &Oracle, submission: Submission) -> CheckResult<(Command, PendingReply)> {
    let (partition, partition_key) = (submission.partition, submission.partition_key);
    let events = submission.events.iter().map(to_append_event).collect::<Result<Vec<_>, _>>()?;
    let event =
        events.into_iter().next().ok_or_else(|| Violation::new("workload", "append", ""))?;
    let op = world.ledger.borrow_mut().submit(submission);
    let attempt = world.begin_append(op, world.disks.boot_count());
    let command = EAppend { partition_key: Some(Uuid::from_u128(partition_key)), event };
    let pending = PendingReply::Append { attempt, partition, shape: AppendForm::Single };
    Ok((Command::EAppend(command), pending))
}

fn earlier_op(session: &Session, back: usize) -> Option<OpId> {
    let at = session.sent.len().checked_sub(back + 1)?;
    session.sent.get(at).copied()
}

/// Registers a conflicting submission: it reuses the event ids of `op`, but differs in one aspect, such as the payload.
fn submit_conflict(world: &Oracle, origin: RequestId, op: OpId) -> OpId {
    let mut ledger = world.ledger.borrow_mut();
    let mut other = Submission::clone(&ledger.op(op).submission);
    // Leave the events' content unchanged only if the original submission is stored and cannot be lost. Otherwise the
    // checkers could not tell which submission a stored event came from.
    let is_stored = ledger.op(op).outcome == OpOutcome::Stored && world.expects_all_readable();
    let len = other.events.len();
    let (tag, way) = (origin.to_u64(), (origin.step + origin.nth) % 8);
    for draft in &mut other.events {
        draft.expected = VersionCheck::Any;
    }
    match way {
        0 if is_stored => {
            let mut more = other.events.last().cloned().expect("a submission has events");
            more.id = raw_event_id(origin, 0);
            other.events.push(more);
            return ledger.submit_conflicting(other);
        }
        1 if is_stored && len > 1 => {
            other.events.pop();
            return ledger.submit_conflicting(other);
        }
        2 if is_stored && len > 1 => {
            other.events.reverse();
            return ledger.submit_conflicting(other);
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

fn build_submission(
    world: &Oracle,
    origin: RequestId,
    key: u32,
    events: &[EventPlan],
    more: u32,
) -> Submission {
    let home = world.keyspace.key_at(key);
    let ledger = world.ledger.borrow();
    let mut drafts: Vec<SubmittedEvent> = Vec::with_capacity(events.len());
    for (nth, event) in (0..).zip(events) {
        let (partition, stream) = world.keyspace.stream_at(key, event.stream);
        let before = drafts.iter().filter(|draft| draft.stream == stream).count() as u64;
        let next = ledger.version_floor(&(partition, stream.clone())) + before;
        let tag = origin.to_u64();
        drafts.push(SubmittedEvent {
            id: event_id(home, origin, nth),
            tags: Vec::new(),
            expected: resolve_version(event.expect, next),
            stream,
            name: format!("Event{}", (tag + nth) % 3),
            timestamp_ns: tag.is_multiple_of(2).then_some((EPOCH_MS + (tag >> 12)) * NS_PER_MS),
            payload: payload(tag, nth, event.len),
            metadata: payload(tag, nth + 1_000, usize::try_from((tag + nth) % 40).unwrap_or(0)),
        });
    }
    let planned = events.len() as u64;
    for nth in planned..planned + u64::from(more) {
        let (_, stream) = match nth.is_multiple_of(2) {
            true => world.keyspace.stream_at(key, 0),
            false => world.keyspace.single_event_stream(key, (origin.to_u64() << 12) | nth),
        };
        drafts.push(SubmittedEvent {
            id: event_id(home, origin, nth),
            tags: Vec::new(),
            expected: VersionCheck::Any,
            stream,
            name: "Event".to_owned(),
            timestamp_ns: None,
            payload: payload(origin.to_u64(), nth, usize::try_from(nth % 9).unwrap_or(0)),
            metadata: Bytes::new(),
        });
    }
    Submission { partition: home.partition, partition_key: home.key.as_u128(), events: drafts }
}

fn resolve_version(plan: RelativeVersion, next: u64) -> VersionCheck {
    match plan {
        RelativeVersion::Any => VersionCheck::Any,
        RelativeVersion::Exists => VersionCheck::Exists,
        RelativeVersion::Last(plus) => match next.checked_add_signed(plus) {
            None | Some(0) => VersionCheck::Empty,
            Some(next) => VersionCheck::Exact(next - 1),
        },
    }
}

/// Generates an event id. Half embed the partition hash, like server-generated ids, and half are arbitrary.
fn event_id(home: &KeyStreams, origin: RequestId, nth: u64) -> u128 {
    let unique = (origin.client << 24) | (origin.nth << 12) | nth;
    if origin.step.is_multiple_of(2) {
        let hash = uuid_to_partition_hash(home.key);
        let time_ms = EPOCH_MS + origin.step;
        uuid_v7_with_partition_hash_from(time_ms, 0, unique, hash).as_u128()
    } else {
        raw_event_id(origin, nth)
    }
}

fn raw_event_id(origin: RequestId, nth: u64) -> u128 {
    let unique = (origin.client << 24) | (origin.nth << 12) | nth;
    (u128::from(origin.step.wrapping_mul(0x9e37_79b9_7f4a_7c15)) << 64) | u128::from(unique)
}

fn prepare_append(
    session: &mut Session,
    world: &Oracle,
    op: OpId,
    is_queued: bool,
) -> PrepareResult {
    let submission = std::rc::Rc::clone(&world.ledger.borrow().op(op).submission);
    let key = Uuid::from_u128(submission.partition_key);
    let mut events =
        submission.events.iter().map(to_append_event).collect::<Result<Vec<_>, _>>()?;
    let attempt = world.begin_append(op, world.disks.boot_count());
    session.sent.push(op);
    let fields = [
        ("op", op as u64),
        ("p", u64::from(submission.partition)),
        ("events", events.len() as u64),
    ];
    session.ctx.trace_event(session.number, "op.append", &fields);
    let partition = submission.partition;
    let single = |event| Command::EAppend(EAppend { partition_key: Some(key), event });
    if is_queued {
        let queued = events.into_iter().map(|event| (single(event), PendingReply::Queued));
        let end =
            (Command::Exec, PendingReply::Append { attempt, partition, shape: AppendForm::Queued });
        let all = std::iter::once((Command::Multi, PendingReply::Queued)).chain(queued);
        return Ok(all.chain([end]).collect());
    }
    let is_single = events.len() == 1;
    let (command, shape) = match events.pop() {
        Some(event) if is_single => (single(event), AppendForm::Single),
        last => {
            events.extend(last);
            (Command::EMAppend(EMAppend { partition_key: key, events }), AppendForm::Several)
        }
    };
    Ok(vec![(command, PendingReply::Append { attempt, partition, shape })])
}

fn to_append_event(draft: &SubmittedEvent) -> CheckResult<AppendEvent> {
    let name = EventName::new(draft.name.as_str())
        .map_err(|error| Violation::new("workload", "event-name", error.to_string()))?;
    let mut event = AppendEvent::new(stream_id(&draft.stream)?, name);
    event.event_id = Some(Uuid::from_u128(draft.id));
    event.expected_version = match draft.expected {
        VersionCheck::Any => ExpectedVersion::Any,
        VersionCheck::Exists => ExpectedVersion::Exists,
        VersionCheck::Empty => ExpectedVersion::Empty,
        VersionCheck::Exact(version) => ExpectedVersion::Exact(version),
    };
    event.timestamp_ms = draft.timestamp_ns.map(|ns| ns / NS_PER_MS);
    event.payload = Bytes::clone(&draft.payload);
    event.metadata = Bytes::clone(&draft.metadata);
    Ok(event)
}

fn prepare_read(world: &Oracle, request: &Request) -> CheckResult<Option<(Command, PendingReply)>> {
    let ledger = world.ledger.borrow();
    let stream = |key: u32, stream: u32| -> CheckResult<(StreamKey, StreamId, Option<Uuid>)> {
        let place = world.keyspace.stream_at(key, stream);
        let id = stream_id(&place.1)?;
        Ok((place, id, Some(world.keyspace.key_at(key).key)))
    };
    let partition = |key: u32| world.keyspace.key_at(key).partition;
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
            let pinned = ledger.position(id).map(|place| place.partition);
            let command = Command::EGet(EGet::new(Uuid::from_u128(id)));
            Some((command, PendingReply::Event { id, pinned }))
        }
        Request::ScanStream { key, stream: at, back, count } => {
            let (place, stream_id, partition_key) = stream(*key, *at)?;
            let floor = ledger.version_floor(&place);
            let scan = scan(format!("stream {place:?}"), place.0, floor, *back);
            let (range, count) = (range(&scan), Some(*count));
            let is_reversed = scan.is_backward;
            let command =
                EScan { range, is_reversed, partition_key, count, ..EScan::new(stream_id) };
            let command = Command::EScan(command);
            Some((command, PendingReply::Stream(scan)))
        }
        Request::ScanPartition { key, back, count } => {
            let partition = partition(*key);
            let floor = ledger.sequence_floor(partition);
            let scan = scan(format!("partition {partition}"), partition, floor, *back);
            let (range, count) = (range(&scan), Some(*count));
            let partition = selector(partition);
            if back % 5 == 3 {
                // Use `EREAD` instead, like a consumer that tracks its own position. Sometimes block for new events.
                let partitions = PartitionSet::Some(vec![PartitionItem::One(partition)]);
                let sources =
                    ReadSources::Partitions { partitions, from: FollowFrom::At(scan.start) };
                let block_ms = (back % 2 == 0).then_some(50);
                let command = Command::ERead(ERead { count, block_ms, ..ERead::new(sources) });
                let scan = Scan { is_backward: false, last: None, ..scan };
                return Ok(Some((command, PendingReply::Pull(scan))));
            }
            let is_reversed = scan.is_backward;
            let command =
                Command::EPScan(EPScan { range, is_reversed, count, ..EPScan::new(partition) });
            Some((command, PendingReply::Partition(scan)))
        }
        Request::StreamVersion { key, stream: at } => {
            let (place, stream_id, partition_key) = stream(*key, *at)?;
            let floor = ledger.version_floor(&place);
            let command = Command::ESVer(ESVer { stream_id, partition_key });
            Some((command, PendingReply::StreamVersion(place, floor)))
        }
        Request::PartitionSequence { key } => {
            let partition = partition(*key);
            let floor = ledger.sequence_floor(partition);
            let command = Command::EPSeq(EPSeq { partition: selector(partition) });
            Some((command, PendingReply::PartitionSequence(partition, floor)))
        }
        Request::Describe { key, stream: at } => {
            let (place, stream_id, partition_key) = stream(*key, *at)?;
            let floor = ledger.version_floor(&place);
            let command = Command::ESInfo(ESInfo { stream_id, partition_key });
            Some((command, PendingReply::Description(place, floor)))
        }
        Request::Seek { key, stream: at, back } => {
            let ids = ledger.ids();
            let id = ids.len().checked_sub(back + 1).and_then(|at| ids.get(at)).copied();
            let seen = id.and_then(|id| world.disk_log.borrow().events().get(&id).cloned());
            let timestamp_ms = seen.map_or(EPOCH_MS, |seen| seen.timestamp_ns / NS_PER_MS);
            let (command, searched, floor) = match at {
                Some(at) => {
                    let (place, stream_id, partition_key) = stream(*key, *at)?;
                    let command = ESeek { stream_id, timestamp_ms, partition_key };
                    let floor = ledger.version_floor(&place);
                    (Command::ESeek(command), SeekTarget::Stream(place), floor)
                }
                None => {
                    let partition = partition(*key);
                    let command = EPSeek { partition: selector(partition), timestamp_ms };
                    let floor = ledger.sequence_floor(partition);
                    (Command::EPSeek(command), SeekTarget::Partition(partition), floor)
                }
            };
            Some((command, PendingReply::Found(searched, (timestamp_ms, floor))))
        }
        Request::Ping => Some((Command::Ping(None), PendingReply::Pong)),
        Request::Append { .. }
        | Request::Repeat { .. }
        | Request::Conflict { .. }
        | Request::EventPage { .. }
        | Request::StreamPage { .. } => None,
    })
}
