//! Adds nodes, including joins that must fail or are abandoned.

use sierradb_io::sim::{CrashKind, CrashPoint};

use super::operator::Operator;
use crate::lane::everything::fleet::{MemberStatus, StartMode, StopMode};
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};

/// Joins up to `count` spare machines to the cluster, and waits until they serve clients.
pub(super) async fn join(
    operator: &mut Operator<'_>,
    via: u8,
    count: u8,
    factor: u8,
) -> CheckResult {
    let fleet = operator.env.fleet();
    if !operator.is_cluster() {
        let first = fleet.machine(fleet.member(0));
        fleet.factor.set(factor);
        operator.begin_changes().await?;
        first.stop(StopMode::Shutdown).await;
        first.launch.set(StartMode::First(factor));
        first.start();
    }
    let spares = fleet.with_status(MemberStatus::Spare);
    join_spares(operator, via, spares.get(..spares.len().min(count.into())).unwrap_or_default())
        .await
}

/// Joins the machines in `spares` to the cluster, and waits until they serve clients.
pub(super) async fn join_spares(
    operator: &mut Operator<'_>,
    via: u8,
    spares: &[usize],
) -> CheckResult {
    let fleet = operator.env.fleet();
    operator.begin_changes().await?;
    spares.iter().for_each(|spare| start_joiner(operator, *spare, via));
    for spare in spares {
        let number = operator.node_number(*spare).await?;
        let holders = operator.numbers.values().filter(|it| **it == number).count();
        require(holders == 1, "members", "number-reused", || format!("{:?}", operator.numbers))?;
        fleet.machine(*spare).status.set(MemberStatus::Member);
        operator.env.ctx.count("joins");
    }
    Ok(())
}

fn start_joiner(operator: &Operator<'_>, spare: usize, via: u8) {
    let (fleet, disks) = (operator.env.fleet(), &operator.env.ctx.world.disks);
    let machine = fleet.machine(spare);
    operator.env.trace_event("op.join", &[("n", spare as u64 + 1)]);
    machine.exits.take();
    disks.expect_join(spare);
    machine.launch.set(StartMode::Join(fleet.member(via.into())));
    machine.status.set(MemberStatus::Changing);
    machine.start();
}

/// Kills a machine's server and makes it a spare with an empty disk.
pub(super) async fn reset_to_spare(operator: &Operator<'_>, number: usize) {
    let machine = operator.env.fleet().machine(number);
    machine.stop(StopMode::Kill).await;
    machine.wipe();
    machine.own_settings.take();
    machine.status.set(MemberStatus::Spare);
    operator.env.ctx.world.disks.forget_machine(number);
}

/// Destroys a joining node before it serves. The cluster must continue without it.
pub(super) async fn abort_join(operator: &mut Operator<'_>, via: u8, after_ms: u64) -> CheckResult {
    let fleet = operator.env.fleet();
    let spare = fleet.with_status(MemberStatus::Spare).pop();
    let Some(spare) = spare.filter(|_| operator.is_cluster()) else { return Ok(()) };
    operator.begin_changes().await?;
    start_joiner(operator, spare, via);
    // Kill the node no later than its admission to the cluster. `LoseMachine` covers the loss of a full member.
    let (machine, until_ms) = (fleet.machine(spare), now_ms() + after_ms);
    machine.forbid_restart();
    machine.host.crash_at(CrashPoint::Mark("node.admitted", 1), CrashKind::Kill);
    let boots = machine.host.boot_count();
    // The scheduled crash is cancelled when the fault phase ends, so kill the node then if it is still running.
    let was_quiet = operator.env.ctx.faults_ended();
    while now_ms() < until_ms
        && operator.env.ctx.faults_ended() == was_quiet
        && (machine.host.boot_count() == boots || machine.host.is_up())
    {
        sleep_ms(1).await;
    }
    reset_to_spare(operator, spare).await;
    machine.host.clear_faults();
    operator.abandoned += 1;
    Ok(())
}

/// Starts a joining node with the wrong cluster name. It must exit without being added as a member.
pub(super) async fn join_with_wrong_name(operator: &mut Operator<'_>, via: u8) -> CheckResult {
    let fleet = operator.env.fleet();
    let spare = fleet.with_status(MemberStatus::Spare).pop();
    let Some(spare) = spare.filter(|_| operator.is_cluster()) else { return Ok(()) };
    operator.begin_changes().await?;
    let (machine, began_ms) = (fleet.machine(spare), now_ms());
    machine.own_settings.borrow_mut().insert("cluster.name".to_owned(), "'billing'".to_owned());
    start_joiner(operator, spare, via);
    let is_refusal =
        |exit: &Result<(), String>| exit.as_ref().is_err_and(|it| it.contains("WRONG_CLUSTER"));
    while !machine.exits.borrow().iter().any(is_refusal) {
        require(!machine.is_serving(), "members", "other-name-joined", || {
            format!("{} serves although its cluster.name differs", machine.name)
        })?;
        let what = format!("{} to exit: {:?}", machine.name, machine.exits);
        operator.wait_before_retry(began_ms, what).await?;
    }
    reset_to_spare(operator, spare).await;
    Ok(())
}
