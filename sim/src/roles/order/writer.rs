//! Checks causal order: an append must be ordered after every event that its node has acknowledged or returned.
//!
//! A cluster node guarantees this until it restarts. A single server also guarantees it across restarts.

use sierradb_io::Prng;
use sierradb_protocol::Value;
use sierradb_protocol::reply::Appended;

use crate::config::Trouble;
use crate::oracle::times;
use crate::roles::{Link, Seat};
use crate::violation::{Checked, Violation, require};
use crate::workload::answer;
use crate::workload::stage::now_ms;

/// The maximum number of appends in one causal chain.
const MAX_APPENDS: u64 = 8;

pub(super) struct Writer<'a> {
    seat: &'a Seat,
    link: Option<Link>,
    /// The latest append time of any event that the connected node has acknowledged or returned.
    cause_ns: u64,
}

impl<'a> Writer<'a> {
    pub(super) fn new(seat: &'a Seat) -> Self {
        Self { seat, link: None, cause_ns: 0 }
    }

    pub(super) async fn chain(&mut self, draw: &mut Prng) -> Checked {
        let seat = self.seat;
        let Some(mut link) = self.connect(draw).await else { return Ok(()) };
        let first_key = u32::try_from(draw.below(8)).unwrap_or(0);
        for (_, key) in (0..draw.between(2, MAX_APPENDS)).zip(first_key..) {
            if draw.chance(1, 4) {
                self.read_newest(&mut link, draw).await?;
            }
            if !link.is_open() || seat.stage.is_quiet() {
                return Ok(());
            }
            let sent_ms = now_ms();
            let Some(reply @ Value::Map(_)) = seat.append(&mut link, key, 0).await? else {
                continue;
            };
            let appended = Appended::read(&reply)
                .map_err(|error| Violation::new("wire", "reply", error.to_string()))?;
            let (id, cause_ns) = (appended.event_id.as_u128(), self.cause_ns);
            let time_ns = self.time_of(id);
            require(time_ns > cause_ns, "order", "effect-before-cause", || {
                format!(
                    "event {id:032x} has the append time {time_ns}, but n{} had acknowledged or shown one of {cause_ns}",
                    link.machine + 1
                )
            })?;
            times::near_wall_clock(&seat.stage, sent_ms, time_ns)?;
            self.cause_ns = time_ns;
            seat.stage.count("order: effects");
        }
        self.link = Some(link);
        Ok(())
    }

    /// Returns, at random, either the previous connection or a new connection to a random member.
    async fn connect(&mut self, draw: &mut Prng) -> Option<Link> {
        if let Some(link) = self.link.take().filter(|it| it.is_open() && draw.chance(1, 2)) {
            return Some(link);
        }
        let link = self.seat.connect_any(draw).await?;
        // Only a single server keeps causal order across restarts, and only if no disk error can prevent startup from
        // reading the end of a log.
        let remembers =
            self.seat.is_single(link.machine) && self.seat.stage.world.trouble != Trouble::Errors;
        if !remembers {
            self.cause_ns = 0;
        }
        Some(link)
    }

    /// Reads the newest event of a random partition, and records that later appends must be ordered after it. Ignores
    /// `EPSCAN` errors, which other clients check.
    async fn read_newest(&mut self, link: &mut Link, draw: &mut Prng) -> Checked {
        let world = &self.seat.stage.world;
        let partition = draw.below(world.partitions.into());
        let reply = link.ask_line(&format!("EPSCAN {partition} + - COUNT 1")).await;
        let Some(reply @ Value::Map(_)) = reply else { return Ok(()) };
        for event in answer::batch(&reply, true)?.0 {
            world.event(&event)?;
            self.cause_ns = self.cause_ns.max(self.time_of(event.id));
        }
        Ok(())
    }

    fn time_of(&self, id: u128) -> u64 {
        self.seat.stage.world.ghost.borrow().timeline().time_of(id).unwrap_or(0)
    }
}
