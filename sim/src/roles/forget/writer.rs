//! Appends events with marker content that a search of raw files can recognise, and retries appends whose events may
//! have been erased or trimmed.

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::id::event_id_of_write;
use sierradb_protocol::reply::Written;
use sierradb_protocol::{ErrorCode, Value};
use uuid::Uuid;

use super::client::{Client, Stream};
use super::pick;
use crate::history::{AppendFailure, SeenEvent, Submission, SubmittedEvent, VersionCheck};
use crate::oracle::erased::marker_of;
use crate::oracle::ledger::OpId;
use crate::oracle::removals::RemovalCounts;
use crate::roles::split_args;
use crate::violation::{CheckResult, Violation, require};
use crate::workload::checks::AppendAttempt;
use crate::workload::replies;

/// A client-supplied event timestamp that is years older than the age limit of any retention rule.
const EARLY_MS: u64 = 1_600_000_000_000;

/// The payload size of the small events that are written in the same transaction (log frame) as large events.
pub(super) const NEIGHBOUR_BYTES: usize = 40;

/// A transaction that is registered in the ledger.
#[derive(Debug, Clone)]
pub(super) struct Write {
    op: OpId,
    request: Vec<Bytes>,
    /// If set, the write is conditional: it may succeed only if this earlier event's unique tag is erased or
    /// permanently trimmed.
    tag_owner: Option<SeenEvent>,
}

pub(super) fn tag_of(id: u128) -> String {
    marker_of(id).repeat(3)
}

impl Client<'_> {
    pub(super) async fn write(&mut self, rng: &mut Prng) -> CheckResult {
        let mut writes = Vec::from_iter(rng.pick(&self.state.writes.borrow()).cloned());
        for _ in 0..2 {
            let (first, mut events) = (self.state.random_stream(rng), Vec::new());
            let others: Vec<_> = (0..rng.below(5)).map(|_| self.state.random_stream(rng)).collect();
            for stream in [first].into_iter().chain(others).filter(|it| it.key == first.key) {
                let len = pick(rng, &[0, 2, 24, 24, 61, 1_300, 1_300]);
                events.push(self.new_event(stream, len, rng));
            }
            let rival = rng.pick(&first.committed_events(self.world)).cloned();
            let rival = rival.filter(|it| !it.tags.is_empty() && rng.chance(1, 2));
            writes.push(self.register_write(first, events, rival));
        }
        self.send_writes(&writes).await
    }

    /// Appends half a segment of large events to the first stream. Each transaction also has a small event for another
    /// stream.
    pub(super) async fn fill_segment(&mut self, rng: &mut Prng) -> CheckResult {
        let [large, _, small, ..] = self.state.streams.as_slice() else { return Ok(()) };
        for _ in 0..2 {
            let writes = [0; 2].map(|_| {
                let events = [(large, 8_500), (small, NEIGHBOUR_BYTES), (large, 8_500)];
                let events = events.map(|(stream, len)| self.new_event(stream, len, rng));
                self.register_write(large, events.into(), None)
            });
            self.send_writes(&writes).await?;
        }
        Ok(())
    }

    /// Appends two events to provoke an id collision: the second has the id that the server would give to the notice of
    /// the first event's erasure. Returns the first event if the transaction committed.
    pub(super) async fn provoke_id_collision(
        &mut self,
        stream: &Stream,
        rng: &mut Prng,
    ) -> CheckResult<Option<SeenEvent>> {
        let event = self.new_event(stream, 24, rng);
        let (id, payload) =
            (event.id, format!(r#"{{"event_ids":["{}"]}}"#, Uuid::from_u128(event.id)));
        let taken = event_id_of_write(stream.key, payload.as_bytes(), 0).as_u128();
        let events = vec![event, self.new_event_with_id(taken, stream, 24, rng)];
        let write = self.register_write(stream, events, None);
        self.send_writes(&[write]).await?;
        Ok(stream.committed_events(self.world).into_iter().find(|it| it.id == id))
    }

    fn new_event(&self, stream: &Stream, len: usize, rng: &mut Prng) -> SubmittedEvent {
        let serial = self.state.serial.replace(self.state.serial.get() + 1);
        let id = Uuid::from_u64_pair(rng.next_u64(), (rng.next_u64() << 16) | u64::from(serial))
            .as_u128();
        self.new_event_with_id(id, stream, len, rng)
    }

    fn new_event_with_id(
        &self,
        id: u128,
        stream: &Stream,
        len: usize,
        rng: &mut Prng,
    ) -> SubmittedEvent {
        let mut payload: Vec<u8> = marker_of(id).bytes().cycle().take(len).collect();
        // A whole sector of zeros forces the store to apply an XOR mask to the frame.
        if let Some(zeros) = payload.get_mut(100..1_200).filter(|_| rng.chance(2, 3)) {
            zeros.fill(0);
        }
        SubmittedEvent {
            id,
            stream: stream.name.clone(),
            expected: VersionCheck::Any,
            name: pick(rng, &["Event0", "Personal"]).to_owned(),
            timestamp_ns: rng.chance(1, 2).then(|| (EARLY_MS + rng.below(100)) * 1_000_000),
            payload: payload.into(),
            metadata: if rng.chance(1, 2) { tag_of(id).into() } else { Bytes::new() },
            // The tag `a` makes the event match the filters of other roles.
            tags: if rng.chance(1, 2) { vec![tag_of(id).into(), "a".into()] } else { Vec::new() },
        }
    }

    fn register_write(
        &self,
        stream: &Stream,
        events: Vec<SubmittedEvent>,
        tag_owner: Option<SeenEvent>,
    ) -> Write {
        let mut request = split_args(&format!("EWRITE * PARTITION_KEY {}", stream.key));
        request.extend(
            tag_owner
                .iter()
                .flat_map(|it| split_args(&format!("CHECK TAG {} FROM 0", tag_of(it.id)))),
        );
        for SubmittedEvent { id, stream, name, timestamp_ns, payload, metadata, tags, .. } in
            &events
        {
            let id = Uuid::from_u128(*id);
            request.extend(split_args(&format!("EVENT {stream} {name} EVENT_ID {id}")));
            if let Some(ns) = timestamp_ns {
                request.extend(split_args(&format!("TIMESTAMP {}", ns / 1_000_000)));
            }
            request.extend(["PAYLOAD".into(), payload.clone()]);
            request.extend(["METADATA".into(), metadata.clone()]);
            request.extend(tags.iter().flat_map(|tag| ["TAG".into(), tag.clone()]));
        }
        let submission =
            Submission { partition: stream.partition, partition_key: stream.key.as_u128(), events };
        let write =
            Write { op: self.world.ledger.borrow_mut().submit(submission), request, tag_owner };
        self.state.writes.borrow_mut().extend(write.tag_owner.is_none().then(|| write.clone()));
        write
    }

    async fn send_writes(&mut self, writes: &[Write]) -> CheckResult {
        let (world, floors) = (self.world, self.world.acknowledged_removals());
        if !self.is_connected() {
            return Ok(());
        }
        let attempts: Vec<_> =
            writes.iter().map(|it| world.begin_append(it.op, world.disks.boot_count())).collect();
        self.send(&writes.iter().map(|it| it.request.clone()).collect::<Vec<_>>()).await;
        for (write, attempt) in writes.iter().zip(attempts) {
            let reply = self.next_reply().await;
            let attempt = AppendAttempt { boot: world.disks.boot_count(), ..attempt };
            match reply {
                Some(reply) => self.check_write(write, attempt, &floors, &reply)?,
                None => world.check_failure(attempt, &AppendFailure::Unknown, "no reply")?,
            }
        }
        Ok(())
    }

    /// Whether one of the write's events may be stored without its content, so that a retry cannot be compared.
    fn may_lack_content(&self, write: &Write, floors: &RemovalCounts) -> bool {
        let (ledger, disk_log) = (self.world.ledger.borrow(), self.world.disk_log.borrow());
        let (submission, window) =
            (&ledger.op(write.op).submission, disk_log.removals.window_since(floors));
        let mut stored = submission.events.iter().filter_map(|it| disk_log.events().get(&it.id));
        stored.any(|it| window.allows(it.position(), |it| it.is_final || it.is_erased))
    }

    fn check_write(
        &self,
        write: &Write,
        attempt: AppendAttempt,
        floors: &RemovalCounts,
        reply: &Value,
    ) -> CheckResult {
        let (world, rival) = (self.world, write.tag_owner.as_ref().map(SeenEvent::position));
        world.read_disks()?;
        let (may_be_free, may_be_taken) = rival.map_or((true, false), |at| {
            let disk_log = world.disk_log.borrow();
            let window = disk_log.removals.window_since(floors);
            let may_be_free = window.allows(at, |it| it.is_final || it.is_erased);
            (may_be_free, window.allows(at, |it| !it.is_erased))
        });
        let detail = || format!("submission {} with the rival {rival:?} got {reply:?}", write.op);
        if let Value::Error { code, text } = reply {
            let is_taken = *code == ErrorCode::WrongVer && may_be_taken;
            let is_removed = *code == ErrorCode::DupEvent && self.may_lack_content(write, floors);
            // A write looks up its streams under their default keys, which can be in any bucket.
            let is_unreadable =
                *code == ErrorCode::ReadErr && world.check_read_error(None, text).is_ok();
            let failure = if is_taken || is_removed || is_unreadable {
                Some(AppendFailure::Busy)
            } else {
                replies::classify_error(*code, text)
            };
            let failure =
                failure.ok_or_else(|| Violation::new("conditions", "unjustified", detail()))?;
            return world.check_failure(attempt, &failure, text);
        }
        require(may_be_free, "conditions", "ignored", detail)?;
        let written = Written::read(reply).map_err(replies::parse_violation(reply))?;
        require(written.repeated || !attempt.was_stored, "conditions", "repeated", detail)?;
        let (partition, acked) =
            replies::multi_ack(&written, world.ledger.borrow().op(write.op).attempts > 1);
        world.check_ack(attempt, partition, &acked)
    }
}
