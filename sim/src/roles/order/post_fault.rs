//! Checks, once fault injection has ended, that every member serves `EALL … ORDERED`, even while another member is
//! down. Also checks that an idle cluster stops writing ticks (internal log records that only advance the time).

use sierradb_io::Prng;

use super::hidden_notes;
use super::reader::Reader;
use crate::lane::everything::fleet::{MemberStatus, StopMode};
use crate::oracle::notes;
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};

/// The time allowed to detect a dead link, elect leaders and serve a read.
const SERVED_WITHIN_MS: u64 = 15_000;

/// The delay between polls, chosen so that three delays are longer than a leader's lease.
const POLL_MS: u64 = 400;

/// Retries an ordered read on `machine` until it succeeds. Returns false on timeout.
async fn retry_until_served(
    reader: &mut Reader<'_>,
    machine: usize,
    rng: &mut Prng,
) -> CheckResult<bool> {
    let deadline_ms = now_ms() + SERVED_WITHIN_MS;
    while now_ms() < deadline_ms {
        if reader.connect(machine).await {
            let cursor = reader.cursor_near_end(rng);
            if reader.read(&cursor, rng).await?.is_some() {
                return Ok(true);
            }
        }
        if may_fail_to_enable(reader) {
            break;
        }
        sleep_ms(POLL_MS).await;
    }
    Ok(false)
}

/// Returns whether ordered reads may be impossible to enable: enabling them requires all nodes, and a node may be
/// permanently down.
fn may_fail_to_enable(reader: &Reader<'_>) -> bool {
    !reader.is_enabled() && reader.env.fleet().has_changed()
}

pub(super) async fn check_all_serve(reader: &mut Reader<'_>, rng: &mut Prng) -> CheckResult {
    let env = reader.env;
    env.wait_until_stable().await;
    for machine in env.members() {
        // Stop checking if another role has made the cluster unhealthy again.
        let Some(since_ms) = reader.healthy_since_ms() else { break };
        let is_served = retry_until_served(reader, machine, rng).await?;
        let is_excused = may_fail_to_enable(reader) || reader.healthy_since_ms() != Some(since_ms);
        require(is_served || is_excused, "order", "unavailable", || {
            format!("n{} serves no ordered read in a healthy cluster", machine + 1)
        })?;
        if is_served {
            reader.replay_through(machine, rng).await?;
        }
    }
    hidden_notes::check(env, env.fleet().member(rng.next_u64())).await
}

/// Checks that `EALL … ORDERED` on an idle cluster writes no more internal log records once every member has served one
/// such read.
pub(super) async fn poll_idle(reader: &mut Reader<'_>, rng: &mut Prng) -> CheckResult {
    let (fleet, world) = (reader.env.fleet(), &reader.env.ctx.world);
    let mut counts = Vec::new();
    for _ in 0..5 {
        for machine in fleet.with_status(MemberStatus::Member) {
            if !retry_until_served(reader, machine, rng).await? {
                return Ok(());
            }
        }
        world.read_disks()?;
        // Track the legitimate causes of new internal log records: a new leader or a repaired replica may write one
        // clock tick, and consumer groups, removals and claims write records after a delay.
        counts.push({
            let disk_log = world.disk_log.borrow();
            let all = disk_log.notes().iter();
            let unrelated = all.filter(|it| {
                notes::is_group_note(it) || notes::is_removal_note(it) || notes::is_claim_note(it)
            });
            let causes = (disk_log.term_sum(), disk_log.events().len(), unrelated.count());
            ((causes, reader.healthy_since_ms()), disk_log.notes().iter().count())
        });
        sleep_ms(POLL_MS).await;
    }
    let (Some((before, first)), Some((after, last))) = (counts.first(), counts.last()) else {
        return Ok(());
    };
    let is_excused = before != after || fleet.machines.iter().any(|it| it.has_bit_rot.get());
    reader.env.ctx.count("order: idle polls");
    require(first == last || is_excused, "notes", "idle-ticks", || {
        format!("polls of an idle cluster have raised the number of notes from {first} to {last}")
    })
}

/// Stops one node, if every bucket keeps a majority without it, and checks that the other nodes still serve ordered
/// reads.
pub(super) async fn test_one_node_down(reader: &mut Reader<'_>, rng: &mut Prng) -> CheckResult {
    let (env, fleet) = (reader.env, reader.env.fleet());
    let _turn = fleet.lock_servers().await;
    let members = fleet.with_status(MemberStatus::Member);
    let is_redundant = fleet.factor.get() >= 3
        && members.len() >= 3
        && env.ctx.world.disks.with_members(|it| it.is_redundant()).unwrap_or(true)
        && fleet.with_status(MemberStatus::Dead).is_empty()
        && fleet.machines.iter().all(|it| !it.has_bit_rot.get());
    // Skip the outage if the cluster would automatically replace the stopped node.
    let stays = !env.has_fast_replacement();
    if !is_redundant || !stays || !reader.is_enabled() {
        return Ok(());
    }
    let stopped = fleet.member(rng.next_u64());
    env.trace_event("order.stop", &[("n", stopped as u64 + 1)]);
    let mode = if rng.chance(1, 2) { StopMode::Kill } else { StopMode::Shutdown };
    fleet.machine(stopped).stop(mode).await;
    // Sometimes restart another node. With a peer down, it must learn from the log that all nodes have enabled ordered
    // reads.
    let others: Vec<usize> = members.into_iter().filter(|it| *it != stopped).collect();
    let finds_peers = stopped != 0 || !fleet.has_one_seed();
    if let Some(restarted) = rng.pick(&others).filter(|_| finds_peers && rng.chance(1, 2)) {
        fleet.machine(*restarted).stop(StopMode::Kill).await;
        fleet.machine(*restarted).start();
    }
    for machine in others {
        let is_served = retry_until_served(reader, machine, rng).await?;
        require(is_served, "order", "needs-all-nodes", || {
            format!("n{} serves no ordered read while n{} is down", machine + 1, stopped + 1)
        })?;
    }
    env.ctx.count("order: outages");
    fleet.machine(stopped).start();
    env.wait_until_stable().await;
    Ok(())
}
