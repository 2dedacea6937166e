//! Restarts nodes at other cluster addresses, and starts an empty first node at an address that no member knows.

use sierradb_io::Prng;

use super::operator::{Operator, RETRY_MS};
use super::{Step, joins, names, random_index};
use crate::lane::everything::fleet::{Fleet, MemberStatus, StartMode, StopMode};
use crate::roles::{Script, TimedStep, pick};
use crate::spec::RunSpec;
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};

/// How long an empty node is left running. This exceeds the time that a first node needs to create a database.
pub(super) const EMPTY_RUN_MS: u64 = 6_500;

/// Adds this module's steps to every focused run, and to half of the others.
pub(super) fn add_steps(script: &mut Script<Step>, spec: &RunSpec) {
    let (rng, faults_ms) = (&mut Prng::new(spec.seed ^ 0x6164_6472), spec.settings.faults_ms);
    if rng.chance(1, 2) && !spec.settings.is_focused {
        return;
    }
    for timed in script.iter_mut() {
        if let Step::LoseDisk { moves, .. } = &mut timed.step {
            *moves = rng.chance(2, 3);
        }
    }
    let mut insert = |at_ms: u64, step| {
        script.insert(script.partition_point(|it| it.at_ms < at_ms), TimedStep { at_ms, step });
    };
    for _ in 0..rng.below(4) {
        let (node, count) = (random_index(rng), pick(rng, &[1, 1, 2, 2, 3]));
        let is_swap = count > 1 && rng.chance(2, 3);
        insert(rng.below(faults_ms), Step::ChangeAddresses { node, count, is_swap });
    }
    insert(faults_ms, Step::StartEmptyFirst);
}

/// Gives `machine` the present addresses of the other nodes as its seeds. Later moves make them stale.
pub(super) fn update_seeds(fleet: &Fleet, machine: usize) {
    let nodes = [MemberStatus::Member, MemberStatus::Changing].map(|it| fleet.with_status(it));
    let seed = |other| fleet.addresses.toml_value(&fleet.machine(other).name);
    let seeds: Vec<_> = nodes.into_iter().flatten().filter(|it| *it != machine).map(seed).collect();
    let mut settings = fleet.machine(machine).own_settings.borrow_mut();
    settings.insert("cluster.seeds".to_owned(), format!("[{}]", seeds.join(", ")));
}

/// Restarts `count` members at other addresses. It does nothing after the faults, because clients then expect replies.
pub(super) async fn change(
    operator: &mut Operator<'_>,
    node: u8,
    count: u8,
    is_swap: bool,
) -> CheckResult {
    let (env, fleet) = (operator.env, operator.env.fleet());
    if !operator.is_cluster() || env.ctx.faults_ended() {
        return Ok(());
    }
    operator.has_killed = true;
    operator.begin_changes().await?;
    if env.ctx.faults_ended() {
        return Ok(());
    }
    let count = env.members().len().min(count.into());
    let moved: Vec<_> = (u64::from(node)..).take(count).map(|it| fleet.member(it)).collect();
    futures_util::future::join_all(moved.iter().map(|it| fleet.machine(*it).stop(StopMode::Kill)))
        .await;
    let first = &fleet.machine(fleet.member(node.into())).name;
    if !is_swap {
        fleet.addresses.renew(first);
    }
    moved.iter().for_each(|it| fleet.addresses.swap(first, &fleet.machine(*it).name));
    for machine in moved {
        update_seeds(fleet, machine);
        fleet.machine(machine).start();
        env.ctx.count("addresses changed");
    }
    Ok(())
}

/// Starts a first node on an empty spare machine, with the members as its seeds. It must not become a second database.
pub(super) async fn start_empty_first(operator: &mut Operator<'_>) -> CheckResult {
    let fleet = operator.env.fleet();
    // A first node that reaches no member does create a database, so the faults must be over.
    operator.await_convergence().await?;
    let spare = fleet.with_status(MemberStatus::Spare).pop();
    let Some(spare) = spare.filter(|_| operator.is_cluster()) else { return Ok(()) };
    operator.begin_changes().await?;
    if fleet.spec.has_names() {
        return names::start_restored(operator, spare).await;
    }
    let (machine, until_ms) = (fleet.machine(spare), now_ms() + EMPTY_RUN_MS);
    fleet.addresses.renew(&machine.name);
    update_seeds(fleet, spare);
    machine.launch.set(StartMode::First(fleet.factor.get()));
    machine.status.set(MemberStatus::Impostor);
    machine.start();
    while now_ms() < until_ms {
        sleep_ms(RETRY_MS).await;
        require(!machine.is_serving(), "members", "second-database", || {
            format!("{} serves from an empty disk, although its seeds are members", machine.name)
        })?;
    }
    joins::reset_to_spare(operator, spare).await;
    operator.env.ctx.count("empty first nodes");
    Ok(())
}
