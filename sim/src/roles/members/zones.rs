//! Gives the nodes zones, checks that replicas are spread over them, and cuts off a whole zone.

use std::collections::{BTreeMap, BTreeSet};

use sierradb_io::Prng;
use sierradb_protocol::Value;

use super::operator::{Operator, RETRY_MS};
use super::replies::{self, NodeRow};
use super::{Step, random_command, random_index};
use crate::disks::DIR;
use crate::lane::everything::fleet::StopMode;
use crate::oracle::notes::manifest_flags;
use crate::roles::{ActorEnv, Script, TimedStep, pick};
use crate::spec::RunSpec;
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};
use crate::workload::keyspace::Keyspace;

/// The time allowed to detect dead links and elect leaders after a zone is cut off, and again for each append.
const FAILOVER_MS: u64 = 8_000;

/// How long a zone stays cut off at least. This covers the failover, and then the replacement of absent nodes.
const OUTAGE_MS: u64 = 12_000;

/// The most partition keys that a run gets so that each bucket has one.
const MAX_KEYS: u32 = 64;

/// Gives zones to a quarter of the ordinary runs. In half of those, a node changes its zone.
pub(super) fn assign_zones(script: &mut Script<Step>, spec: &mut RunSpec) {
    let rng = &mut Prng::new(spec.seed ^ 0x007a_6f6e_6573);
    if rng.chance(if spec.settings.is_focused { 2 } else { 3 }, 4) {
        return;
    }
    spec.settings.zones = pick(rng, &[1, 2, 2, 3, 3, 3, 4]);
    if rng.chance(1, 2) {
        let at_ms = rng.below(spec.settings.faults_ms);
        let step = Step::ChangeZone { node: random_index(rng), zone: random_index(rng) % 4 };
        script.insert(script.partition_point(|it| it.at_ms <= at_ms), TimedStep { at_ms, step });
    }
}

/// Generates the script of a large cluster in three zones: some membership changes, and then the loss of a zone.
pub(super) fn generate_outage(rng: &mut Prng, spec: &mut RunSpec) -> Script<Step> {
    (spec.settings.zones, spec.settings.spares, spec.settings.tick_ms) = (3, 1, 10);
    let buckets = spec.settings.buckets;
    while spec.settings.keys < MAX_KEYS
        && keys_by_bucket(&Keyspace::new(spec.keyspace_size()), buckets).len() < buckets.into()
    {
        spec.settings.keys += 1;
    }
    if rng.chance(2, 3) {
        spec.settings.extra.insert("cluster.replace_after_ms".to_owned(), "3000".to_owned());
    }
    let (node, via, faults_ms) = (random_index(rng), random_index(rng), spec.settings.faults_ms);
    let changes = [
        Step::Join { via, count: 1, factor: 3 },
        Step::Orders { orders: vec![random_command(rng, node)] },
        Step::LoseDisk { node: random_index(rng), via, old_disk_returns: false, moves: false },
    ];
    let timed =
        |step| rng.chance(1, 2).then(|| TimedStep { at_ms: rng.below(faults_ms * 3 / 2), step });
    let mut script: Script<Step> = changes.into_iter().filter_map(timed).collect();
    script.sort_by_key(|it| it.at_ms);
    script
        .push(TimedStep { at_ms: 2 * faults_ms, step: Step::LoseZone { node: random_index(rng) } });
    script
}

fn keys_by_bucket(places: &Keyspace, buckets: u16) -> BTreeMap<u16, u32> {
    places.keys.iter().map(|home| home.partition % buckets).zip(0..).collect()
}

/// Restarts a member in another zone. It does nothing after the faults, because clients then expect replies.
pub(super) async fn change_zone(operator: &mut Operator<'_>, node: u8, zone: u8) -> CheckResult {
    let env = operator.env;
    if !env.spec().has_zones() || !operator.is_cluster() || env.ctx.faults_ended() {
        return Ok(());
    }
    operator.has_killed = true;
    operator.begin_changes().await?;
    let machine = env.fleet().machine(env.fleet().member(node.into()));
    machine.stop(StopMode::Kill).await;
    machine.zone.set(Some(zone.into()));
    machine.start();
    env.ctx.count("zones: changed");
    Ok(())
}

/// Checks the zones in the `ECLUSTER NODES` of `machine`, and that no replica could move to a zone that has two fewer
/// replicas of its bucket. `holders` has the voters and the learners of each bucket, according to the disks.
pub(super) fn check_spread(
    operator: &Operator<'_>,
    machine: usize,
    nodes: &BTreeMap<usize, NodeRow>,
    holders: &[[Vec<usize>; 2]],
) -> CheckResult {
    let (env, fleet) = (operator.env, operator.env.fleet());
    // Zones take effect only once there are several nodes and all are up. An abandoned join prevents that.
    let is_due = env.spec().has_zones() && nodes.len() > 1 && nodes.len() == env.members().len();
    if !is_due && nodes.values().all(|row| row.zone.is_none()) {
        return Ok(());
    }
    let zone = |node: &usize| nodes.get(node).and_then(|row| row.zone);
    for member in env.members() {
        let expected = fleet.machine(member).zone.get();
        let is_recorded = operator.numbers.get(&member).and_then(zone) == expected;
        require(is_recorded, "zones", "not-recorded", || {
            format!("n{} is in zone {expected:?}, but n{} shows {nodes:?}", member + 1, machine + 1)
        })?;
    }
    let flags = manifest_flags(&fleet.machine(machine).host, DIR);
    require(flags.contains("zones"), "zones", "flag-missing", || {
        format!("n{} uses zones, but its manifest requires only {flags:?}", machine + 1)
    })?;
    for holders in holders.iter().map(|it| it.concat()) {
        let count = |node: &usize| holders.iter().filter(|it| zone(it) == zone(node)).count();
        let most = holders.iter().map(count).max().unwrap_or(0);
        let mut free =
            nodes.iter().filter(|(node, row)| row.state == "active" && !holders.contains(node));
        require(free.all(|(node, _)| count(node) + 1 >= most), "zones", "not-spread", || {
            format!("a bucket is on {holders:?} of {nodes:?}")
        })?;
    }
    env.ctx.count("zones: settled");
    Ok(())
}

/// Cuts off one of three zones. Every bucket must accept appends, and the cluster must wait for the zone to return. Runs
/// while no other client is active.
pub(super) async fn test_outage(operator: &mut Operator<'_>, node: u8) -> CheckResult {
    let (env, fleet, world) = (operator.env, operator.env.fleet(), &operator.env.ctx.world);
    let zone_of = |machine: &usize| fleet.machine(*machine).zone.get();
    let zones: BTreeSet<_> = operator.kept_members().iter().map(zone_of).collect();
    if zones.len() != 3 || fleet.factor.get() != 3 {
        return Ok(());
    }
    let zone = zone_of(&fleet.member(node.into()));
    let (lost, others): (Vec<usize>, Vec<usize>) =
        env.members().into_iter().partition(|it| zone_of(it) == zone);
    let name = |machine: &usize| fleet.machine(*machine).name.as_str();
    let links =
        || lost.iter().flat_map(|one| others.iter().map(move |other| (name(one), name(other))));
    operator.begin_changes().await?;
    env.trace_event("op.lose_zone", &[("n", fleet.member(node.into()) as u64 + 1)]);
    links().for_each(|(one, other)| turmoil::partition(one, other));
    let until_ms = now_ms() + OUTAGE_MS;
    sleep_ms(FAILOVER_MS).await;
    let keys = keys_by_bucket(&world.keyspace, world.buckets).into_values();
    for (key, via) in keys.zip(others.iter().cycle()) {
        append(env, *via, key).await?;
    }
    sleep_ms(until_ms.saturating_sub(now_ms())).await;
    for via in &others {
        let Some(mut link) = env.connect(*via).await else { continue };
        let Some(nodes) = replies::fetch_nodes(&mut link).await else { continue };
        let is_awaited = nodes.values().any(|row| row.zone == zone && row.state == "active");
        require(is_awaited, "zones", "given-up", || {
            format!("zone {zone:?} has no active node: {nodes:?}")
        })?;
    }
    links().for_each(|(one, other)| turmoil::repair(one, other));
    env.ctx.count("zones: lost");
    operator.await_convergence().await
}

async fn append(env: &ActorEnv, via: usize, key: u32) -> CheckResult {
    let until_ms = now_ms() + FAILOVER_MS;
    loop {
        let reply = match env.connect(via).await {
            Some(mut link) => env.append(&mut link, key, 0).await?,
            None => None,
        };
        if matches!(reply, Some(Value::Map(_))) {
            return Ok(());
        }
        require(now_ms() < until_ms, "zones", "unavailable", || {
            format!(
                "with one zone cut off, n{} accepts no append for key {key}: {reply:?}",
                via + 1
            )
        })?;
        sleep_ms(RETRY_MS).await;
    }
}
