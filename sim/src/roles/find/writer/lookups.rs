//! Checks the two lookups that belong to writes: that of a write for its streams, and `EWRITTEN`.

use sierradb_io::Prng;
use sierradb_protocol::command::{Command, EWrite, EWritten};
use sierradb_protocol::reply::Written;
use sierradb_protocol::{
    Condition, ErrorCode, ExpectedVersion, Key, PartitionId, Quoted, Refusal, StreamId, Value,
};
use uuid::Uuid;

use super::{SentWrite, Write, Writer};
use crate::oracle::ledger::OpOutcome;
use crate::oracle::order::check_position;
use crate::roles::commands::appends::checked_streams;
use crate::roles::find::keys::default_key;
use crate::roles::find::vocabulary::{KeyGroup, stream_id};
use crate::roles::link::Link;
use crate::violation::{CheckResult, require};
use crate::workload::replies;

impl Writer<'_> {
    /// Creates a stream under its default key, and then writes or checks it under another key. That must fail,
    /// unless it retries a write that was sent before the stream existed.
    pub(in crate::roles::find) async fn test_strict_write(&self, rng: &mut Prng) -> CheckResult {
        let (env, topic) = (self.words.env, self.words.random_key_group(rng));
        let stream = stream_id(&format!("own{}.{}", env.number, self.next_serial()));
        let (key, partition) = self.default_location(&stream);
        if partition == topic.partition && key != topic.key {
            return Ok(()); // the store refuses this without a lookup
        }
        let (mut plain, mut strict) =
            (self.unconditional_write(topic, rng), self.unconditional_write(topic, rng));
        plain.key = None;
        plain.events.iter_mut().for_each(|it| it.event.stream_id = stream.clone());
        match strict.events.last_mut().filter(|_| rng.chance(1, 2)) {
            Some(last) => last.event.stream_id = stream.clone(),
            None => strict.conditions.push(Condition::Stream {
                stream_id: stream.clone(),
                expected: ExpectedVersion::Empty,
            }),
        }
        let earlier = match rng.chance(1, 3) {
            true => self.submit(|| self.register(strict.clone(), topic.key, false), rng).await?,
            false => None,
        };
        let Some(created) = self.submit(|| self.register(plain, key, false), rng).await? else {
            return Ok(());
        };
        let must_fail =
            earlier.is_none() && key != topic.key && self.outcome(&created) == OpOutcome::Stored;
        let write = || earlier.unwrap_or_else(|| self.register(strict, topic.key, false));
        let Some(write) = self.submit(write, rng).await? else { return Ok(()) };
        require(!must_fail || self.outcome(&write) != OpOutcome::Stored, "keys", "forked", || {
            format!("a strict write used {stream} under the key {}, not {key}", topic.key)
        })
    }

    /// Looks up a write right after its reply, and then some earlier writes.
    pub(in crate::roles::find) async fn test_write_lookups(&self, rng: &mut Prng) -> CheckResult {
        let Some(mut link) = self.words.env.connect_any(rng).await else { return Ok(()) };
        let topic = self.words.random_key_group(rng);
        let request = self.unconditional_write(topic, rng);
        let mut writes =
            Vec::from_iter(self.submit(|| self.register(request, topic.key, false), rng).await?);
        writes.extend((0..3).filter_map(|_| rng.pick(&self.writes.borrow()).cloned()));
        for write in &writes {
            self.check_written(&mut link, write).await?;
        }
        Ok(())
    }

    pub(super) fn is_refused_by_lookup(
        &self,
        sent: &SentWrite,
        code: ErrorCode,
        text: &str,
    ) -> CheckResult<bool> {
        let (env, request) = (self.words.env, &sent.write.request);
        let written = request.events.iter().map(|it| &it.event.stream_id);
        let mut streams = written.chain(checked_streams(&request.conditions));
        let is_named = |id: &&StreamId| {
            text == Refusal::SecondStream { stream_id: Quoted::new(id.as_bytes()) }.to_string()
        };
        let Some(stream) = streams.find(is_named) else {
            return env.allows_read_error(code, text, false);
        };
        let ((key, partition), world) = (self.default_location(stream), &env.ctx.world);
        world.read_disks()?;
        env.ctx.count("find: strict refusals");
        let exists =
            !world.disk_log.borrow().event_ids(partition, Some(&stream.to_bytes())).is_empty();
        Ok(exists && key != sent.write.key && !sent.attempt.was_stored)
    }

    async fn check_written(&self, link: &mut Link, write: &Write) -> CheckResult {
        let (env, world) = (self.words.env, &self.words.env.ctx.world);
        let Some(write_id) = write.request.write_id.clone() else { return Ok(()) };
        let by_uuid = (!env.spec().has_single_key()).then_some(Key::Uuid(write.key));
        let mut request = EWritten::new(write_id, write.request.key.clone().or(by_uuid));
        let with_position = write.model.op.is_multiple_of(2);
        request.with_position = with_position;
        let request = Command::EWritten(request).to_args();
        let (was_stored, since_ms) =
            (self.outcome(write) == OpOutcome::Stored, env.healthy_since_ms());
        let Some(reply) = link.request(request.clone()).await else { return Ok(()) };
        let detail = || format!("{request:?} to n{} got {reply:?}", link.machine + 1);
        let written = match &reply {
            Value::Error { code, text } => {
                return self.words.check_read_error(since_ms, *code, text);
            }
            Value::Null => return require(!was_stored, "conditions", "written-missed", detail),
            reply => Written::read(reply).map_err(replies::parse_violation(reply))?,
        };
        let (partition, acked) = replies::multi_ack(&written, true);
        let submission = world.ledger.borrow().op(write.model.op).submission.clone();
        let has_ids =
            submission.events.iter().map(|it| it.id).eq(acked.events.iter().map(|it| it.0));
        let is_right = has_ids
            && written.repeated
            && written.partition_key == write.key
            && self.outcome(write) != OpOutcome::Refused;
        require(is_right, "conditions", "written-wrong", detail)?;
        env.ctx.count("find: recalled");
        world.read_disks()?;
        world.disk_log.borrow().check_ack(partition, &acked)?;
        let last = acked.events.last().filter(|_| with_position);
        last.map_or(Ok(()), |it| check_position(&world.disk_log.borrow(), it.0, &reply).map(drop))
    }

    fn unconditional_write(&self, topic: &KeyGroup, rng: &mut Prng) -> EWrite {
        let events = (0..rng.between(1, 2)).map(|_| self.random_event(topic, rng)).collect();
        let write_id = format!("x{}", self.next_serial());
        let key = self.words.random_key_form(topic, rng);
        EWrite::new(Some(write_id.into()), Some(key), Vec::new(), events)
    }

    /// Sends a write through any node and checks its reply. Calls `register` only if there is a connection.
    async fn submit(
        &self,
        register: impl FnOnce() -> Write,
        rng: &mut Prng,
    ) -> CheckResult<Option<Write>> {
        let since_ms = self.words.env.healthy_since_ms();
        let Some(mut link) = self.words.env.connect_any(rng).await else { return Ok(None) };
        let write = register();
        self.send_pipeline(&mut link, since_ms, vec![self.begin_attempt(write.clone())]).await?;
        Ok(Some(write))
    }

    fn outcome(&self, write: &Write) -> OpOutcome {
        self.words.env.ctx.world.ledger.borrow().op(write.model.op).outcome
    }

    /// Returns the default key of `stream`, and its partition.
    fn default_location(&self, stream: &StreamId) -> (Uuid, u16) {
        let key = default_key(self.words.env.spec(), stream.as_str());
        (key, PartitionId::of_key(key, self.words.env.ctx.world.partitions).get())
    }
}
