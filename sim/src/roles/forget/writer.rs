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
use crate::history::{Draft, Expected, Failure, Seen, Submission};
use crate::oracle::erased::word_of;
use crate::oracle::ledger::OpId;
use crate::oracle::removals::Floors;
use crate::roles::words;
use crate::violation::{Checked, Violation, require};
use crate::workload::answer;
use crate::workload::judge::Attempt;

/// A client-supplied event timestamp that is years older than the age limit of any retention rule.
const EARLY_MS: u64 = 1_600_000_000_000;

/// The payload size of the small events that are written in the same transaction (log frame) as large events.
pub(super) const NEIGHBOUR_BYTES: usize = 40;

/// A transaction that is registered in the ledger.
#[derive(Debug, Clone)]
pub(super) struct Write {
    op: OpId,
    request: Vec<Bytes>,
    /// If set, the write is conditional: it may succeed only if this earlier event's unique tag is no longer visible.
    rival: Option<Seen>,
}

/// Returns the unique tag of the event with this id.
pub(super) fn tag_of(id: u128) -> String {
    word_of(id).repeat(3)
}

impl Client<'_> {
    pub(super) async fn write(&mut self, draw: &mut Prng) -> Checked {
        let mut writes = Vec::from_iter(draw.pick(&self.app.writes.borrow()).cloned());
        for _ in 0..2 {
            let (first, mut events) = (self.app.stream(draw), Vec::new());
            let others: Vec<_> = (0..draw.below(5)).map(|_| self.app.stream(draw)).collect();
            for stream in [first].into_iter().chain(others).filter(|it| it.key == first.key) {
                events.push(self.draft(
                    stream,
                    pick(draw, &[0, 2, 24, 24, 61, 1_300, 1_300]),
                    draw,
                ));
            }
            let rival = draw.pick(&first.committed(self.world)).cloned();
            writes.push(self.register(
                first,
                events,
                rival.filter(|it| !it.tags.is_empty() && draw.chance(1, 2)),
            ));
        }
        self.store(&writes).await
    }

    /// Appends half a segment of large events to the first stream. Each transaction also has a small event for another
    /// stream.
    pub(super) async fn fill(&mut self, draw: &mut Prng) -> Checked {
        let [large, _, small, ..] = self.app.streams.as_slice() else { return Ok(()) };
        for _ in 0..2 {
            let writes = [0; 2].map(|_| {
                let events = [(large, 8_500), (small, NEIGHBOUR_BYTES), (large, 8_500)];
                self.register(
                    large,
                    events.map(|(stream, len)| self.draft(stream, len, draw)).into(),
                    None,
                )
            });
            self.store(&writes).await?;
        }
        Ok(())
    }

    /// Appends two events to provoke an id collision: the second has the id that the server would give to the notice of
    /// the first event's erasure. Returns the first event if the transaction committed.
    pub(super) async fn take_notice_id(
        &mut self,
        stream: &Stream,
        draw: &mut Prng,
    ) -> Checked<Option<Seen>> {
        let event = self.draft(stream, 24, draw);
        let (id, payload) =
            (event.id, format!(r#"{{"event_ids":["{}"]}}"#, Uuid::from_u128(event.id)));
        let taken = event_id_of_write(stream.key, payload.as_bytes(), 0).as_u128();
        let write =
            self.register(stream, vec![event, self.draft_with_id(taken, stream, 24, draw)], None);
        self.store(&[write]).await?;
        Ok(stream.committed(self.world).into_iter().find(|it| it.id == id))
    }

    fn draft(&self, stream: &Stream, len: usize, draw: &mut Prng) -> Draft {
        let serial = self.app.serial.replace(self.app.serial.get() + 1);
        let id = Uuid::from_u64_pair(draw.next_u64(), (draw.next_u64() << 16) | u64::from(serial))
            .as_u128();
        self.draft_with_id(id, stream, len, draw)
    }

    fn draft_with_id(&self, id: u128, stream: &Stream, len: usize, draw: &mut Prng) -> Draft {
        let mut payload: Vec<u8> = word_of(id).bytes().cycle().take(len).collect();
        // A whole sector of zeros forces the store to apply an XOR mask to the frame.
        if let Some(zeros) = payload.get_mut(100..1_200).filter(|_| draw.chance(2, 3)) {
            zeros.fill(0);
        }
        Draft {
            id,
            stream: stream.name.clone(),
            expected: Expected::Any,
            name: pick(draw, &["Event0", "Personal"]).to_owned(),
            timestamp_ns: draw.chance(1, 2).then(|| (EARLY_MS + draw.below(100)) * 1_000_000),
            payload: payload.into(),
            metadata: if draw.chance(1, 2) { tag_of(id).into() } else { Bytes::new() },
            // The tag `a` makes the event match the filters of other roles.
            tags: if draw.chance(1, 2) { vec![tag_of(id).into(), "a".into()] } else { Vec::new() },
        }
    }

    fn register(&self, stream: &Stream, events: Vec<Draft>, rival: Option<Seen>) -> Write {
        let mut request = words(&format!("EWRITE * PARTITION_KEY {}", stream.key));
        request.extend(
            rival.iter().flat_map(|it| words(&format!("CHECK TAG {} FROM 0", tag_of(it.id)))),
        );
        for Draft { id, stream, name, timestamp_ns, payload, metadata, tags, .. } in &events {
            request
                .extend(words(&format!("EVENT {stream} {name} EVENT_ID {}", Uuid::from_u128(*id))));
            request.extend(
                timestamp_ns.iter().flat_map(|ns| words(&format!("TIMESTAMP {}", ns / 1_000_000))),
            );
            request.extend([
                "PAYLOAD".into(),
                payload.clone(),
                "METADATA".into(),
                metadata.clone(),
            ]);
            request.extend(tags.iter().flat_map(|tag| ["TAG".into(), tag.clone()]));
        }
        let submission =
            Submission { partition: stream.partition, partition_key: stream.key.as_u128(), events };
        let write = Write { op: self.world.ledger.borrow_mut().submit(submission), request, rival };
        self.app.writes.borrow_mut().extend(write.rival.is_none().then(|| write.clone()));
        write
    }

    async fn store(&mut self, writes: &[Write]) -> Checked {
        let (world, floors) = (self.world, self.world.acknowledged_removals());
        if !self.is_connected() {
            return Ok(());
        }
        let attempts: Vec<_> =
            writes.iter().map(|it| world.begin(it.op, world.disks.boots())).collect();
        self.send(&writes.iter().map(|it| it.request.clone()).collect::<Vec<_>>()).await;
        for (write, attempt) in writes.iter().zip(attempts) {
            let reply = self.next().await;
            let attempt = Attempt { boot: world.disks.boots(), ..attempt };
            match reply {
                Some(reply) => self.judge_write(write, attempt, &floors, &reply)?,
                None => world.refused(attempt, &Failure::Unknown, "no reply")?,
            }
        }
        Ok(())
    }

    fn judge_write(
        &self,
        write: &Write,
        attempt: Attempt,
        floors: &Floors,
        reply: &Value,
    ) -> Checked {
        let (world, rival) = (self.world, write.rival.as_ref().map(Seen::position));
        world.advance()?;
        let (may_be_free, may_be_taken) = rival.map_or((true, false), |at| {
            let ghost = world.ghost.borrow();
            let window = ghost.removals.since(floors);
            (
                window.may_hide(at) || window.may_blank(at),
                window.allows(at, |it| !it.is_erased && !it.is_trimmed()),
            )
        });
        let detail = || format!("submission {} with the rival {rival:?} got {reply:?}", write.op);
        if let Value::Error { code, text } = reply {
            let is_taken = *code == ErrorCode::WrongVer && may_be_taken;
            let failure = if is_taken { Some(Failure::Busy) } else { answer::failure(*code, text) };
            let failure =
                failure.ok_or_else(|| Violation::new("conditions", "unjustified", detail()))?;
            return world.refused(attempt, &failure, text);
        }
        require(may_be_free, "conditions", "ignored", detail)?;
        let written = Written::read(reply).map_err(answer::unreadable(reply))?;
        require(written.repeated || !attempt.was_stored, "conditions", "repeated", detail)?;
        let (partition, acked) =
            answer::multi(&written, world.ledger.borrow().op(write.op).attempts > 1);
        world.appended(attempt, partition, &acked)
    }
}
