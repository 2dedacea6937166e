//! Sends `EWRITE` on several connections at once, and checks each reply against the log.

mod lookups;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::command::{AnyCommand, AppendEvent, EWrite, WriteEvent};
use sierradb_protocol::reply::Written;
use sierradb_protocol::{
    Condition, ErrorCode, EventName, ExpectedVersion, PartitionId, Selector, Value,
};
use uuid::Uuid;

use super::pick;
use super::vocabulary::{EARLY_MS, NAMES, TAGS, Topic, Vocabulary, stream_id};
use crate::history::{Failure, Submission};
use crate::oracle::conditions::{self, Conditional};
use crate::oracle::ledger::Fate;
use crate::roles::commands::appends::checked_streams;
use crate::roles::link::Link;
use crate::violation::{Checked, Violation, require};
use crate::workload::answer;
use crate::workload::judge::Attempt;
use crate::workload::payload::payload;
use crate::workload::stage::sleep_ms;

/// The reply timeouts during faults and in a healthy cluster, respectively.
const PATIENCE_MS: (u64, u64) = (2_000, 15_000);

/// How many writes in a row a healthy cluster may refuse with a temporary error, and the pause between them.
const TEMPORARY_ERRORS_MAX: usize = 8;
const RETRY_MS: u64 = 1_000;

/// A write that is registered in the ledger.
#[derive(Debug, Clone)]
struct Write {
    request: EWrite,
    key: Uuid,
    partition: u16,
    model: Conditional,
    /// Whether this write reuses the event ids of a stored write with different content.
    is_conflict: bool,
}

/// A unique tag, event name or stream that concurrent writes compete for. Only the first write may store it.
#[derive(Debug, Clone, Copy)]
struct Prize<'a> {
    topic: &'a Topic,
    kind: u64,
    number: u64,
}

/// One attempt of a write, with the model's state at the time it was sent.
struct Sent {
    write: Write,
    attempt: Attempt,
    floor: u64,
    is_first: bool,
}

pub(super) struct Writer<'a> {
    words: &'a Vocabulary<'a>,
    writes: RefCell<Vec<Write>>,
    serial: Cell<u64>,
}

impl<'a> Writer<'a> {
    pub(super) fn new(words: &'a Vocabulary<'a>) -> Self {
        Self { words, writes: RefCell::default(), serial: Cell::new(0) }
    }

    pub(super) async fn race(&self, draw: &mut Prng) -> Checked {
        let prize =
            Prize { topic: self.words.topic(draw), kind: draw.below(4), number: self.next() };
        let pipelines =
            (0..draw.between(1, 3)).map(|_| self.send(prize, Prng::new(draw.next_u64())));
        futures_util::future::try_join_all(pipelines).await.map(drop)
    }

    /// Checks that a healthy cluster decides a conditional write through `machine`. Any single write may get a
    /// temporary error, so the other checks would accept a node that never stores one.
    pub(super) async fn require_decision(&self, machine: usize, draw: &mut Prng) -> Checked {
        let (seat, since_ms) = (self.words.seat, self.words.seat.healthy_since_ms());
        let mut errors = Vec::new();
        while errors.len() <= TEMPORARY_ERRORS_MAX {
            let Some(mut link) = seat.connect(machine).await else { return Ok(()) };
            let topic = self.words.topic(draw);
            let mut event = self.event(topic, draw);
            let selector = Prize { topic, kind: 2, number: self.next() }.claim(topic, &mut event);
            let conditions = vec![Condition::Absent { selector, from: 0 }];
            let request =
                EWrite::new(None, Some(self.words.key(topic, draw)), conditions, vec![event]);
            let write = self.register(request, topic.key, false);
            self.writes.borrow_mut().push(write.clone());
            match self.exchange(&mut link, since_ms, vec![self.begin(write)]).await? {
                Some(Value::Error {
                    code: ErrorCode::TryAgain | ErrorCode::ClusterDown | ErrorCode::Timeout,
                    text,
                }) if self.words.has_stayed_calm(since_ms) && !seat.may_be_unconfirmed(&text) => {
                    errors.push(text);
                }
                _ => return Ok(()),
            }
            sleep_ms(RETRY_MS).await;
        }
        let detail = format!("n{} refuses every conditional write: {errors:?}", machine + 1);
        Err(Violation::new("liveness", "undecided", detail))
    }

    /// Checks the conditions of every stored write, including writes that got no reply.
    pub(super) fn replay(&self) -> Checked {
        let (world, writes) = (&self.words.seat.stage.world, self.writes.borrow());
        world.advance()?;
        writes.iter().try_for_each(|write| write.model.check_stored(world))
    }

    fn next(&self) -> u64 {
        self.serial.replace(self.serial.get() + 1)
    }

    async fn send(&self, prize: Prize<'_>, mut draw: Prng) -> Checked {
        let (seat, draw) = (self.words.seat, &mut draw);
        let since_ms = self.words.seat.healthy_since_ms();
        let Some(mut link) = seat.connect_any(draw).await else {
            return Ok(());
        };
        sleep_ms(pick(draw, &[0, 0, 1, 10])).await;
        let mut pipeline = Vec::new();
        for _ in (0..draw.between(1, 4)).take_while(|_| link.is_open()) {
            let write = self.earlier(draw).unwrap_or_else(|| self.fresh(prize, draw));
            pipeline.push(self.begin(write));
        }
        self.exchange(&mut link, since_ms, pipeline).await.map(drop)
    }

    fn begin(&self, write: Write) -> Sent {
        let world = &self.words.seat.stage.world;
        let attempt = world.begin(write.model.op, world.disks.boots());
        let is_first = world.ledger.borrow().op(attempt.op).attempts == 1;
        Sent { floor: self.words.floor(write.partition), write, attempt, is_first }
    }

    /// Sends the writes, checks their replies, and returns the last reply.
    async fn exchange(
        &self,
        link: &mut Link,
        since_ms: Option<u64>,
        pipeline: Vec<Sent>,
    ) -> Checked<Option<Value>> {
        let world = &self.words.seat.stage.world;
        let is_single = self.words.seat.is_single(link.machine);
        let request = |it: &Sent| AnyCommand::EWrite(it.write.request.clone()).to_args();
        link.send(&pipeline.iter().map(request).collect::<Vec<_>>()).await;
        let (mut sequences, mut reply) = (BTreeMap::new(), None);
        for mut sent in pipeline {
            reply = link.next(if since_ms.is_some() { PATIENCE_MS.1 } else { PATIENCE_MS.0 }).await;
            sent.attempt.boot = world.disks.boots();
            let judged =
                match &reply {
                    None => {
                        let is_silent = link.is_open() && self.words.has_stayed_calm(since_ms);
                        link.close();
                        require(!is_silent, "liveness", "unanswered", String::new)
                            .and(world.refused(sent.attempt, &Failure::Unknown, "no reply"))
                    }
                    Some(Value::Error { code, text }) => self.judge_error(&sent, *code, text),
                    Some(reply) => self.judge_stored(&sent, reply, is_single, &mut sequences),
                };
            let context = || format!("to n{}, {:?}", link.machine + 1, request(&sent));
            judged.map_err(|it| it.during(format!("{:.900}", context())))?;
        }
        Ok(reply)
    }

    /// Occasionally picks an earlier write to retry. If that write is already stored, sometimes adds a tag, so that the
    /// retry reuses the event ids with different content.
    fn earlier(&self, draw: &mut Prng) -> Option<Write> {
        let writes = self.writes.borrow();
        let recent = writes.rchunks(pick(draw, &[3, 100])).next()?;
        let write =
            draw.pick(recent).filter(|it| it.request.is_repeatable() && draw.chance(1, 4))?;
        let fate = self.words.seat.stage.world.ledger.borrow().op(write.model.op).fate;
        if fate != Fate::Stored || draw.chance(3, 4) {
            return Some(write.clone());
        }
        let mut other = write.request.clone();
        other.events.last_mut()?.tags.push("other".into());
        Some(self.register(other, write.key, true))
    }

    fn register(&self, request: EWrite, key: Uuid, is_conflict: bool) -> Write {
        let world = &self.words.seat.stage.world;
        let partition = PartitionId::of_key(key, world.partitions).get();
        let events = conditions::events_of(&request, key).into_iter();
        let events = events.map(|(event, tags)| conditions::draft(&event, tags)).collect();
        let submission = Submission { partition, partition_key: key.as_u128(), events };
        let mut ledger = world.ledger.borrow_mut();
        let op =
            if is_conflict { ledger.submit_in_vain(submission) } else { ledger.submit(submission) };
        let model = Conditional { op, conditions: request.conditions.clone() };
        Write { request, key, partition, model, is_conflict }
    }

    fn fresh(&self, prize: Prize<'_>, draw: &mut Prng) -> Write {
        let topic = if draw.chance(2, 3) { prize.topic } else { self.words.topic(draw) };
        let mut events: Vec<_> = (0..draw.between(1, 3)).map(|_| self.event(topic, draw)).collect();
        let count = pick(draw, &[0, 0, 1, 1, 2]);
        let mut conditions: Vec<_> = (0..count).map(|_| self.condition(topic, draw)).collect();
        if let Some(last) = events.last_mut().filter(|_| draw.chance(1, 2)) {
            let from = if draw.chance(1, 2) { 0 } else { self.words.floor(topic.partition) };
            conditions.push(Condition::Absent { selector: prize.claim(topic, last), from });
        }
        if let Some(first) = events.first_mut().filter(|_| draw.chance(1, 8)) {
            first.event.expected_version =
                self.version(topic, first.event.stream_id.as_str(), draw);
        }
        // Number the writes per partition key, to test that equal write ids under different keys do not collide.
        let nth = self.writes.borrow().iter().filter(|it| it.key == topic.key).count();
        let write_id = draw.chance(3, 4).then(|| Bytes::from(format!("w{nth}")));
        if write_id.is_none() && draw.chance(1, 2) {
            let id = |draw: &mut Prng| Uuid::from_u64_pair(draw.next_u64(), self.next());
            events.iter_mut().for_each(|it| it.event.event_id = Some(id(draw)));
        }
        let checked = checked_streams(&conditions);
        let written = events.iter().map(|it| &it.event.stream_id);
        let needs_key = !written.chain(checked).all(|it| self.words.follows(topic, it.as_str()));
        let key = (needs_key || draw.chance(1, 4)).then(|| self.words.key(topic, draw));
        let write = self.register(EWrite::new(write_id, key, conditions, events), topic.key, false);
        self.writes.borrow_mut().push(write.clone());
        write
    }

    fn event(&self, topic: &Topic, draw: &mut Prng) -> WriteEvent {
        let (seat, serial) = (self.words.seat, self.next());
        let mut event =
            AppendEvent::new(stream_id(&pick(draw, &topic.streams)), name(pick(draw, &NAMES)));
        // Large payloads fill and seal segments, but are too slow when sockets read only 7 bytes at a time.
        let large = if seat.spec().machine.chunk_bytes == 7 { 300 } else { 9_000 };
        event.payload = payload(serial, 0, pick(draw, &[0, 20, 300, large, large]));
        // Use unique metadata, because the ledger identifies an event that has no id by its metadata.
        event.metadata = format!("find-{}-{serial}", seat.number).into();
        event.timestamp_ms = draw.chance(1, 4).then(|| EARLY_MS + draw.below(4) * 40_000_000_000);
        WriteEvent::new(event, (0..draw.below(4)).map(|_| pick(draw, &TAGS).into()).collect())
    }

    fn condition(&self, topic: &Topic, draw: &mut Prng) -> Condition {
        if draw.chance(1, 4) {
            let stream = pick(draw, &topic.streams);
            let expected = self.version(topic, &stream, draw);
            return Condition::Stream { stream_id: stream_id(&stream), expected };
        }
        let floor = self.words.floor(topic.partition);
        let from = match draw.below(12) {
            0 | 1 => 0,
            2 => floor + pick(draw, &[1, 100_000]),
            3..6 => floor.saturating_sub(draw.below(30)),
            _ => floor,
        };
        let selector = if draw.chance(1, 6) { Selector::new() } else { self.words.selector(draw) };
        Condition::Absent { selector, from }
    }

    fn version(&self, topic: &Topic, stream: &str, draw: &mut Prng) -> ExpectedVersion {
        let ledger = self.words.seat.stage.world.ledger.borrow();
        let next = ledger.version_floor(&(topic.partition, stream.to_owned()));
        match (draw.below(6), next) {
            (0, _) => ExpectedVersion::Exists,
            (1, _) => ExpectedVersion::Exact(next),
            (_, 0) => ExpectedVersion::Empty,
            _ => ExpectedVersion::Exact(next - 1),
        }
    }

    /// Checks the reply to a successful write. `sequences` maps each partition to the first sequence number of this
    /// pipeline's previous write to that partition.
    fn judge_stored(
        &self,
        Sent { write, attempt, is_first, .. }: &Sent,
        reply: &Value,
        is_single: bool,
        sequences: &mut BTreeMap<u16, u64>,
    ) -> Checked {
        let (stage, world) = (&self.words.seat.stage, &self.words.seat.stage.world);
        let written = Written::read(reply).map_err(answer::unreadable(reply))?;
        require(written.partition_key == write.key, "keys", "write", || {
            format!("the write got the key {}, not {}", written.partition_key, write.key)
        })?;
        let is_only = world.ledger.borrow().op(attempt.op).attempts == 1;
        // In a cluster, even a first attempt may be reported as `repeated`, because a node may retry it internally.
        let is_right = !write.is_conflict
            && if written.repeated { !(is_only && is_single) } else { !attempt.was_stored };
        require(is_right, "conditions", "repeated", || format!("{attempt:?} got {written:?}"))?;
        world.advance()?;
        let (partition, acked) = answer::multi(&written, !is_only);
        world.appended(*attempt, partition, &acked)?;
        if *is_first && is_only {
            let (first, before) =
                (acked.sequences.start, sequences.insert(partition, acked.sequences.start));
            require(before < Some(first), "version-lin", "order", || {
                format!(
                    "a write got {partition}/{first}, an earlier one of its pipeline {before:?}"
                )
            })?;
        }
        stage.count(if written.repeated { "find: repeats" } else { "find: writes" });
        write.model.check_stored(world)
    }

    fn judge_error(&self, sent: &Sent, code: ErrorCode, text: &str) -> Checked {
        let Sent { write, attempt, floor, .. } = sent;
        let (stage, world) = (&self.words.seat.stage, &self.words.seat.stage.world);
        let detail = || format!("submission {} got {code} {text}", attempt.op);
        if write.request.is_strict && self.is_refused_by_lookup(sent, code, text)? {
            return world.refused(*attempt, &Failure::Busy, text);
        }
        if matches!(code, ErrorCode::WrongVer | ErrorCode::InvalidArg) {
            let is_known = attempt.was_stored || write.is_conflict;
            require(!is_known, "conditions", "repeat-refused", detail)?;
            if write.model.explains(world, *floor, code, text)? {
                stage.count("find: refusals");
                return world.refused(*attempt, &Failure::Busy, text);
            }
        }
        match answer::failure(code, text) {
            None | Some(Failure::KeyMismatch | Failure::TooLarge) => {
                Err(Violation::new("conditions", "unjustified", detail()))
            }
            Some(failure) => world.refused(*attempt, &failure, text),
        }
    }
}

impl Prize<'_> {
    /// Gives `event` the contested tag, name or stream, and returns a selector that matches it.
    fn claim(self, topic: &Topic, event: &mut WriteEvent) -> Selector {
        let text = format!("prize{}.", self.number);
        match self.kind {
            0 => {
                event.event.event_name = name(&text);
                Selector::new().name(text)
            }
            1 => {
                let own = topic.streams.get(1).map_or("", String::as_str);
                event.event.stream_id = stream_id(&format!("{text}{own}"));
                Selector::new().prefix(text)
            }
            _ => {
                event.tags.push(text.clone().into());
                Selector::new().tag(text)
            }
        }
    }
}

fn name(text: &str) -> EventName {
    EventName::new(text).expect("the names of this role are valid")
}
