//! Sends `EWRITE` on several connections at once, and checks each reply against the log.

mod lookups;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::command::{AppendEvent, Command, EWrite, WriteEvent};
use sierradb_protocol::id::default_partition_key;
use sierradb_protocol::reply::Written;
use sierradb_protocol::{
    Condition, ErrorCode, EventName, ExpectedVersion, PartitionId, Selector, Value,
};
use uuid::Uuid;

use super::pick;
use super::vocabulary::{EARLY_MS, KeyGroup, NAMES, TAGS, Vocabulary, stream_id};
use crate::history::{AppendFailure, Submission};
use crate::oracle::conditions::{self, ConditionalWrite};
use crate::oracle::ledger::OpOutcome;
use crate::roles::commands::appends::checked_streams;
use crate::roles::link::Link;
use crate::violation::{CheckResult, Violation, require};
use crate::workload::checks::AppendAttempt;
use crate::workload::context::sleep_ms;
use crate::workload::payload::payload;
use crate::workload::replies;

/// The reply timeouts during faults and in a healthy cluster, respectively.
const TIMEOUT_MS: (u64, u64) = (2_000, 15_000);

/// How many writes in a row a healthy cluster may refuse with a temporary error, and the pause between them.
const TEMPORARY_ERRORS_MAX: usize = 8;
const RETRY_MS: u64 = 1_000;

/// A write that is registered in the ledger.
#[derive(Debug, Clone)]
struct Write {
    request: EWrite,
    key: Uuid,
    partition: u16,
    model: ConditionalWrite,
    /// Whether this write reuses the event ids of a stored write with different content.
    is_conflict: bool,
}

/// A unique tag, event name or stream that concurrent writes compete for. Only the first write may store it.
#[derive(Debug, Clone, Copy)]
struct ContestedValue<'a> {
    key_group: &'a KeyGroup,
    kind: u64,
    number: u64,
}

/// One attempt of a write, with the model's state at the time it was sent.
struct SentWrite {
    write: Write,
    attempt: AppendAttempt,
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

    pub(super) async fn race_writes(&self, rng: &mut Prng) -> CheckResult {
        let key_group = self.words.random_key_group(rng);
        let prize = ContestedValue { key_group, kind: rng.below(4), number: self.next_serial() };
        let pipelines = (0..rng.between(1, 3)).map(|_| self.send(prize, Prng::new(rng.next_u64())));
        futures_util::future::try_join_all(pipelines).await.map(drop)
    }

    /// Checks that a healthy cluster decides a conditional write through `machine`. Any single write may get a
    /// temporary error, so the other checks would accept a node that never stores one.
    pub(super) async fn require_write_decided(
        &self,
        machine: usize,
        rng: &mut Prng,
    ) -> CheckResult {
        let (env, since_ms) = (self.words.env, self.words.env.healthy_since_ms());
        let mut errors = Vec::new();
        while errors.len() <= TEMPORARY_ERRORS_MAX {
            let Some(mut link) = env.connect(machine).await else { return Ok(()) };
            let key_group = self.words.random_key_group(rng);
            let mut event = self.random_event(key_group, rng);
            let selector = ContestedValue { key_group, kind: 2, number: self.next_serial() }
                .claim(key_group, &mut event);
            let conditions = vec![Condition::Absent { selector, from: 0 }];
            let key = self.words.random_key_form(key_group, rng);
            let request = EWrite::new(None, Some(key), conditions, vec![event]);
            let write = self.register(request, key_group.key, false);
            self.writes.borrow_mut().push(write.clone());
            match self.send_pipeline(&mut link, since_ms, vec![self.begin_attempt(write)]).await? {
                Some(Value::Error {
                    code: ErrorCode::TryAgain | ErrorCode::ClusterDown | ErrorCode::Timeout,
                    text,
                }) if self.words.has_stayed_healthy(since_ms)
                    && !env.is_flag_error_excused(&text) =>
                {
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
    pub(super) fn check_all_conditions(&self) -> CheckResult {
        let (world, writes) = (&self.words.env.ctx.world, self.writes.borrow());
        world.read_disks()?;
        writes.iter().try_for_each(|write| write.model.check_stored(world))
    }

    fn next_serial(&self) -> u64 {
        self.serial.replace(self.serial.get() + 1)
    }

    async fn send(&self, prize: ContestedValue<'_>, mut rng: Prng) -> CheckResult {
        let (env, rng) = (self.words.env, &mut rng);
        let since_ms = self.words.env.healthy_since_ms();
        let Some(mut link) = env.connect_any(rng).await else { return Ok(()) };
        sleep_ms(pick(rng, &[0, 0, 1, 10])).await;
        let mut pipeline = Vec::new();
        for _ in (0..rng.between(1, 4)).take_while(|_| link.is_open()) {
            let write = self.pick_retry(rng).unwrap_or_else(|| self.random_write(prize, rng));
            pipeline.push(self.begin_attempt(write));
        }
        self.send_pipeline(&mut link, since_ms, pipeline).await.map(drop)
    }

    fn begin_attempt(&self, write: Write) -> SentWrite {
        let world = &self.words.env.ctx.world;
        let attempt = world.begin_append(write.model.op, world.disks.boot_count());
        let is_first = world.ledger.borrow().op(attempt.op).attempts == 1;
        SentWrite { floor: self.words.observed_end(write.partition), write, attempt, is_first }
    }

    /// Sends the writes, checks their replies, and returns the last reply.
    async fn send_pipeline(
        &self,
        link: &mut Link,
        since_ms: Option<u64>,
        pipeline: Vec<SentWrite>,
    ) -> CheckResult<Option<Value>> {
        let world = &self.words.env.ctx.world;
        let is_single = self.words.env.is_standalone(link.machine);
        let request = |it: &SentWrite| Command::EWrite(it.write.request.clone()).to_args();
        link.send(&pipeline.iter().map(request).collect::<Vec<_>>()).await;
        let (mut sequences, mut reply) = (BTreeMap::new(), None);
        for mut sent in pipeline {
            reply = link.next(if since_ms.is_some() { TIMEOUT_MS.1 } else { TIMEOUT_MS.0 }).await;
            sent.attempt.boot = world.disks.boot_count();
            let judged = match &reply {
                None => {
                    let is_silent = link.is_open() && self.words.has_stayed_healthy(since_ms);
                    link.close();
                    require(!is_silent, "liveness", "unanswered", String::new)
                        .and(world.check_failure(sent.attempt, &AppendFailure::Unknown, "no reply"))
                }
                Some(Value::Error { code, text }) => self.check_error(&sent, *code, text),
                Some(reply) => self.check_stored(&sent, reply, is_single, &mut sequences),
            };
            let context = || format!("to n{}, {:?}", link.machine + 1, request(&sent));
            judged.map_err(|it| it.with_context(format!("{:.900}", context())))?;
        }
        Ok(reply)
    }

    /// Occasionally picks an earlier write to retry. If that write is already stored, sometimes adds a tag, so that the
    /// retry reuses the event ids with different content.
    fn pick_retry(&self, rng: &mut Prng) -> Option<Write> {
        let writes = self.writes.borrow();
        let recent = writes.rchunks(pick(rng, &[3, 100])).next()?;
        let write = rng.pick(recent).filter(|it| it.request.is_repeatable() && rng.chance(1, 4))?;
        let fate = self.words.env.ctx.world.ledger.borrow().op(write.model.op).outcome;
        if fate != OpOutcome::Stored || rng.chance(3, 4) {
            return Some(write.clone());
        }
        let mut other = write.request.clone();
        other.events.last_mut()?.tags.push("other".into());
        Some(self.register(other, write.key, true))
    }

    fn register(&self, request: EWrite, key: Uuid, is_conflict: bool) -> Write {
        let world = &self.words.env.ctx.world;
        let partition = PartitionId::of_key(key, world.partitions).get();
        let events = conditions::expected_events(&request, key).into_iter();
        let events = events.map(|(event, tags)| conditions::to_submitted(&event, tags)).collect();
        let submission = Submission { partition, partition_key: key.as_u128(), events };
        let mut ledger = world.ledger.borrow_mut();
        let op = if is_conflict {
            ledger.submit_conflicting(submission)
        } else {
            ledger.submit(submission)
        };
        let model = ConditionalWrite { op, conditions: request.conditions.clone() };
        Write { request, key, partition, model, is_conflict }
    }

    fn random_write(&self, prize: ContestedValue<'_>, rng: &mut Prng) -> Write {
        let topic =
            if rng.chance(2, 3) { prize.key_group } else { self.words.random_key_group(rng) };
        let mut events: Vec<_> =
            (0..rng.between(1, 3)).map(|_| self.random_event(topic, rng)).collect();
        let count = pick(rng, &[0, 0, 1, 1, 2]);
        let mut conditions: Vec<_> =
            (0..count).map(|_| self.random_condition(topic, rng)).collect();
        if let Some(last) = events.last_mut().filter(|_| rng.chance(1, 2)) {
            let from = if rng.chance(1, 2) { 0 } else { self.words.observed_end(topic.partition) };
            conditions.push(Condition::Absent { selector: prize.claim(topic, last), from });
        }
        if let Some(first) = events.first_mut().filter(|_| rng.chance(1, 8)) {
            first.event.expected_version =
                self.random_version(topic, first.event.stream_id.as_str(), rng);
        }
        // Number the writes per partition key, to test that equal write ids under different keys do not collide.
        let nth = self.writes.borrow().iter().filter(|it| it.key == topic.key).count();
        let write_id = rng.chance(3, 4).then(|| Bytes::from(format!("w{nth}")));
        if write_id.is_none() && rng.chance(1, 2) {
            let id = |rng: &mut Prng| Uuid::from_u64_pair(rng.next_u64(), self.next_serial());
            events.iter_mut().for_each(|it| it.event.event_id = Some(id(rng)));
        }
        let checked = checked_streams(&conditions);
        let written = events.iter().map(|it| &it.event.stream_id);
        let streams: Vec<_> = written.chain(checked).map(|it| it.as_str()).collect();
        let searches = conditions.iter().any(|it| matches!(it, Condition::Absent { .. }));
        let needs_key = !streams.iter().all(|it| self.words.maps_to_key(topic, it))
            || searches
                && streams.iter().all(|it| default_partition_key(it.as_bytes()) == topic.key);
        let key = (needs_key || rng.chance(1, 4)).then(|| self.words.random_key_form(topic, rng));
        let write = self.register(EWrite::new(write_id, key, conditions, events), topic.key, false);
        self.writes.borrow_mut().push(write.clone());
        write
    }

    fn random_event(&self, topic: &KeyGroup, rng: &mut Prng) -> WriteEvent {
        let (env, serial) = (self.words.env, self.next_serial());
        let mut event = AppendEvent::new(
            stream_id(&self.words.random_stream(topic, rng)),
            event_name(pick(rng, &NAMES)),
        );
        // Large payloads fill and seal segments, but are too slow when sockets read only 7 bytes at a time.
        let large = if env.spec().machine.chunk_bytes == 7 { 300 } else { 9_000 };
        event.payload = payload(serial, 0, pick(rng, &[0, 20, 300, large, large]));
        // Use unique metadata, because the ledger identifies an event that has no id by its metadata.
        event.metadata = format!("find-{}-{serial}", env.number).into();
        event.timestamp_ms = rng.chance(1, 4).then(|| EARLY_MS + rng.below(4) * 40_000_000_000);
        WriteEvent::new(event, (0..rng.below(4)).map(|_| pick(rng, &TAGS).into()).collect())
    }

    fn random_condition(&self, topic: &KeyGroup, rng: &mut Prng) -> Condition {
        if rng.chance(1, 4) {
            let stream = pick(rng, &topic.streams);
            let expected = self.random_version(topic, &stream, rng);
            return Condition::Stream { stream_id: stream_id(&stream), expected };
        }
        let floor = self.words.observed_end(topic.partition);
        let from = match rng.below(12) {
            0 | 1 => 0,
            2 => floor + pick(rng, &[1, 100_000]),
            3..6 => floor.saturating_sub(rng.below(30)),
            _ => floor,
        };
        let selector =
            if rng.chance(1, 6) { Selector::new() } else { self.words.random_selector(rng) };
        Condition::Absent { selector, from }
    }

    fn random_version(&self, topic: &KeyGroup, stream: &str, rng: &mut Prng) -> ExpectedVersion {
        let ledger = self.words.env.ctx.world.ledger.borrow();
        let next = ledger.version_floor(&(topic.partition, stream.to_owned()));
        match (rng.below(6), next) {
            (0, _) => ExpectedVersion::Exists,
            (1, _) => ExpectedVersion::Exact(next),
            (_, 0) => ExpectedVersion::Empty,
            _ => ExpectedVersion::Exact(next - 1),
        }
    }

    /// Checks the reply to a successful write. `sequences` maps each partition to the first sequence number of this
    /// pipeline's previous write to that partition.
    fn check_stored(
        &self,
        SentWrite { write, attempt, is_first, .. }: &SentWrite,
        reply: &Value,
        is_single: bool,
        sequences: &mut BTreeMap<u16, u64>,
    ) -> CheckResult {
        let (ctx, world) = (&self.words.env.ctx, &self.words.env.ctx.world);
        let written = Written::read(reply).map_err(replies::parse_violation(reply))?;
        require(written.partition_key == write.key, "keys", "write", || {
            format!("the write got the key {}, not {}", written.partition_key, write.key)
        })?;
        let is_only = world.ledger.borrow().op(attempt.op).attempts == 1;
        // In a cluster, even a first attempt may be reported as `repeated`, because a node may retry it internally.
        let is_right = !write.is_conflict
            && if written.repeated { !(is_only && is_single) } else { !attempt.was_stored };
        require(is_right, "conditions", "repeated", || format!("{attempt:?} got {written:?}"))?;
        world.read_disks()?;
        let (partition, acked) = replies::multi_ack(&written, !is_only);
        world.check_ack(*attempt, partition, &acked)?;
        if *is_first && is_only {
            let (first, before) =
                (acked.sequences.start, sequences.insert(partition, acked.sequences.start));
            require(before < Some(first), "version-lin", "order", || {
                format!(
                    "a write got {partition}/{first}, an earlier one of its pipeline {before:?}"
                )
            })?;
        }
        ctx.count(if written.repeated { "find: repeats" } else { "find: writes" });
        write.model.check_stored(world)
    }

    fn check_error(&self, sent: &SentWrite, code: ErrorCode, text: &str) -> CheckResult {
        let SentWrite { write, attempt, floor, .. } = sent;
        let (ctx, world) = (&self.words.env.ctx, &self.words.env.ctx.world);
        let detail = || format!("submission {} got {code} {text}", attempt.op);
        if self.is_refused_by_lookup(sent, code, text)? {
            return world.check_failure(*attempt, &AppendFailure::Busy, text);
        }
        if matches!(code, ErrorCode::WrongVer | ErrorCode::InvalidArg) {
            let is_known = attempt.was_stored || write.is_conflict;
            require(!is_known, "conditions", "repeat-refused", detail)?;
            if write.model.explains_error(world, *floor, code, text)? {
                ctx.count("find: refusals");
                return world.check_failure(*attempt, &AppendFailure::Busy, text);
            }
        }
        match replies::classify_error(code, text) {
            None | Some(AppendFailure::KeyMismatch | AppendFailure::TooLarge) => {
                Err(Violation::new("conditions", "unjustified", detail()))
            }
            Some(failure) => world.check_failure(*attempt, &failure, text),
        }
    }
}

impl ContestedValue<'_> {
    /// Gives `event` the contested tag, name or stream, and returns a selector that matches it.
    fn claim(self, topic: &KeyGroup, event: &mut WriteEvent) -> Selector {
        let text = format!("prize{}.", self.number);
        match self.kind {
            0 => {
                event.event.event_name = event_name(&text);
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

fn event_name(text: &str) -> EventName {
    EventName::new(text).expect("the names of this role are valid")
}
