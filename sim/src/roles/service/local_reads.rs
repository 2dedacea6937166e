//! Checks that reads after `READONLY` lag by at most a second and never go back, also on a node that is cut off.

use std::cell::RefCell;

use futures_util::future::{try_join, try_join_all};
use sierradb_io::Prng;
use sierradb_protocol::Value;

use crate::roles::{ActorEnv, reply};
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};

/// The promised second, with a margin for the drift of clocks.
const LAG_MS: u64 = 1_200;

const PAUSE_MS: u64 = 200;

/// The number of events that clients had seen in each partition, at several times.
type ObservedEnds = RefCell<Vec<(u64, Vec<u64>)>>;

/// Reads through each of the first nodes until the faults end.
pub(super) async fn check(env: &ActorEnv) -> CheckResult {
    let floors = ObservedEnds::default();
    let record = async {
        while !env.ctx.faults_ended() {
            floors.borrow_mut().push((now_ms(), env.observed_ends()));
            sleep_ms(PAUSE_MS).await;
        }
        Ok(())
    };
    let on_node = async |node: u64| {
        let mut rng = Prng::new(env.spec().seed ^ 0x6c6f_6361 ^ node);
        while !env.ctx.faults_ended() {
            sleep_ms(PAUSE_MS).await;
            read_until_disconnected(env, env.fleet().member(node), &floors, &mut rng).await?;
        }
        Ok(())
    };
    let nodes = 0..u64::from(env.spec().settings.nodes);
    try_join(record, try_join_all(nodes.map(&on_node))).await.map(drop)
}

async fn read_until_disconnected(
    env: &ActorEnv,
    machine: usize,
    floors: &ObservedEnds,
    rng: &mut Prng,
) -> CheckResult {
    let Some(mut link) = env.connect(machine).await else { return Ok(()) };
    // A restore discards events, but it also ends all connections.
    let (world, connected_ms) = (&env.ctx.world, now_ms());
    let mut seen = vec![0; world.partitions.into()];
    while !env.ctx.faults_ended() {
        let is_local = rng.chance(7, 8);
        let mode = if is_local { "READONLY" } else { "READWRITE" };
        if link.request_line(mode).await != Some(reply::ok()) {
            break;
        }
        let partition = world.keyspace.key_at(u32::try_from(rng.below(8)).unwrap_or(0)).partition;
        let of_partition = |all: &[u64]| all.get(usize::from(partition)).copied().unwrap_or(0);
        let is_due = |at_ms: u64| at_ms >= connected_ms && at_ms + LAG_MS <= now_ms();
        let floor = match is_local {
            true => {
                floors.borrow().iter().rfind(|it| is_due(it.0)).map_or(0, |it| of_partition(&it.1))
            }
            false => of_partition(&env.observed_ends()),
        };
        let count = match link.request_line(&format!("EPSEQ {partition}")).await {
            Some(Value::Null) => 0,
            Some(Value::Integer(last)) => last.unsigned_abs() + 1,
            _ => break,
        };
        let before =
            seen.get_mut(usize::from(partition)).map_or(0, |it| std::mem::replace(it, count));
        require(count >= floor.max(before), "service", "stale-read", || {
            format!(
                "after {mode}, n{} has {count} events in partition {partition}; it had {before}, and {floor} are due",
                machine + 1
            )
        })?;
        env.ctx.count("service: local reads");
        sleep_ms(rng.between(1, 2 * PAUSE_MS)).await;
    }
    Ok(())
}
