//! Adds nodes, including joins that must fail or are abandoned.

use sierradb_io::sim::{CrashKind, CrashPoint};

use super::operator::Operator;
use crate::lane::everything::fleet::{Halt, Launch, Standing};
use crate::violation::{Checked, require};
use crate::workload::stage::{now_ms, sleep_ms};

/// Joins up to `count` spare machines to the cluster, and waits until they serve clients.
pub(super) async fn join(operator: &mut Operator<'_>, via: u8, count: u8, factor: u8) -> Checked {
    let fleet = operator.seat.fleet();
    if !operator.is_cluster() {
        let first = fleet.machine(fleet.member(0));
        fleet.factor.set(factor);
        operator.begin_changes().await?;
        first.stop(Halt::Shutdown).await;
        first.launch.set(Launch::First(factor));
        first.start();
    }
    let spares = fleet.with_standing(Standing::Spare);
    add(operator, via, spares.get(..spares.len().min(count.into())).unwrap_or_default()).await
}

/// Joins the machines in `spares` to the cluster, and waits until they serve clients.
pub(super) async fn add(operator: &mut Operator<'_>, via: u8, spares: &[usize]) -> Checked {
    let fleet = operator.seat.fleet();
    operator.begin_changes().await?;
    spares.iter().for_each(|spare| start_joiner(operator, *spare, via));
    for spare in spares {
        let number = operator.number_of(*spare).await?;
        let holders = operator.numbers.values().filter(|it| **it == number).count();
        require(holders == 1, "members", "number-reused", || format!("{:?}", operator.numbers))?;
        fleet.machine(*spare).standing.set(Standing::Member);
        operator.seat.stage.count("joins");
    }
    Ok(())
}

fn start_joiner(operator: &Operator<'_>, spare: usize, via: u8) {
    let (fleet, disks) = (operator.seat.fleet(), &operator.seat.stage.world.disks);
    let machine = fleet.machine(spare);
    operator.seat.note("op.join", &[("n", spare as u64 + 1)]);
    machine.exits.take();
    disks.expect_join(spare);
    machine.launch.set(Launch::Join(fleet.member(via.into())));
    machine.standing.set(Standing::Changing);
    machine.start();
}

/// Kills a machine's server and makes it a spare with an empty disk.
pub(super) async fn retire(operator: &Operator<'_>, number: usize) {
    let machine = operator.seat.fleet().machine(number);
    machine.stop(Halt::Kill).await;
    machine.wipe();
    machine.own_settings.take();
    machine.standing.set(Standing::Spare);
    operator.seat.stage.world.disks.forget(number);
}

/// Destroys a joining node before it serves. The cluster must continue without it.
pub(super) async fn abandon(operator: &mut Operator<'_>, via: u8, after_ms: u64) -> Checked {
    let fleet = operator.seat.fleet();
    let spare = fleet.with_standing(Standing::Spare).pop();
    let Some(spare) = spare.filter(|_| operator.is_cluster()) else { return Ok(()) };
    operator.begin_changes().await?;
    start_joiner(operator, spare, via);
    // Kill the node no later than its admission to the cluster. `LoseMachine` covers the loss of a full member.
    let (machine, until_ms) = (fleet.machine(spare), now_ms() + after_ms);
    machine.forbid_restart();
    machine.host.crash_at(CrashPoint::Mark("node.admitted", 1), CrashKind::Kill);
    let boots = machine.host.boots();
    // The scheduled crash is cancelled when the fault phase ends, so kill the node then if it is still running.
    let was_quiet = operator.seat.stage.is_quiet();
    while now_ms() < until_ms
        && operator.seat.stage.is_quiet() == was_quiet
        && (machine.host.boots() == boots || machine.host.is_up())
    {
        sleep_ms(1).await;
    }
    retire(operator, spare).await;
    machine.host.heal();
    operator.abandoned += 1;
    Ok(())
}

/// Starts a joining node with the wrong cluster name. It must exit without being added as a member.
pub(super) async fn with_other_name(operator: &mut Operator<'_>, via: u8) -> Checked {
    let fleet = operator.seat.fleet();
    let spare = fleet.with_standing(Standing::Spare).pop();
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
        operator
            .pause(began_ms, format_args!("{} to exit: {:?}", machine.name, machine.exits))
            .await?;
    }
    retire(operator, spare).await;
    Ok(())
}
