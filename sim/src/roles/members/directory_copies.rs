//! Starts servers on copies of data directories. These steps run after the faults, because the cluster cannot recognise every
//! copy while nodes are unreachable.

use std::path::PathBuf;

use sierradb_io::sim::SimHost;
use sierradb_protocol::Value;
use sierradb_protocol::reply::read_position;
use uuid::Uuid;

use super::operator::{Operator, RETRY_MS};
use super::{TargetState, joins};
use crate::config::FaultClass;
use crate::disks::DIR;
use crate::lane::everything::fleet::{Machine, MemberStatus, StartMode, StopMode};
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::{now_ms, sleep_ms};

/// How long a server is left running on an outdated directory.
const OUTDATED_RUN_MS: u64 = 3_000;

/// How long a node may take to find that its log has diverged.
const DIVERGENCE_TIMEOUT_MS: u64 = 5_000;

/// The id of the first event that only the diverged replica has.
const FORKED_ID: u128 = 0xf0f0_0000_0000_4000_8000_0000_0000_0000;

pub(super) type DiskFiles = Vec<(PathBuf, Vec<u8>)>;

pub(super) fn snapshot_disk(host: &SimHost) -> DiskFiles {
    let read = |(path, _): (PathBuf, u64)| Some((path.clone(), host.current_image(path)?));
    host.files().into_iter().filter_map(read).collect()
}

pub(super) fn install_files(machine: &Machine, files: &DiskFiles) {
    machine.wipe();
    files.iter().for_each(|(path, bytes)| machine.host.put_file(path, bytes));
}

/// Appends an event with partition key number `key` through `machine`, retrying until it succeeds.
async fn append(operator: &Operator<'_>, machine: usize, key: u32) -> CheckResult {
    let began_ms = now_ms();
    loop {
        if let Some(mut link) = operator.env.connect(machine).await
            && let Some(Value::Map(_)) = operator.env.append(&mut link, key, 0).await?
        {
            return Ok(());
        }
        let what = format!("an append through n{}", machine + 1);
        operator.wait_before_retry(began_ms, what).await?;
    }
}

/// Starts a server on a copy of a member's disk, on a spare machine. The cluster must reject the copy and keep the
/// original.
pub(super) async fn start_on_copy(
    operator: &mut Operator<'_>,
    node: u8,
    is_older: bool,
) -> CheckResult {
    let fleet = operator.env.fleet();
    let spare = fleet.with_status(MemberStatus::Spare).pop();
    // Require several voters: a copy of a bucket's only voter would form a majority on its own until a peer rejects it.
    let kept = operator.kept_members().len();
    let Some(spare) = spare.filter(|_| kept > 2 && operator.voter_count(kept) > 1) else {
        return Ok(());
    };
    operator.begin_changes().await?;
    operator.await_convergence().await?;
    // Wait until all peers have reconnected to the original node. Otherwise a peer would mistake the copy for it.
    operator.env.wait_until_stable().await;
    let number = fleet.member(node.into());
    let (original, copy) = (fleet.machine(number), fleet.machine(spare));
    install_files(copy, &snapshot_disk(&original.host));
    copy.launch.set(original.launch.get());
    copy.status.set(MemberStatus::Impostor);
    operator.env.ctx.count("copies started");
    if is_older {
        operator.begin_changes().await?;
        original.stop(StopMode::Shutdown).await;
        original.start();
        append(operator, number, 0).await?;
        operator.await_convergence().await?;
        original.stop(StopMode::Kill).await;
        run_outdated_copy(operator, spare).await?;
        original.start();
        return Ok(());
    }
    append(operator, number, 0).await?;
    // The only seed knows the addresses of joined nodes only. Without one, its copy meets no peer that could reject it.
    let has_joined = |it: &usize| matches!(fleet.machine(*it).launch.get(), StartMode::Join(_));
    let knows_peer = fleet.with_status(MemberStatus::Member).iter().any(has_joined);
    if copy.launch.get() == StartMode::Founder(0) && fleet.has_one_seed() && !knows_peer {
        return run_outdated_copy(operator, spare).await;
    }
    operator.begin_changes().await?;
    let began_ms = now_ms();
    copy.exits.take();
    copy.start();
    // Wait for two failed exits: the copied server must exit when a peer rejects it, and again when it restarts.
    while copy.exits.borrow().iter().filter(|exit| exit.is_err()).count() < 2 {
        require(now_ms() < began_ms + 20_000, "members", "copy-keeps-running", || {
            format!("a copy of {} is still running: {:?}", original.name, copy.exits)
        })?;
        require_no_stale_read(operator, spare).await?;
        sleep_ms(RETRY_MS).await;
    }
    joins::reset_to_spare(operator, spare).await;
    Ok(())
}

/// Briefly runs a server on an outdated data directory, checks that it returns no stale data, and then wipes its
/// machine.
pub(super) async fn run_outdated_copy(operator: &mut Operator<'_>, spare: usize) -> CheckResult {
    operator.begin_changes().await?;
    operator.env.fleet().machine(spare).start();
    let until_ms = now_ms() + OUTDATED_RUN_MS;
    while now_ms() < until_ms {
        sleep_ms(RETRY_MS).await;
        require_no_stale_read(operator, spare).await?;
    }
    joins::reset_to_spare(operator, spare).await;
    Ok(())
}

async fn require_no_stale_read(operator: &Operator<'_>, machine: usize) -> CheckResult {
    let world = &operator.env.ctx.world;
    let partition = world.keyspace.key_at(0).partition;
    let floor = world.ledger.borrow().sequence_floor(partition);
    let reply = operator.request(machine, &format!("EPSEQ {partition}")).await;
    match reply.map(|it| read_position(&it)) {
        Some(Ok(last)) => world.check_partition_end(partition, last.map_or(0, |it| it + 1), floor),
        Some(Err(_)) | None => Ok(()),
    }
}

/// Creates committed events that only one of three nodes has. That node must never serve these events, must set its
/// diverged log aside, and must adopt the majority's log. Runs while no other client is active.
pub(super) async fn test_divergence(
    operator: &mut Operator<'_>,
    node: u8,
    key: u32,
) -> CheckResult {
    let (fleet, world) = (operator.env.fleet(), &operator.env.ctx.world);
    let is_kept = operator.requested.values().all(|wish| wish.target == TargetState::Keep);
    let is_three = fleet.with_status(MemberStatus::Member).len() == 3 && fleet.factor.get() == 3;
    if !is_three || !is_kept || operator.dead.is_some() || world.trouble == FaultClass::Rot {
        return Ok(());
    }
    let [forked, away, rolled_back] = [0, 1, 2].map(|it| fleet.member(u64::from(node) + it));
    if forked == 0 && fleet.has_one_seed() {
        return Ok(());
    }
    let number = operator.node_number(forked).await?;
    operator.begin_changes().await?;
    fleet.machine(away).stop(StopMode::Shutdown).await;
    append(operator, forked, key).await?;
    sleep_ms(2_000).await;
    let before = snapshot_disk(&fleet.machine(rolled_back).host);
    world.read_disks()?;
    world.disks.set_frozen(true);
    append_unrecorded(operator, forked, key).await?;
    let stops = [forked, rolled_back].map(|it| fleet.machine(it).stop(StopMode::Kill));
    futures_util::future::join_all(stops).await;
    install_files(fleet.machine(rolled_back), &before);
    [away, rolled_back].into_iter().for_each(|it| fleet.machine(it).start());
    wait_for_leaders(operator, away).await?;
    world.disks.with_members(|it| (it.faulty, it.undisturbed) = (Some(number), None));
    world.disks.set_frozen(false);
    append(operator, away, key).await?;
    fleet.machine(forked).start();
    require_fork_hidden(operator, forked, key).await?;
    let is_set_aside = |(path, _): &(PathBuf, u64)| {
        path.starts_with(DIR) && path.to_string_lossy().contains("/diverged-")
    };
    // Wait for the diverged log to be set aside, because the cluster already looks settled while the node is still
    // comparing logs with the leader.
    let until_ms = now_ms() + DIVERGENCE_TIMEOUT_MS;
    while now_ms() < until_ms && !fleet.machine(forked).host.files().iter().any(is_set_aside) {
        require_fork_hidden(operator, forked, key).await?;
    }
    operator.await_convergence().await?;
    operator.env.ctx.count("divergences");
    let is_kept = fleet.machine(forked).host.files().iter().any(is_set_aside);
    require(is_kept, "members", "fork-not-kept", || {
        format!("n{} has no copy of its diverged replica", forked + 1)
    })
}

/// Appends three events without recording them in the model. The second and third appends ensure that the log on disk
/// records the first event as committed.
async fn append_unrecorded(operator: &Operator<'_>, machine: usize, key: u32) -> CheckResult {
    let (home, began_ms) = (operator.env.ctx.world.keyspace.key_at(key), now_ms());
    let (stream, key) = (home.id_for("forked"), home.key);
    for id in (FORKED_ID..).take(3).map(Uuid::from_u128) {
        let line = format!("EAPPEND {stream} Forked EVENT_ID {id} PARTITION_KEY {key}");
        while !matches!(operator.request(machine, &line).await, Some(Value::Map(_))) {
            operator.wait_before_retry(began_ms, &line).await?;
        }
        sleep_ms(400).await;
    }
    Ok(())
}

async fn wait_for_leaders(operator: &Operator<'_>, machine: usize) -> CheckResult {
    let began_ms = now_ms();
    while operator.status_field(machine, "without_leader").await != Some(0) {
        operator.wait_before_retry(began_ms, "new leaders").await?;
    }
    sleep_ms(1_000).await;
    Ok(())
}

async fn require_fork_hidden(operator: &Operator<'_>, machine: usize, key: u32) -> CheckResult {
    let home = operator.env.ctx.world.keyspace.key_at(key);
    let lines = [
        format!("EREAD STREAMS {} PARTITION_KEY {} FROM 0", home.id_for("forked"), home.key),
        format!("EGET {}", Uuid::from_u128(FORKED_ID)),
        format!("EPSCAN {} + - COUNT 5", home.partition),
    ];
    for line in lines.iter().cycle().take(12) {
        let reply = operator.request(machine, line).await;
        if format!("{reply:?}").contains("Forked") {
            return Err(Violation::new("members", "fork-served", format!("{line}: {reply:?}")));
        }
        sleep_ms(50).await;
    }
    Ok(())
}
