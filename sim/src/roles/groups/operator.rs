//! The operator appends events, inspects the group, retries its parked streams, and moves the leadership of buckets.

use futures_util::future::try_join;
use sierradb_io::Prng;
use sierradb_protocol::reply::{GroupInfo, ParkedStream};
use sierradb_protocol::{ErrorCode, Value};

use super::client::{Client, unexpected};
use super::pick;
use crate::roles::Role;
use crate::violation::{Checked, require};
use crate::workload::answer::unreadable;
use crate::workload::stage::{now_ms, sleep_ms};

impl Client<'_> {
    pub(super) async fn operate(&mut self, draw: &mut Prng) -> Checked {
        for _ in 0..draw.below(4) {
            if let Some(link) = self.link.as_mut().filter(|it| it.is_open()) {
                self.seat.append(link, pick(draw, &[0, 0, 1]), pick(draw, &[0, 0, 1])).await?;
            }
        }
        match draw.below(14) {
            0..4 => match self.parked().await?.as_deref().and_then(|it| draw.pick(it)) {
                Some(_) if draw.chance(1, 6) => self.retry(None, None).await,
                Some(it) => {
                    self.retry(Some(it), pick(draw, &[None, None, Some(0), Some(1), Some(3)])).await
                }
                None => Ok(()),
            },
            4..8 => match self.pick_pending(draw) {
                Some(place) => self.wait(place, pick(draw, &[0, 0, 500])).await.map(drop),
                None => Ok(()),
            },
            8 => self.info().await.map(drop),
            12 => self.change(draw).await,
            13 => self.skip(draw).await,
            _ => {
                self.transfer(draw).await;
                Ok(())
            }
        }
    }

    /// Creates the group `FROM LATEST` and reads from it, while an append outside bucket 0 may still be in flight.
    pub(super) async fn create_latest(&mut self, draw: &mut Prng) -> Checked {
        let (seat, world) = (self.seat, &self.seat.stage.world);
        let partition_of = |key| world.places.home_at(key).partition;
        let key = (0..8).find(|it| partition_of(*it) % world.buckets != 0).unwrap_or(0);
        let Some(mut link) = seat.connect_any(draw).await else { return Ok(()) };
        let create = async {
            sleep_ms(100).await;
            self.read_end(partition_of(key)).await?;
            self.group.define(draw, true);
            if self.prepare(draw).await? {
                self.read("").await?;
            }
            Ok(())
        };
        try_join(seat.append(&mut link, key, 0), create).await.map(drop)
    }

    /// Reads the end of a partition, which the model then knows to be committed.
    async fn read_end(&mut self, partition: u16) -> Checked {
        let stage = &self.seat.stage;
        let (era, floor) = (stage.era(), stage.world.ledger.borrow().sequence_floor(partition));
        let Some(link) = &mut self.link else { return Ok(()) };
        match link.ask_line(&format!("EPSEQ {partition}")).await {
            Some(Value::Integer(last)) if stage.era() == era => {
                stage.world.partition_ends(partition, last.unsigned_abs() + 1, floor)
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn parked(&mut self) -> Checked<Option<Vec<ParkedStream>>> {
        let sent_ms = now_ms();
        let Some(reply) = self.ask("PARKED", "").await? else { return Ok(None) };
        let listed = ParkedStream::read_all(&reply).map_err(unreadable(&reply))?;
        let (ghost, model) = (self.seat.stage.world.ghost.borrow(), self.group.model.borrow());
        model.check_parked(&listed, sent_ms)?;
        listed.iter().try_for_each(|it| model.check_parked_row(&ghost, it, sent_ms))?;
        require(listed.is_sorted_by_key(|it| it.partition), "group", "parked-order", || {
            format!("{listed:?}")
        })?;
        Ok(Some(listed))
    }

    /// Sends `EGROUP INFO`, and checks the reply.
    pub(super) async fn info(&mut self) -> Checked<Option<GroupInfo>> {
        let (world, floors, sent_ms) = (&self.seat.stage.world, self.seat.floors(), now_ms());
        let Some(reply) = self.ask("INFO", "").await? else { return Ok(None) };
        let info = GroupInfo::read(&reply).map_err(unreadable(&reply))?;
        world.advance()?;
        let (ghost, model) = (world.ghost.borrow(), self.group.model.borrow());
        let are_ends_right = info.partitions.iter().zip(&floors).all(|(it, floor)| {
            let end = ghost.ids_of(it.partition.get(), None).len() as u64;
            (*floor..=end).contains(&(it.next + it.lag))
        });
        let is_right = are_ends_right
            && info.partitions.len() == floors.len()
            && model.lease_settings.contains(&info.lease_ms)
            && (info.lanes, info.delay_ms, info.revisit_ms.is_some())
                == (model.lanes, model.delay_ms, model.has_revisit);
        require(is_right, "group", "info", || format!("{info:?}; clients had seen {floors:?}"))?;
        let is_as_created = (info.max_tries, &info.filter) == (model.max_tries, &model.filter_args);
        require(is_as_created, "group", "info-definition", || format!("{info:?}"))?;
        info.partitions.iter().try_for_each(|it| model.check_info_row(&ghost, it, sent_ms))?;
        Ok(Some(info))
    }

    /// Sends `EGROUP RETRY` for the stream `parked`, or for all parked streams if it is `None`. `skipped` is the number
    /// of the stream's parked events to skip.
    pub(super) async fn retry(
        &mut self,
        parked: Option<&ParkedStream>,
        skipped: Option<u64>,
    ) -> Checked {
        let stream = parked.map(|it| (it.partition.get(), it.stream_id.clone()));
        let from = parked.zip(skipped).map(|(it, skipped)| it.stream_version + skipped);
        let mut arguments = match stream.as_ref().map(|it| (it.0, str::from_utf8(&it.1))) {
            Some((partition, Ok(id))) if !id.contains(char::is_whitespace) => {
                format!("{partition} {id}")
            }
            Some(_) => return Ok(()),
            None => String::new(),
        };
        arguments.extend(from.map(|version| format!(" FROM {version}")));
        let mut held = self.group.model.borrow().held_streams(now_ms());
        // A cluster may run the request twice, and a stream can catch up in between.
        let is_single = self.link.as_ref().is_some_and(|it| self.seat.is_single(it.machine));
        held.retain(|it| is_single && stream.as_ref().is_none_or(|own| own == it));
        let counts = held.len()..=parked.map_or(usize::MAX, |_| 1);
        let number = self.group.model.borrow_mut().retrying(stream, from.unwrap_or(0));
        match self.ask("RETRY", &arguments).await? {
            Some(Value::Integer(count)) => {
                let is_right = usize::try_from(count).is_ok_and(|it| counts.contains(&it));
                require(is_right, "group", "retry-count", || {
                    format!("RETRY {arguments} got {count} instead of {counts:?}")
                })?;
                self.group.model.borrow_mut().retried(number);
                self.seat.stage.count("groups: retries");
            }
            Some(Value::Error { code: ErrorCode::InvalidArg, text })
                if text.starts_with("FROM") => {}
            Some(reply) => unexpected("RETRY", &reply)?,
            None => {}
        }
        Ok(())
    }

    /// Sends `EGROUP SKIP` for a waiting event, which need not be the next one. The model notices if others are lost.
    async fn skip(&mut self, draw: &mut Prng) -> Checked {
        let Some((partition, sequence)) = self.pick_pending(draw) else { return Ok(()) };
        if let Some(event) =
            self.seat.stage.world.ghost.borrow().events_from(partition, sequence).next()
        {
            self.group.model.borrow_mut().skipping(event);
        }
        match self.ask("SKIP", &format!("{partition} {sequence}")).await? {
            Some(Value::Integer(1)) => self.seat.stage.count("groups: skips"),
            Some(Value::Error { text, .. }) if text.contains("is not the next event") => {}
            Some(Value::Integer(0)) | None => {}
            Some(reply) => unexpected("SKIP", &reply)?,
        }
        Ok(())
    }

    /// Returns the partition and sequence of one of the earliest events that the group has not processed.
    fn pick_pending(&self, draw: &mut Prng) -> Option<(u16, u64)> {
        let floors = self.seat.floors();
        let pending: Vec<(u16, u64)> = {
            let (ghost, model) = (self.seat.stage.world.ghost.borrow(), self.group.model.borrow());
            let of_partition = |(partition, floor): (u16, u64)| {
                let seen =
                    ghost.events_from(partition, 0).take_while(move |it| it.sequence < floor);
                seen.filter(|it| !model.may_be_done(&ghost, it))
                    .take(3)
                    .map(|it| (it.partition, it.sequence))
            };
            (0..).zip(floors).flat_map(of_partition).collect()
        };
        draw.pick(&pending).copied()
    }

    /// Sends `EGROUP WAIT` and returns whether the group has processed the event, or `None` if the request failed.
    pub(super) async fn wait(
        &mut self,
        (partition, sequence): (u16, u64),
        ms: u64,
    ) -> Checked<Option<bool>> {
        let reply = self.ask("WAIT", &format!("{partition} {sequence} {ms}")).await?;
        let Some(reply) = reply else { return Ok(None) };
        self.seat.stage.world.advance()?;
        let (ghost, model) = (self.seat.stage.world.ghost.borrow(), self.group.model.borrow());
        let may_be_done = ghost
            .events_from(partition, sequence)
            .next()
            .is_some_and(|it| model.may_be_done(&ghost, it));
        let is_right = reply == Value::Integer(0) || (reply == Value::Integer(1) && may_be_done);
        require(is_right, "group", "wait", || {
            format!("WAIT for {partition}/{sequence} got {reply:?}")
        })?;
        Ok(Some(reply == Value::Integer(1)))
    }

    /// Transfers the leadership of a random bucket. Does nothing if the `members` role is active, because that role
    /// checks the results of its own transfers.
    async fn transfer(&mut self, draw: &mut Prng) {
        let spec = self.seat.spec();
        let may_move =
            spec.settings.nodes > 1 && !spec.roles.iter().any(|it| matches!(it, Role::Members(_)));
        if let Some(link) = self.link.as_mut().filter(|_| may_move) {
            let (bucket, node) =
                (draw.below(spec.settings.buckets.into()), draw.below(spec.settings.nodes.into()));
            link.ask_line(&format!("ECLUSTER TRANSFER {bucket} {node}")).await;
        }
    }
}
