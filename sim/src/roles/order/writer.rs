//! Checks causal order: an append must be ordered after every event that its node has acknowledged or returned.
//!
//! A cluster node guarantees this until it restarts. A single server also guarantees it across restarts.

use sierradb_io::Prng;
use sierradb_protocol::Value;
use sierradb_protocol::reply::Appended;

use crate::config::FaultClass;
use crate::oracle::times;
use crate::roles::{ActorEnv, Link};
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::now_ms;
use crate::workload::replies;

/// The maximum number of appends in one causal chain.
const MAX_APPENDS: u64 = 8;

pub(super) struct Writer<'a> {
    env: &'a ActorEnv,
    link: Option<Link>,
    /// The latest append time of any event that the connected node has acknowledged or returned.
    cause_ns: u64,
}

impl<'a> Writer<'a> {
    pub(super) fn new(env: &'a ActorEnv) -> Self {
        Self { env, link: None, cause_ns: 0 }
    }

    pub(super) async fn append_chain(&mut self, rng: &mut Prng) -> CheckResult {
        let env = self.env;
        let Some(mut link) = self.connect(rng).await else { return Ok(()) };
        let first_key = u32::try_from(rng.below(8)).unwrap_or(0);
        for (_, key) in (0..rng.between(2, MAX_APPENDS)).zip(first_key..) {
            if rng.chance(1, 4) {
                self.read_newest(&mut link, rng).await?;
            }
            if !link.is_open() || env.ctx.faults_ended() {
                return Ok(());
            }
            let sent_ms = now_ms();
            let Some(reply @ Value::Map(_)) = env.append(&mut link, key, 0).await? else {
                continue;
            };
            let appended = Appended::read(&reply)
                .map_err(|error| Violation::new("wire", "reply", error.to_string()))?;
            let (id, cause_ns) = (appended.event_id.as_u128(), self.cause_ns);
            let time_ns = self.append_time(id);
            require(time_ns > cause_ns, "order", "effect-before-cause", || {
                format!(
                    "event {id:032x} has the append time {time_ns}, but n{} had acknowledged or shown one of {cause_ns}",
                    link.machine + 1
                )
            })?;
            times::check_near_wall_clock(&env.ctx, sent_ms, time_ns)?;
            self.cause_ns = time_ns;
            env.ctx.count("order: effects");
        }
        self.link = Some(link);
        Ok(())
    }

    /// Returns, at random, either the previous connection or a new connection to a random member.
    async fn connect(&mut self, rng: &mut Prng) -> Option<Link> {
        if let Some(link) = self.link.take().filter(|it| it.is_open() && rng.chance(1, 2)) {
            return Some(link);
        }
        let link = self.env.connect_any(rng).await?;
        // Only a single server keeps causal order across restarts, and only if no disk error can prevent startup from
        // reading the end of a log.
        let remembers = self.env.is_standalone(link.machine)
            && self.env.ctx.world.trouble != FaultClass::Errors;
        if !remembers {
            self.cause_ns = 0;
        }
        Some(link)
    }

    /// Reads the newest event of a random partition, and records that later appends must be ordered after it. Ignores
    /// `EPSCAN` errors, which other clients check.
    async fn read_newest(&mut self, link: &mut Link, rng: &mut Prng) -> CheckResult {
        let world = &self.env.ctx.world;
        let partition = rng.below(world.partitions.into());
        let reply = link.request_line(&format!("EPSCAN {partition} + - COUNT 1")).await;
        let Some(reply @ Value::Map(_)) = reply else { return Ok(()) };
        for event in replies::parse_scan(&reply, true)?.0 {
            world.check_event(&event)?;
            self.cause_ns = self.cause_ns.max(self.append_time(event.id));
        }
        Ok(())
    }

    fn append_time(&self, id: u128) -> u64 {
        self.env.ctx.world.disk_log.borrow().append_times().time_of(id).unwrap_or(0)
    }
}
