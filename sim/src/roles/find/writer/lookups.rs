//! Checks the two lookups that belong to writes: that of a write for its stream ids, and `EWRITTEN`.

use futures_util::future::try_join_all;
use sierradb_io::Prng;
use sierradb_protocol::command::{Command, EWrite, EWritten};
use sierradb_protocol::reply::Written;
use sierradb_protocol::{Condition, ErrorCode, ExpectedVersion, Key, Refusal, StreamId, Value};
use uuid::Uuid;

use super::{SentWrite, Write, Writer};
use crate::disks::DurableView;
use crate::oracle::ledger::OpOutcome;
use crate::oracle::order::check_position;
use crate::roles::commands::appends::checked_streams;
use crate::roles::find::keys::{check_stream, default_key};
use crate::roles::find::vocabulary::{KeyGroup, stream_id};
use crate::roles::link::Link;
use crate::violation::{CheckResult, require};
use crate::workload::replies;

impl Writer<'_> {
    /// Creates a new id under several keys at once. Some writes only check it, and so leave a claim without a stream. Then
    /// appends to the winner and reads it without a key.
    pub(in crate::roles::find) async fn contest_id(&self, rng: &mut Prng) -> CheckResult {
        let (env, world) = (self.words.env, &self.words.env.ctx.world);
        let stream = stream_id(&format!("own{}.{}", env.number, self.next_serial()));
        let rivals =
            (0..rng.between(2, 4)).map(|_| self.create_id(&stream, Prng::new(rng.next_u64())));
        let writes = try_join_all(Vec::from_iter(rivals)).await?;
        world.read_disks()?;
        let winner = {
            let disk_log = world.disk_log.borrow();
            let (ids, is_cluster) = (&disk_log.stream_ids, world.disks.may_roll_back());
            ids.holders(stream.as_bytes())
                .next()
                .filter(|_| ids.is_final(stream.as_bytes(), disk_log.notes(), is_cluster))
        };
        let is_observed = |it: &(u16, _)| {
            world.ledger.borrow().version_floor(&(it.0, stream.as_str().to_owned())) > 0
        };
        let Some((partition, key)) = winner.filter(|it| writes.contains(&true) && is_observed(it))
        else {
            return Ok(());
        };
        env.ctx.count("find: contested ids");
        let mut keyless = self.unconditional_write(self.words.random_key_group(rng), rng);
        keyless.key = None;
        keyless.events.iter_mut().for_each(|it| it.event.stream_id = stream.clone());
        self.submit(|| self.register(keyless, Uuid::from_u128(key), false), rng).await?;
        let Some(mut link) = env.connect_any(rng).await else { return Ok(()) };
        check_stream(self.words, &mut link, (partition, stream.as_str()), rng).await
    }

    /// Writes or checks `stream` under a random key. Returns whether the write was stored.
    async fn create_id(&self, stream: &StreamId, mut rng: Prng) -> CheckResult<bool> {
        let (rng, stream_id) = (&mut rng, stream.clone());
        let topic = self.words.random_key_group(rng);
        let (mut write, mut key) = (self.unconditional_write(topic, rng), topic.key);
        if rng.chance(1, 4) {
            write
                .conditions
                .push(Condition::Stream { stream_id, expected: ExpectedVersion::Empty });
        } else {
            write.events.iter_mut().for_each(|it| it.event.stream_id = stream.clone());
            if rng.chance(1, 3) {
                key = default_key(self.words.env.spec(), stream.as_str());
                write.key = Some(Key::Uuid(key));
            }
        }
        let write = self.submit(|| self.register(write, key, false), rng).await?;
        Ok(write.is_some_and(|it| self.outcome(&it) == OpOutcome::Stored))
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
        if !text.starts_with("partition key must be the same") {
            return env.allows_read_error(code, text, false);
        }
        env.ctx.world.read_disks()?;
        env.ctx.count("find: other keys");
        let (disk_log, got) = (env.ctx.world.disk_log.borrow(), sent.write.key);
        let is_told = |(_, key)| {
            let expected = Uuid::from_u128(key);
            expected != got && text == Refusal::OtherPartitionKey { expected, got }.to_string()
        };
        let is_taken = streams.any(|id| disk_log.stream_ids.holders(id.as_bytes()).any(is_told));
        Ok(is_taken && request.key.is_some() && !sent.attempt.was_stored)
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
}
