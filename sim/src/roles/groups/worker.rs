//! A consumer group worker. It reads batches and then acknowledges, releases, fails or parks them, or lets their leases
//! expire.

use sierradb_io::Prng;
use sierradb_protocol::reply::{GroupBatch, read_positioned};
use sierradb_protocol::{ErrorCode, EventField, FieldList, Value};

use super::client::{Client, unexpected_reply};
use super::pick;
use crate::history::SeenEvent;
use crate::oracle::group::Batch;
use crate::oracle::times;
use crate::roles::random_subset;
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::{now_ms, sleep_ms};
use crate::workload::replies::{self, parse_violation};

/// The read option that returns only event ids, which is much cheaper than whole events.
pub(super) const IDS_ONLY: &str = " FIELDS 1 event_id";
const WHOLE: &str = " WHOLE";

impl Client<'_> {
    pub(super) async fn run_worker_step(&mut self, rng: &mut Prng) -> CheckResult {
        let mut options = pick(rng, &["", IDS_ONLY, " BLOCK 300", " BLOCK 900 WITHPOSITION"]);
        if options.is_empty() && self.group.model.borrow().allows_whole_option() && rng.chance(2, 3)
        {
            options = WHOLE;
        }
        let batch = self.read_batch(options).await?;
        if let Some(old) = self.held_batch.take() {
            self.finish_batch("ACK", &old, old.next, rng).await?;
        }
        let Some(batch) = batch else { return Ok(()) };
        let (event, lease_ms) = (pick(rng, &batch.events), self.group.model.borrow().lease_ms);
        match pick(rng, &random_subset(self.env.spec(), "groups", &Vec::from_iter(0..15))) {
            0 => return self.finish_batch("RELEASE", &batch, event.sequence, rng).await.map(drop),
            1..3 => return self.park(&batch, &event, rng).await,
            3 => {
                self.held_batch = Some(batch);
                return Ok(());
            }
            4 => sleep_ms(lease_ms + rng.below(600)).await,
            5..8 => {
                sleep_ms(rng.below(lease_ms / 2)).await;
                self.finish_batch("ACK", &batch, event.sequence, rng).await?;
                sleep_ms(rng.below(lease_ms)).await;
            }
            12.. => return self.fail_batch(&batch, &event, rng).await,
            _ => {}
        }
        self.finish_batch("ACK", &batch, batch.next, rng).await.map(drop)
    }

    pub(super) async fn read_batch(&mut self, options: &str) -> CheckResult<Option<Batch>> {
        let (world, count, sent_ms) = (&self.env.ctx.world, self.count, now_ms());
        self.group.model.borrow_mut().on_read_sent(&self.consumer);
        let arguments = format!("{} COUNT {count}{options}", self.consumer);
        let Some(reply) = self.request("READ", &arguments).await? else {
            // Switch consumer names: the unanswered request may still arrive, and would replace a later delivery to the
            // old name.
            self.consumer = self.group.new_consumer();
            return Ok(None);
        };
        let batch = if options == IDS_ONLY {
            self.parse_row_batch(&reply)
        } else {
            self.parse_map_batch(&reply)
        };
        let Some((batch, tries)) = batch? else { return Ok(None) };
        let places: Vec<_> = batch.events.iter().map(|it| (it.partition, it.sequence)).collect();
        let transactions =
            batch.events.chunk_by(|one, other| one.transaction_id == other.transaction_id);
        let is_indivisible = options == WHOLE && transactions.count() == 1;
        let is_valid = (is_indivisible || (1..=count).contains(&places.len()))
            && places.is_sorted_by(|one, other| one < other)
            && places.iter().all(|it| it.0 == batch.partition && it.1 < batch.next);
        require(is_valid, "group", "batch", || {
            let Batch { partition, next, .. } = &batch;
            format!("COUNT {count} got {places:?} in partition {partition} before {next}")
        })?;
        self.env.ctx.count("groups: batches");
        world.read_disks()?;
        let mut model = self.group.model.borrow_mut();
        model.check_delivery(&world.disk_log.borrow(), &batch, &self.consumer, sent_ms)?;
        model.check_tries(&world.disk_log.borrow(), &batch, tries, is_indivisible)?;
        if options == WHOLE {
            model.check_whole_option(&world.disk_log.borrow(), &batch)?;
        }
        if let Some(last) = batch.events.last().filter(|_| options.contains("WITHPOSITION")) {
            let got = read_positioned(&reply).map_err(parse_violation(&reply))?;
            let disk_log = world.disk_log.borrow();
            let is_right = got.map_or(disk_log.removals.window().may_hide(last.position()), |it| {
                (Some(it.time_ns), it.partition.get(), it.sequence)
                    == (disk_log.append_times().time_of(last.id), last.partition, last.sequence)
            });
            require(is_right, "group", "position", || {
                format!("{got:?} for {:?}", last.position())
            })?;
        }
        for event in batch.events.iter().filter(|_| model.delay_ms > 0) {
            let appended_ns = world.disk_log.borrow().append_times().time_of(event.id).unwrap_or(0);
            times::check_not_in_future(&self.env.ctx, appended_ns + model.delay_ms * 1_000_000)?;
        }
        Ok(Some(batch))
    }

    fn parse_map_batch(&self, reply: &Value) -> CheckResult<Option<(Batch, u32)>> {
        let (world, model) = (&self.env.ctx.world, self.group.model.borrow());
        convert_batch(GroupBatch::read(reply).map_err(parse_violation(reply))?, |event| {
            let seen = model.wanted.check_and_fill(world, replies::to_seen_event(event))?;
            world.check_event(&seen).map(|_| seen)
        })
    }

    fn parse_row_batch(&self, reply: &Value) -> CheckResult<Option<(Batch, u32)>> {
        let world = &self.env.ctx.world;
        let fields = FieldList::of([EventField::EventId]).expect("a single field is a valid list");
        world.read_disks()?;
        let batch = GroupBatch::read_rows(reply, fields).map_err(parse_violation(reply))?;
        convert_batch(batch, |row| {
            let disk_log = world.disk_log.borrow();
            let stored = row.event_id.and_then(|id| disk_log.events().get(&id.as_u128()).cloned());
            stored.ok_or_else(|| Violation::new("group", "invented", format!("{row:?}")))
        })
    }

    async fn park(&mut self, batch: &Batch, event: &SeenEvent, rng: &mut Prng) -> CheckResult {
        self.group.model.borrow_mut().on_park_sent(batch, event);
        if self.finish_batch("PARK", batch, event.sequence, rng).await? {
            self.group.model.borrow_mut().on_park_ok(batch);
            self.env.ctx.count("groups: parks");
        }
        Ok(())
    }

    /// Reports a failure of `event` or of the whole batch, sometimes twice.
    async fn fail_batch(
        &mut self,
        batch: &Batch,
        event: &SeenEvent,
        rng: &mut Prng,
    ) -> CheckResult {
        let (sent_ms, delay_ms) = (now_ms(), pick(rng, &[0, 200, 800]));
        let (next, failed) = if rng.chance(1, 4) {
            (0, "*".to_owned())
        } else {
            (event.sequence, event.sequence.to_string())
        };
        for _ in 0..rng.between(1, 2) {
            if self.send_finish("FAIL", batch, next, &format!("{failed} {delay_ms}"), rng).await? {
                self.group.model.borrow_mut().on_fail_ok(batch, next, sent_ms + delay_ms)?;
                self.env.ctx.count("groups: failures");
            }
        }
        Ok(())
    }

    /// Sends `ACK`, `RELEASE` or `PARK`, and repeats it once if the outcome is unknown. Returns whether it has succeeded.
    pub(super) async fn finish_batch(
        &mut self,
        subcommand: &str,
        batch: &Batch,
        next: u64,
        rng: &mut Prng,
    ) -> CheckResult<bool> {
        let reason = if subcommand == "PARK" { " broken" } else { "" };
        self.send_finish(subcommand, batch, next, &format!("{next}{reason}"), rng).await
    }

    /// Sends a request that marks the events before `next` as done. `rest` has its arguments after the delivery.
    pub(super) async fn send_finish(
        &mut self,
        subcommand: &str,
        batch: &Batch,
        next: u64,
        rest: &str,
        rng: &mut Prng,
    ) -> CheckResult<bool> {
        let arguments = format!("{} {} {rest}", batch.partition, batch.number);
        for _ in 0..2 {
            self.connect(rng).await;
            let Some(link) = self.link.as_ref().filter(|_| self.is_connected()) else { continue };
            let is_single = self.env.is_standalone(link.machine);
            let (sent_ms, ends) = (now_ms(), subcommand != "ACK" || next == batch.next);
            let may_succeed = self.group.model.borrow_mut().on_finish_sent(batch, next, ends);
            let Some(reply) = self.request(subcommand, &arguments).await? else { continue };
            let mut model = self.group.model.borrow_mut();
            match &reply {
                Value::Simple(_) => {
                    require(may_succeed, "group", "replaced-accepted", || {
                        format!("{subcommand} {arguments}")
                    })?;
                    return model.on_finish_ok(batch, next, sent_ms).map(|()| true);
                }
                Value::Error { code: ErrorCode::NotFound, text }
                    if text.starts_with("delivery") =>
                {
                    self.env.ctx.count("groups: expired");
                    // Only on a single server does this error prove that the request had no effect. In a cluster, a
                    // previous leader may have applied it.
                    if may_succeed && is_single {
                        model.on_finish_rejected(batch, next);
                    }
                }
                reply => unexpected_reply(subcommand, reply)?,
            }
            break;
        }
        Ok(false)
    }
}

/// Returns the batch and its `tries`.
fn convert_batch<E>(
    batch: Option<GroupBatch<E>>,
    event: impl Fn(&E) -> CheckResult<SeenEvent>,
) -> CheckResult<Option<(Batch, u32)>> {
    let Some(GroupBatch { delivery, next, tries, events, lane, .. }) = batch else {
        return Ok(None);
    };
    let events = events.iter().map(event).collect::<Result<_, _>>()?;
    let batch =
        Batch { partition: delivery.partition.get(), lane, number: delivery.number, next, events };
    Ok(Some((batch, tries)))
}
