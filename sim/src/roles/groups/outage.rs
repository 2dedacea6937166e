//! Fills a lane to its limit of parked streams, as an outage of a service behind the workers does.
//!
//! The next event always fails, and has no room to be parked. All other events must still be processed once the outage
//! is over, without an operator.

use std::collections::BTreeMap;

use bytes::Bytes;
use sierradb_io::Prng;
use sierradb_protocol::Value;

use super::client::Client;
use super::group::Group;
use super::post_fault::{POLL_MS, Watchdog};
use super::worker::IDS_ONLY;
use crate::oracle::group::PARKED_MAX;
use crate::roles::{ActorEnv, pick};
use crate::violation::CheckResult;
use crate::workload::context::sleep_ms;

/// The highest limit that is worth filling. Runs with a higher one have no outage.
const MAX_STREAMS: usize = 8;

/// Gives up if it cannot create its group and events, because the other steps of the role check availability.
pub(super) async fn check(env: &ActorEnv, rng: &mut Prng) -> CheckResult {
    let (world, limit, mut watchdog) = (&env.ctx.world, PARKED_MAX.get(), Watchdog::new(env));
    if limit > MAX_STREAMS || watchdog.wait_until_healthy().await.is_none() {
        return Ok(());
    }
    let (partition, prefix) = world.keyspace.single_event_stream(0, !(env.number as u64));
    let (group, tries) = (Group::new(env), rng.between(1, 2));
    group.sync_era();
    group.name.borrow_mut().push_str("-outage");
    let arguments = format!("FROM LATEST LEASE 2500 TRIES {tries} REVISIT 1000 PREFIX {prefix}");
    group.define(arguments, env.observed_ends());
    let mut client = Client::new(&group, pick(rng, &[1, 5]));
    if !client.ensure_group(rng).await? {
        return Ok(());
    }
    let mut failures_left = BTreeMap::new();
    for nth in 0..limit + 2 {
        let Some(link) = &mut client.link else { return Ok(()) };
        let stream = format!("{prefix}{nth}");
        let Some(Value::Map(_)) = env.append_to_stream(link, &stream).await? else { return Ok(()) };
        if nth != limit {
            let failures = if nth < limit { tries + 1 } else { rng.below(2) };
            failures_left.insert(Bytes::from(stream), failures);
        }
    }
    watchdog.record_progress();
    while watchdog.wait_until_healthy().await.is_some() {
        client.connect(rng).await;
        if client.process_with_failures(&mut failures_left, rng).await? {
            watchdog.record_progress();
        } else {
            sleep_ms(POLL_MS).await;
        }
        let (disk_log, model) = (world.disk_log.borrow(), group.model.borrow());
        let pending = disk_log
            .events_from(partition, 0)
            .find(|it| failures_left.contains_key(&it.stream) && !model.may_be_done(&disk_log, it));
        let Some(pending) = pending else {
            env.ctx.count("groups: outages");
            break;
        };
        watchdog.check(|| {
            let (stream, error) = (&pending.stream, &client.last_error);
            format!("{stream:?} is not delivered, with a limit of {limit} parked streams; the last error was {error:?}")
        })?;
    }
    Ok(())
}

impl Client<'_> {
    /// Processes one batch. The streams in `failures_left` fail that many times, and the others always. Returns whether
    /// the batch began with one of the former.
    async fn process_with_failures(
        &mut self,
        failures_left: &mut BTreeMap<Bytes, u64>,
        rng: &mut Prng,
    ) -> CheckResult<bool> {
        let Some(batch) = self.read_batch(IDS_ONLY).await? else { return Ok(false) };
        let failed = batch.events.iter().find(|it| failures_left.get(&it.stream) != Some(&0));
        if let Some(event) = failed {
            failures_left.entry(event.stream.clone()).and_modify(|it| *it -= 1);
            let rest = format!("{} 0", event.sequence);
            self.send_finish("FAIL", &batch, event.sequence, &rest, rng).await?;
        } else {
            self.finish_batch("ACK", &batch, batch.next, rng).await?;
        }
        Ok(batch.events.first().is_some_and(|it| failures_left.contains_key(&it.stream)))
    }
}
