//! Runs clusters as an orchestrator does: every node has a name and the same command line, and is asked `/caught-up`.

use sierradb_io::Prng;
use sierradb_protocol::Value;

use super::addresses::EMPTY_RUN_MS;
use super::directory_copies::{DiskFiles, install_files};
use super::operator::{Operator, RETRY_MS};
use super::{joins, replies};
use crate::disks::DurableView;
use crate::lane::everything::fleet::{MemberStatus, StartMode, StopMode};
use crate::oracle::members::machine_of;
use crate::roles::monitor::{HTTP_PORT, http_get};
use crate::spec::RunSpec;
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};

/// How long the operator waits for a node to catch up before the next step.
const PROBE_MS: u64 = 2_000;

/// The disk of a removed node.
pub(super) struct OldVolume {
    pub(super) machine: usize,
    pub(super) files: DiskFiles,
}

/// Gives names to a quarter of the ordinary runs, and to half of the focused ones.
pub(super) fn assign_names(spec: &mut RunSpec) {
    let rng = &mut Prng::new(spec.seed ^ 0x006e_616d_6573);
    spec.settings.has_names = rng.chance(if spec.settings.is_focused { 2 } else { 1 }, 4);
    if spec.settings.has_names {
        spec.settings.extra.insert("http.address".to_owned(), format!("'0.0.0.0:{HTTP_PORT}'"));
    }
}

pub(super) async fn is_caught_up(operator: &Operator<'_>, machine: usize) -> bool {
    http_get(operator.env, machine, "/caught-up").await.is_some_and(|it| it.status() == "200")
}

/// Returns whether a machine has joined so recently that the cluster may not have recorded its name.
pub(super) async fn may_be_unrecorded(
    operator: &mut Operator<'_>,
    machine: usize,
) -> CheckResult<bool> {
    let fleet = operator.env.fleet();
    if !fleet.spec.has_names() || fleet.founders.borrow().contains(&machine) {
        return Ok(false);
    }
    let number = operator.node_number(machine).await?;
    let Some(mut link) = operator.env.connect(machine).await else { return Ok(true) };
    let nodes = replies::fetch_nodes(&mut link).await.unwrap_or_default();
    Ok(nodes.get(&number).is_none_or(|row| row.state == "joining"))
}

/// Returns the voters of each bucket.
pub(super) fn voters(operator: &Operator<'_>) -> CheckResult<Vec<Vec<u64>>> {
    let world = &operator.env.ctx.world;
    world.disks.refresh()?;
    let voters = |it| world.disks.with_members(|all| all.latest(it).voters.clone());
    Ok((0..world.buckets).filter_map(voters).collect())
}

/// Probes a machine for a while, and returns the voters of each bucket at the time when it passes.
async fn voters_when_caught_up(
    operator: &Operator<'_>,
    machine: usize,
) -> CheckResult<Option<Vec<Vec<u64>>>> {
    let until_ms = now_ms() + PROBE_MS;
    while operator.env.spec().has_names() && now_ms() < until_ms {
        if is_caught_up(operator, machine).await {
            operator.env.ctx.count("probes passed");
            return voters(operator).map(Some);
        }
        sleep_ms(50).await;
    }
    Ok(None)
}

/// Checks that the replaced node `number` passes its probe only once none of its replicas in `before` votes any more.
pub(super) async fn check_votes_return(
    operator: &Operator<'_>,
    (machine, number): (usize, usize),
    before: &[Vec<u64>],
) -> CheckResult {
    let Some(after) = voters_when_caught_up(operator, machine).await? else { return Ok(()) };
    let keeps_lost = |(was, is): (&Vec<u64>, &Vec<u64>)| {
        was.iter().any(|id| machine_of(*id) == number && is.contains(id))
    };
    require(!before.iter().zip(&after).any(keeps_lost), "members", "ready-early", || {
        format!("node {number} has caught up, but the voters {before:x?} are now {after:x?}")
    })
}

/// Checks that a restored founder passes its probe only once the other founders vote.
pub(super) async fn check_restored_is_replicated(operator: &Operator<'_>) -> CheckResult {
    let founders = operator.env.fleet().founders.borrow().clone();
    let [_, _, restored] = founders[..] else { return Ok(()) };
    let Some(after) = voters_when_caught_up(operator, restored).await? else { return Ok(()) };
    require(after.iter().all(|it| it.len() >= 3), "members", "ready-early", || {
        format!("the restored node has caught up, but the voters are {after:x?}")
    })
}

/// Starts a removed node on its old disk. It must join under a new number.
pub(super) async fn scale_up(operator: &mut Operator<'_>, volume: OldVolume) -> CheckResult {
    let (machine, began_ms) = (operator.env.fleet().machine(volume.machine), now_ms());
    if machine.status.get() != MemberStatus::Spare {
        return Ok(());
    }
    operator.begin_changes().await?;
    install_files(machine, &volume.files);
    operator.env.ctx.acl.expect_old_users(&operator.env.ctx, volume.machine);
    let old = machine.cluster_record().remove("incarnation");
    machine.may_rejoin.set(true);
    machine.launch.set(StartMode::Join(0));
    machine.status.set(MemberStatus::Changing);
    machine.start();
    while machine.cluster_record().remove("incarnation") == old {
        require(now_ms() < began_ms + 30_000, "members", "no-rejoin", || {
            format!("{} keeps its old directory: {:?}", machine.name, machine.exits)
        })?;
        sleep_ms(1).await;
    }
    machine.may_rejoin.set(false);
    operator.env.ctx.count("scaled up");
    joins::join_spares(operator, 0, &[volume.machine]).await
}

/// Starts a founder on the directory of a single server, as after a restore. It must not become a second database.
pub(super) async fn start_restored(operator: &mut Operator<'_>, spare: usize) -> CheckResult {
    let fleet = operator.env.fleet();
    let (machine, began_ms) = (fleet.machine(spare), now_ms());
    machine.launch.set(StartMode::Single);
    machine.status.set(MemberStatus::Impostor);
    machine.start();
    while !matches!(operator.request(spare, "EAPPEND restored Made").await, Some(Value::Map(_))) {
        if now_ms() > began_ms + EMPTY_RUN_MS {
            joins::reset_to_spare(operator, spare).await; // its settings refuse this append
            return Ok(());
        }
        sleep_ms(RETRY_MS).await;
    }
    machine.stop(StopMode::Shutdown).await;
    *machine.own_settings.borrow_mut() = fleet.named_settings(spare);
    machine.own_settings.borrow_mut().insert("node.index".to_owned(), "0".to_owned());
    machine.start();
    let until_ms = now_ms() + EMPTY_RUN_MS;
    while now_ms() < until_ms {
        sleep_ms(RETRY_MS).await;
        require(!machine.is_serving(), "members", "second-database", || {
            format!("{} serves its own events, although its seeds are members", machine.name)
        })?;
    }
    joins::reset_to_spare(operator, spare).await;
    operator.env.ctx.count("restored founders");
    Ok(())
}
