//! Destroys a disk, a replica or a machine, after waiting until every bucket has enough replicas to survive the loss.

use super::addresses::{EMPTY_RUN_MS, update_seeds};
use super::operator::Operator;
use super::{TargetState, commands, names};
use crate::config::FaultClass;
use crate::disks::DIR;
use crate::lane::everything::fleet::{MemberStatus, StartMode, StopMode};
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};

/// How long the operator waits for every bucket to have three voters.
const REDUNDANT_WITHIN_MS: u64 = 4_000;

/// Kills a member's server if the cluster can survive losing that member's data. Returns the member's machine number
/// and node number.
///
/// Only one member may lose data until a restore or recovery replaces the cluster, and none may if another fault could
/// destroy a second replica.
async fn stop_victim(operator: &mut Operator<'_>, node: u8) -> CheckResult<Option<(usize, usize)>> {
    let (fleet, world) = (operator.env.fleet(), &operator.env.ctx.world);
    let machine = fleet.member(node.into());
    let mut requested = operator.requested.values();
    let do_all_stay = requested.all(|it| it.target != TargetState::Remove && it.in_doubt.is_none());
    let is_fragile = world.trouble == FaultClass::Rot || fleet.factor.get() < 3;
    if is_fragile || !do_all_stay || operator.dead.is_some() {
        return Ok(None);
    }
    let number = operator.node_number(machine).await?;
    operator.begin_changes().await?;
    let is_bearable = || world.disks.with_members(|it| it.faulty.is_none() && it.is_redundant());
    let until_ms = now_ms() + REDUNDANT_WITHIN_MS;
    while is_bearable() != Some(true) {
        if now_ms() > until_ms {
            return Ok(None);
        }
        sleep_ms(100).await;
    }
    fleet.machine(machine).stop(StopMode::Kill).await;
    world.read_disks()?;
    if is_bearable() != Some(true) {
        fleet.machine(machine).start();
        return Ok(None);
    }
    world.disks.with_members(|it| (it.faulty, it.undisturbed) = (Some(number), None));
    operator.env.trace_event("op.loss", &[("n", machine as u64 + 1)]);
    Ok(Some((machine, number)))
}

/// What else happens when a node loses its disk.
pub(super) struct DiskLoss {
    /// A spare machine gets the old disk.
    pub(super) old_disk_returns: bool,
    /// The node restarts at a new address.
    pub(super) moves: bool,
}

/// Restarts a node on an empty disk. The node must not serve clients before `ECLUSTER REPLACE`, and must keep its node
/// number afterwards.
pub(super) async fn destroy_disk(
    operator: &mut Operator<'_>,
    node: u8,
    via: u8,
    DiskLoss { old_disk_returns, moves }: DiskLoss,
) -> CheckResult {
    let fleet = operator.env.fleet();
    // Let the cluster settle before wiping its first node. If that node meets no member in time, it creates a new
    // database, as `members.md` warns.
    let launch = fleet.machine(fleet.member(node.into())).launch.get();
    let is_only_founder = match fleet.spec.has_names() {
        true => *fleet.founders.borrow() == [fleet.member(node.into())],
        false => matches!(launch, StartMode::First(_)),
    };
    if is_only_founder {
        operator.await_convergence().await?;
    }
    if names::may_be_unrecorded(operator, fleet.member(node.into())).await? {
        return Ok(()); // it has no replicas yet, and would join as another node; see `abort_join`
    }
    let Some((victim, number)) = stop_victim(operator, node).await? else { return Ok(()) };
    let (machine, voters) = (fleet.machine(victim), names::voters(operator)?);
    if let Some(spare) = fleet.with_status(MemberStatus::Spare).pop().filter(|_| old_disk_returns) {
        let other = fleet.machine(spare);
        other.host.swap_disks(&machine.host);
        other.status.set(MemberStatus::Impostor);
        other.launch.set(launch);
        operator.old_disks.insert(spare);
    }
    machine.wipe();
    machine.status.set(MemberStatus::Changing);
    if moves {
        fleet.addresses.renew(&machine.name);
    }
    if fleet.addresses.has_moved(&machine.name) {
        // The members may not know this address, so the node needs what `members.md` asks for.
        update_seeds(fleet, victim);
        if matches!(machine.launch.get(), StartMode::Join(_)) {
            machine.launch.set(StartMode::Join(fleet.member(via.into())));
            machine.own_settings.borrow_mut().insert("node.index".to_owned(), number.to_string());
        }
    }
    machine.start();
    let unconfirmed =
        || format!("{} serves from an empty disk that nobody has confirmed", machine.name);
    let began_ms = now_ms();
    while fleet.replaces_itself() && !machine.is_serving() {
        operator
            .wait_before_retry(began_ms, format_args!("node {number} to replace itself"))
            .await?;
    }
    if !fleet.replaces_itself() {
        sleep_ms(if via.is_multiple_of(2) { EMPTY_RUN_MS } else { 500 }).await;
    }
    let (began_ms, mut may_be_replaced) = (now_ms(), fleet.replaces_itself());
    for via in (0..=u8::MAX).cycle().skip(via.into()) {
        if machine.is_serving() {
            require(may_be_replaced, "members", "empty-disk-serves", unconfirmed)?;
            break;
        }
        let outcome =
            operator.retry_until_decided(via, &format!("ECLUSTER REPLACE {number}")).await?;
        may_be_replaced |= outcome.is_in_doubt || outcome.refusal.is_none();
        let what = format!("the replacement of {number}: {outcome:?}");
        operator.wait_before_retry(began_ms, what).await?;
    }
    operator.numbers.remove(&victim);
    let new = operator.node_number(victim).await?;
    require(new == number, "members", "replaced-as-other", || {
        format!("node {number} is now {new}")
    })?;
    machine.status.set(MemberStatus::Member);
    names::check_votes_return(operator, (victim, number), &voters).await?;
    operator.env.ctx.count("replaced");
    Ok(())
}

/// Deletes the state file of a replica, or all of its files. The cluster must add the replica again by itself.
pub(super) async fn destroy_replica(
    operator: &mut Operator<'_>,
    node: u8,
    bucket: u16,
    is_whole: bool,
) -> CheckResult {
    let Some((victim, _)) = stop_victim(operator, node).await? else { return Ok(()) };
    let machine = operator.env.fleet().machine(victim);
    let folder = format!("{DIR}/buckets/{:05}", bucket % operator.env.ctx.world.buckets);
    for (path, _) in machine.host.files() {
        if path.starts_with(&folder) && (is_whole || path.ends_with("state")) {
            machine.host.remove_file(path);
        }
    }
    machine.start();
    operator.env.ctx.count("replicas lost");
    Ok(())
}

/// Permanently powers off a member, provided that enough members remain for the replication factor.
pub(super) async fn destroy_machine(operator: &mut Operator<'_>, node: u8, via: u8) -> CheckResult {
    let fleet = operator.env.fleet();
    let is_kept = operator.requested.values().all(|wish| wish.target == TargetState::Keep);
    if !is_kept || fleet.with_status(MemberStatus::Member).len() <= fleet.factor.get().into() {
        return Ok(());
    }
    let Some((victim, _)) = stop_victim(operator, node).await? else { return Ok(()) };
    operator.dead = Some(victim);
    fleet.machine(victim).status.set(MemberStatus::Dead);
    operator.env.ctx.count("machines lost");
    // The last node of a zone is not replaced automatically.
    if operator.env.has_fast_replacement() && !operator.env.spec().has_zones() {
        return Ok(());
    }
    let began_ms = now_ms();
    loop {
        commands::send(operator, &[(victim, TargetState::Remove, via)]).await?;
        fleet.machine(victim).status.set(MemberStatus::Dead);
        if operator.requested.get(&victim).is_some_and(|wish| wish.target == TargetState::Remove) {
            return Ok(());
        }
        operator.wait_before_retry(began_ms, "the removal of the dead node").await?;
    }
}
