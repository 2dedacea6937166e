//! Checks the two lookups that belong to writes: that of a strict write for its streams, and `EWRITTEN`.

use sierradb_io::Prng;
use sierradb_protocol::command::{AnyCommand, EWrite, EWritten};
use sierradb_protocol::reply::Written;
use sierradb_protocol::{
    Condition, ErrorCode, ExpectedVersion, Key, PartitionId, Quoted, Refusal, StreamId, Value,
};
use uuid::Uuid;

use super::{Sent, Write, Writer};
use crate::oracle::ledger::Fate;
use crate::oracle::order::check_position;
use crate::roles::commands::appends::checked_streams;
use crate::roles::find::keys::default_key;
use crate::roles::find::vocabulary::{Topic, stream_id};
use crate::roles::link::Link;
use crate::violation::{Checked, require};
use crate::workload::answer;

impl Writer<'_> {
    /// Creates a stream under its default key, and then writes or checks it strictly under another key. That must fail,
    /// unless it retries a write that was sent before the stream existed.
    pub(in crate::roles::find) async fn fork(&self, draw: &mut Prng) -> Checked {
        let (seat, topic) = (self.words.seat, self.words.topic(draw));
        let stream = stream_id(&format!("own{}.{}", seat.number, self.next()));
        let (key, partition) = self.default_place(&stream);
        if partition == topic.partition && key != topic.key {
            return Ok(()); // the store refuses this even without `STRICT`
        }
        let (mut plain, mut strict) = (self.request(topic, draw), self.request(topic, draw));
        (plain.key, strict.is_strict) = (None, true);
        plain.events.iter_mut().for_each(|it| it.event.stream_id = stream.clone());
        match strict.events.last_mut().filter(|_| draw.chance(1, 2)) {
            Some(last) => last.event.stream_id = stream.clone(),
            None => strict.conditions.push(Condition::Stream {
                stream_id: stream.clone(),
                expected: ExpectedVersion::Empty,
            }),
        }
        let earlier = match draw.chance(1, 3) {
            true => self.submit(|| self.register(strict.clone(), topic.key, false), draw).await?,
            false => None,
        };
        let Some(created) = self.submit(|| self.register(plain, key, false), draw).await? else {
            return Ok(());
        };
        let must_fail =
            earlier.is_none() && key != topic.key && self.fate(&created) == Fate::Stored;
        let write = || earlier.unwrap_or_else(|| self.register(strict, topic.key, false));
        let Some(write) = self.submit(write, draw).await? else { return Ok(()) };
        require(!must_fail || self.fate(&write) != Fate::Stored, "keys", "forked", || {
            format!("a strict write used {stream} under the key {}, not {key}", topic.key)
        })
    }

    /// Looks up a write right after its reply, and then some earlier writes.
    pub(in crate::roles::find) async fn recall(&self, draw: &mut Prng) -> Checked {
        let Some(mut link) = self.words.seat.connect_any(draw).await else { return Ok(()) };
        let topic = self.words.topic(draw);
        let request = self.request(topic, draw);
        let mut writes =
            Vec::from_iter(self.submit(|| self.register(request, topic.key, false), draw).await?);
        writes.extend((0..3).filter_map(|_| draw.pick(&self.writes.borrow()).cloned()));
        for write in &writes {
            self.find(&mut link, write).await?;
        }
        Ok(())
    }

    /// Returns whether the lookup of a strict write explains its error.
    pub(super) fn is_refused_by_lookup(
        &self,
        sent: &Sent,
        code: ErrorCode,
        text: &str,
    ) -> Checked<bool> {
        let (seat, request) = (self.words.seat, &sent.write.request);
        let mut streams = request
            .events
            .iter()
            .map(|it| &it.event.stream_id)
            .chain(checked_streams(&request.conditions));
        let is_named = |id: &&StreamId| {
            text == Refusal::SecondStream { stream_id: Quoted::new(id.as_bytes()) }.to_string()
        };
        let Some(stream) = streams.find(is_named) else {
            return seat.excuses_read(code, text, false);
        };
        let ((key, partition), world) = (self.default_place(stream), &seat.stage.world);
        world.advance()?;
        seat.stage.count("find: strict refusals");
        let exists = !world.ghost.borrow().ids_of(partition, Some(&stream.to_bytes())).is_empty();
        Ok(exists && key != sent.write.key && !sent.attempt.was_stored)
    }

    async fn find(&self, link: &mut Link, write: &Write) -> Checked {
        let (seat, world) = (self.words.seat, &self.words.seat.stage.world);
        let Some(write_id) = write.request.write_id.clone() else { return Ok(()) };
        let by_uuid = (!seat.spec().has_single_key()).then_some(Key::Uuid(write.key));
        let mut request = EWritten::new(write_id, write.request.key.clone().or(by_uuid));
        let with_position = write.model.op.is_multiple_of(2);
        request.with_position = with_position;
        let request = AnyCommand::EWritten(request).to_args();
        let (was_stored, since_ms) = (self.fate(write) == Fate::Stored, seat.healthy_since_ms());
        let Some(reply) = link.ask(request.clone()).await else { return Ok(()) };
        let detail = || format!("{request:?} to n{} got {reply:?}", link.machine + 1);
        let written = match &reply {
            Value::Error { code, text } => return self.words.excuse(since_ms, *code, text),
            Value::Null => return require(!was_stored, "conditions", "written-missed", detail),
            reply => Written::read(reply).map_err(answer::unreadable(reply))?,
        };
        let (partition, acked) = answer::multi(&written, true);
        let submission = world.ledger.borrow().op(write.model.op).submission.clone();
        let has_ids =
            submission.events.iter().map(|it| it.id).eq(acked.events.iter().map(|it| it.0));
        let is_right = has_ids
            && written.repeated
            && written.partition_key == write.key
            && self.fate(write) != Fate::Refused;
        require(is_right, "conditions", "written-wrong", detail)?;
        seat.stage.count("find: recalled");
        world.advance()?;
        world.ghost.borrow().holds(partition, &acked)?;
        let last = acked.events.last().filter(|_| with_position);
        last.map_or(Ok(()), |it| check_position(&world.ghost.borrow(), it.0, &reply).map(drop))
    }

    /// Generates an unconditional write with a new write id.
    fn request(&self, topic: &Topic, draw: &mut Prng) -> EWrite {
        let events = (0..draw.between(1, 2)).map(|_| self.event(topic, draw)).collect();
        EWrite::new(
            Some(format!("x{}", self.next()).into()),
            Some(self.words.key(topic, draw)),
            Vec::new(),
            events,
        )
    }

    /// Sends a write through any node and checks its reply. Calls `register` only if there is a connection.
    async fn submit(
        &self,
        register: impl FnOnce() -> Write,
        draw: &mut Prng,
    ) -> Checked<Option<Write>> {
        let since_ms = self.words.seat.healthy_since_ms();
        let Some(mut link) = self.words.seat.connect_any(draw).await else { return Ok(None) };
        let write = register();
        self.exchange(&mut link, since_ms, vec![self.begin(write.clone())]).await?;
        Ok(Some(write))
    }

    fn fate(&self, write: &Write) -> Fate {
        self.words.seat.stage.world.ledger.borrow().op(write.model.op).fate
    }

    /// Returns the default key of `stream`, and its partition.
    fn default_place(&self, stream: &StreamId) -> (Uuid, u16) {
        let key = default_key(self.words.seat.spec(), stream.as_str());
        (key, PartitionId::of_key(key, self.words.seat.stage.world.partitions).get())
    }
}
