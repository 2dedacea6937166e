//! A consumer group worker. It reads batches and then acknowledges, releases, fails or parks them, or lets their leases
//! expire.

use sierradb_io::Prng;
use sierradb_protocol::reply::{GroupBatch, read_positioned};
use sierradb_protocol::{ErrorCode, EventField, FieldList, Value};

use super::client::{Client, unexpected};
use super::pick;
use crate::history::Seen;
use crate::oracle::group::Batch;
use crate::oracle::times;
use crate::roles::focus;
use crate::violation::{Checked, Violation, require};
use crate::workload::answer;
use crate::workload::stage::{now_ms, sleep_ms};

/// The read option that returns only event ids, which is much cheaper than whole events.
pub(super) const IDS_ONLY: &str = " FIELDS 1 event_id";
const WHOLE: &str = " WHOLE";

impl Client<'_> {
    pub(super) async fn work(&mut self, draw: &mut Prng) -> Checked {
        let mut options = pick(draw, &["", IDS_ONLY, " BLOCK 300", " BLOCK 900 WITHPOSITION"]);
        if options.is_empty() && self.group.model.borrow().allows_whole() && draw.chance(2, 3) {
            options = WHOLE;
        }
        let batch = self.read(options).await?;
        if let Some(old) = self.kept.take() {
            self.finish("ACK", &old, old.next, draw).await?;
        }
        let Some(batch) = batch else { return Ok(()) };
        let (event, lease_ms) = (pick(draw, &batch.events), self.group.model.borrow().lease_ms);
        match pick(draw, &focus(self.seat.spec(), "groups", &Vec::from_iter(0..15))) {
            0 => return self.finish("RELEASE", &batch, event.sequence, draw).await.map(drop),
            1..3 => return self.park(&batch, &event, draw).await,
            3 => {
                self.kept = Some(batch);
                return Ok(());
            }
            4 => sleep_ms(lease_ms + draw.below(600)).await,
            5..8 => {
                sleep_ms(draw.below(lease_ms / 2)).await;
                self.finish("ACK", &batch, event.sequence, draw).await?;
                sleep_ms(draw.below(lease_ms)).await;
            }
            12.. => return self.fail(&batch, &event, draw).await,
            _ => {}
        }
        self.finish("ACK", &batch, batch.next, draw).await.map(drop)
    }

    /// Reads the next batch of the group, and checks it against the model.
    pub(super) async fn read(&mut self, options: &str) -> Checked<Option<Batch>> {
        let (world, count, sent_ms) = (&self.seat.stage.world, self.count, now_ms());
        self.group.model.borrow_mut().reading(&self.consumer);
        let Some(reply) =
            self.ask("READ", &format!("{} COUNT {count}{options}", self.consumer)).await?
        else {
            // Switch consumer names: the unanswered request may still arrive, and would replace a later delivery to the
            // old name.
            self.consumer = self.group.new_consumer();
            return Ok(None);
        };
        let batch =
            if options == IDS_ONLY { self.take_rows(&reply) } else { self.take_maps(&reply) };
        let Some((batch, tries)) = batch? else { return Ok(None) };
        let places: Vec<_> = batch.events.iter().map(|it| (it.partition, it.sequence)).collect();
        let is_indivisible = options == WHOLE
            && batch
                .events
                .chunk_by(|one, other| one.transaction_id == other.transaction_id)
                .count()
                == 1;
        let is_valid = (is_indivisible || (1..=count).contains(&places.len()))
            && places.is_sorted_by(|one, other| one < other)
            && places.iter().all(|it| it.0 == batch.partition && it.1 < batch.next);
        require(is_valid, "group", "batch", || {
            format!(
                "COUNT {count} got {places:?} in partition {} before {}",
                batch.partition, batch.next
            )
        })?;
        self.seat.stage.count("groups: batches");
        world.advance()?;
        let mut model = self.group.model.borrow_mut();
        model.delivered(&world.ghost.borrow(), &batch, &self.consumer, sent_ms)?;
        model.tried(&world.ghost.borrow(), &batch, tries, is_indivisible)?;
        if options == WHOLE {
            model.check_whole(&world.ghost.borrow(), &batch)?;
        }
        if let Some(last) = batch.events.last().filter(|_| options.contains("WITHPOSITION")) {
            let got = read_positioned(&reply).map_err(answer::unreadable(&reply))?;
            let ghost = world.ghost.borrow();
            let is_right = got.map_or(ghost.removals.window().may_hide(last.position()), |it| {
                (Some(it.time_ns), it.partition.get(), it.sequence)
                    == (ghost.timeline().time_of(last.id), last.partition, last.sequence)
            });
            require(is_right, "group", "position", || {
                format!("{got:?} for {:?}", last.position())
            })?;
        }
        for event in batch.events.iter().filter(|_| model.delay_ms > 0) {
            let appended_ns = world.ghost.borrow().timeline().time_of(event.id).unwrap_or(0);
            times::is_due(&self.seat.stage, appended_ns + model.delay_ms * 1_000_000)?;
        }
        Ok(Some(batch))
    }

    fn take_maps(&self, reply: &Value) -> Checked<Option<(Batch, u32)>> {
        let (world, model) = (&self.seat.stage.world, self.group.model.borrow());
        convert(GroupBatch::read(reply).map_err(answer::unreadable(reply))?, |event| {
            let seen = model.wanted.complete(world, answer::seen(event))?;
            world.event(&seen).map(|_| seen)
        })
    }

    fn take_rows(&self, reply: &Value) -> Checked<Option<(Batch, u32)>> {
        let world = &self.seat.stage.world;
        let fields = FieldList::of([EventField::EventId]).expect("one field is a list");
        world.advance()?;
        convert(GroupBatch::read_rows(reply, fields).map_err(answer::unreadable(reply))?, |row| {
            let stored = row
                .event_id
                .and_then(|id| world.ghost.borrow().events().get(&id.as_u128()).cloned());
            stored.ok_or_else(|| Violation::new("group", "invented", format!("{row:?}")))
        })
    }

    async fn park(&mut self, batch: &Batch, event: &Seen, draw: &mut Prng) -> Checked {
        self.group.model.borrow_mut().parking(batch, event);
        if self.finish("PARK", batch, event.sequence, draw).await? {
            self.group.model.borrow_mut().parked(batch);
            self.seat.stage.count("groups: parks");
        }
        Ok(())
    }

    /// Reports a failure of `event` or of the whole batch, sometimes twice.
    async fn fail(&mut self, batch: &Batch, event: &Seen, draw: &mut Prng) -> Checked {
        let (sent_ms, delay_ms) = (now_ms(), pick(draw, &[0, 200, 800]));
        let (next, failed) = if draw.chance(1, 4) {
            (0, "*".to_owned())
        } else {
            (event.sequence, event.sequence.to_string())
        };
        for _ in 0..draw.between(1, 2) {
            if self.send_finish("FAIL", batch, next, &format!("{failed} {delay_ms}"), draw).await? {
                self.group.model.borrow_mut().failed(batch, next, sent_ms + delay_ms)?;
                self.seat.stage.count("groups: failures");
            }
        }
        Ok(())
    }

    /// Sends `ACK`, `RELEASE` or `PARK`, and repeats it once if the outcome is unknown. Returns whether it has succeeded.
    pub(super) async fn finish(
        &mut self,
        subcommand: &str,
        batch: &Batch,
        next: u64,
        draw: &mut Prng,
    ) -> Checked<bool> {
        let reason = if subcommand == "PARK" { " broken" } else { "" };
        self.send_finish(subcommand, batch, next, &format!("{next}{reason}"), draw).await
    }

    /// Sends a request that marks the events before `next` as done. `rest` has its arguments after the delivery.
    async fn send_finish(
        &mut self,
        subcommand: &str,
        batch: &Batch,
        next: u64,
        rest: &str,
        draw: &mut Prng,
    ) -> Checked<bool> {
        let arguments = format!("{} {} {rest}", batch.partition, batch.number);
        for _ in 0..2 {
            self.connect(draw).await;
            let Some(link) = self.link.as_ref().filter(|_| self.is_connected()) else { continue };
            let is_single = self.seat.is_single(link.machine);
            let (sent_ms, ends) = (now_ms(), subcommand != "ACK" || next == batch.next);
            let may_succeed = self.group.model.borrow_mut().finishing(batch, next, ends);
            let Some(reply) = self.ask(subcommand, &arguments).await? else { continue };
            let mut model = self.group.model.borrow_mut();
            match &reply {
                Value::Simple(_) => {
                    require(may_succeed, "group", "replaced-accepted", || {
                        format!("{subcommand} {arguments}")
                    })?;
                    return model.finished(batch, next, sent_ms).map(|()| true);
                }
                Value::Error { code: ErrorCode::NotFound, text }
                    if text.starts_with("delivery") =>
                {
                    self.seat.stage.count("groups: expired");
                    // Only on a single server does this error prove that the request had no effect. In a cluster, a
                    // previous leader may have applied it.
                    if may_succeed && is_single {
                        model.not_finished(batch, next);
                    }
                }
                reply => unexpected(subcommand, reply)?,
            }
            break;
        }
        Ok(false)
    }
}

/// Returns the batch and its `tries`.
fn convert<E>(
    batch: Option<GroupBatch<E>>,
    event: impl Fn(&E) -> Checked<Seen>,
) -> Checked<Option<(Batch, u32)>> {
    let Some(GroupBatch { delivery, next, tries, events, lane, .. }) = batch else {
        return Ok(None);
    };
    let events = events.iter().map(event).collect::<Result<_, _>>()?;
    let batch =
        Batch { partition: delivery.partition.get(), lane, number: delivery.number, next, events };
    Ok(Some((batch, tries)))
}
