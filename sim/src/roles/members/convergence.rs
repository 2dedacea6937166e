//! Checks that the cluster reaches the membership that the operator requested, both as every node reports it and on
//! every disk.

use std::collections::BTreeMap;

use super::operator::{Operator, RequestedState};
use super::{TargetState, commands, joins, names, replies, zones};
use crate::disks::{DIR, DurableView};
use crate::lane::everything::fleet::MemberStatus;
use crate::oracle::members::machine_of;
use crate::roles::reply;
use crate::violation::{CheckResult, Violation, require};
use crate::workload::context::{now_ms, sleep_ms};

const CONVERGENCE_MS: u64 = 60_000;

/// Once the faults have ended, an unanswered membership command takes effect or times out within this time.
const IN_DOUBT_MS: u64 = 11_000;

/// The expected `ECLUSTER NODES` state of each node, by node number.
type NodeStates = BTreeMap<usize, &'static str>;

/// Resends unanswered membership commands, and waits until the cluster matches the requested state.
pub(super) async fn run(operator: &mut Operator<'_>) -> CheckResult {
    operator.env.set_activity("waiting for the cluster to settle");
    resend_unanswered(operator).await?;
    cancel_stuck_removals(operator).await?;
    let fleet = operator.env.fleet();
    for machine in fleet.with_status(MemberStatus::Member) {
        operator.node_number(machine).await?;
    }
    let until_ms = now_ms() + CONVERGENCE_MS;
    while let Err(difference) = compare_cluster(operator).await {
        if now_ms() > until_ms {
            return Err(difference);
        }
        sleep_ms(500).await;
    }
    let removed: Vec<_> =
        operator.requested.extract_if(.., |_, it| it.target == TargetState::Remove).collect();
    for (machine, _) in removed {
        operator.dead.take_if(|dead| *dead == machine);
        joins::reset_to_spare(operator, machine).await;
        operator.numbers.remove(&machine);
        operator.env.ctx.count("removed");
    }
    Ok(())
}

/// Returns whether a node is dead and too few others remain for the replication factor. The cluster then does not mark
/// that node as `gone`, and may be unable to finish its moves.
fn is_short_of_nodes(operator: &Operator<'_>) -> bool {
    let factor = usize::from(operator.env.fleet().factor.get());
    operator.dead.is_some_and(|it| operator.is_kept(it)) && operator.kept_members().len() < factor
}

/// Cancels the removals that may wait forever, because no healthy voter leaves a bucket that has a dead one.
async fn cancel_stuck_removals(operator: &mut Operator<'_>) -> CheckResult {
    for (machine, wish) in operator.requested.clone() {
        if wish.target == TargetState::Remove && is_short_of_nodes(operator) {
            commands::send(operator, &[(machine, TargetState::Keep, 0)]).await?;
        }
    }
    resend_unanswered(operator).await
}

async fn resend_unanswered(operator: &mut Operator<'_>) -> CheckResult {
    loop {
        let in_doubt =
            |(machine, wish): (&usize, &RequestedState)| Some((*machine, wish.in_doubt?, 0));
        let doubts: Vec<_> = operator.requested.iter().filter_map(in_doubt).collect();
        if doubts.is_empty() && !operator.may_pause {
            return Ok(());
        }
        sleep_ms(IN_DOUBT_MS).await;
        for order in doubts {
            // Keep `in_doubt` set during the call, because the number of active nodes is still unknown.
            commands::send(operator, &[order]).await?;
            let wish = operator.requested.entry(order.0).or_default();
            wish.in_doubt = None;
            if wish.target != TargetState::Remove && operator.dead != Some(order.0) {
                operator.env.fleet().machine(order.0).status.set(MemberStatus::Member);
            }
        }
        if std::mem::take(&mut operator.may_pause) {
            commands::set_paused(operator, 0, "RESUME").await?;
        }
    }
}

/// Fails with the first difference between the cluster and the requested state.
async fn compare_cluster(operator: &Operator<'_>) -> CheckResult {
    let fleet = operator.env.fleet();
    let verb =
        |machine: &usize| operator.requested.get(machine).map_or(TargetState::Keep, |it| it.target);
    let mut states = NodeStates::new();
    for (machine, number) in &operator.numbers {
        let exits = fleet.machine(*machine).exits.borrow().clone();
        let is_dead = operator.dead == Some(*machine);
        match verb(machine) {
            TargetState::Keep if is_dead => drop(states.insert(*number, "gone")),
            TargetState::Keep => drop(states.insert(*number, "active")),
            TargetState::Drain => drop(states.insert(*number, "draining")),
            TargetState::Remove => {
                // Require a removed node to exit only if no faults were injected, because a node that was down or
                // partitioned may never learn of its removal.
                let is_told = is_dead
                    || operator.has_killed
                    || !operator.env.spec().nemesis.is_empty()
                    || match fleet.gives_names() {
                        true => {
                            exits.is_empty() && operator.request(*machine, "PING").await.is_none()
                        }
                        false => exits.contains(&Ok(())),
                    };
                require(is_told, "members", "removed-node-runs", || {
                    format!("node {number}: {exits:?}")
                })?;
            }
        }
    }
    if is_short_of_nodes(operator) {
        return Ok(());
    }
    let holders = compare_disks(operator, &states)?;
    for machine in fleet.with_status(MemberStatus::Member) {
        compare_view(operator, machine, &states, &holders).await?;
        let is_ready = !fleet.spec.has_names() || names::is_caught_up(operator, machine).await;
        require(is_ready, "members", "never-ready", || {
            format!("n{} fails /caught-up", machine + 1)
        })?;
    }
    Ok(())
}

/// Checks that each bucket's replicas are on active nodes, and that no other member has the bucket's log. Returns each
/// bucket's voters and learners.
fn compare_disks(
    operator: &Operator<'_>,
    states: &NodeStates,
) -> CheckResult<Vec<[Vec<usize>; 2]>> {
    let (fleet, world) = (operator.env.fleet(), &operator.env.ctx.world);
    world.disks.refresh()?;
    let is_active = |node: &usize| states.get(node) == Some(&"active");
    let active = states.keys().filter(|it| is_active(it)).count();
    let copies = active.min(fleet.factor.get().into());
    let mut all = Vec::new();
    for bucket in 0..world.buckets {
        let latest = world.disks.with_members(|members| members.latest(bucket)).unwrap_or_default();
        let [voters, learners] = [&latest.voters, &latest.learners].map(|ids| {
            let mut nodes: Vec<usize> = ids.iter().map(|id| machine_of(*id)).collect();
            nodes.sort_unstable();
            nodes
        });
        let holders = [voters.as_slice(), &learners].concat();
        let is_counted = holders.len() == copies && voters.len() == operator.voter_count(active);
        let is_placed = is_counted && holders.iter().all(is_active) && latest.changed_voter == 0;
        require(is_placed, "members", "misplaced", || {
            format!("bucket {bucket} has {latest:x?}, the nodes are {states:?}")
        })?;
        for machine in fleet.with_status(MemberStatus::Member) {
            let (node, host) = (operator.numbers.get(&machine), &fleet.machine(machine).host);
            let folder = format!("{DIR}/buckets/{bucket:05}");
            let is_log = |path: &std::path::Path| {
                path.parent() == Some(folder.as_ref())
                    && path.extension().is_some_and(|it| it == "seg")
            };
            let has_log = host.files().iter().any(|(path, _)| is_log(path));
            let matches_placement = has_log == node.is_some_and(|it| holders.contains(it));
            require(matches_placement, "members", "stray-files", || {
                format!(
                    "bucket {bucket} is on {holders:?}, but whether node {node:?} has its log is {has_log}"
                )
            })?;
        }
        all.push([voters, learners]);
    }
    Ok(all)
}

async fn compare_view(
    operator: &Operator<'_>,
    machine: usize,
    states: &NodeStates,
    holders: &[[Vec<usize>; 2]],
) -> CheckResult {
    let silent =
        || Violation::new("members", "no-reply", format!("n{} does not reply", machine + 1));
    let mut link = operator.env.connect(machine).await.ok_or_else(silent)?;
    let mut nodes = replies::fetch_nodes(&mut link).await.ok_or_else(silent)?;
    zones::check_spread(operator, machine, &nodes, holders)?;
    let known = nodes.len();
    nodes.retain(|node, row| states.contains_key(node) || row.state != "joining");
    // Accept `joining` for a dead node. If it died before the leader saw it up, it never became active, has no
    // replicas, and is never marked `gone`.
    for (node, row) in &mut nodes {
        if row.state == "joining" && states.get(node) == Some(&"gone") {
            "gone".clone_into(&mut row.state);
        }
    }
    let is_as_ordered =
        nodes.iter().map(|(node, row)| (*node, row.state.as_str())).eq(states.clone())
            && known - nodes.len() <= operator.abandoned;
    require(is_as_ordered, "members", "not-obeyed", || {
        format!("n{} sees {known} nodes, {nodes:?}; the orders demand {states:?}", machine + 1)
    })?;
    let fleet = operator.env.fleet();
    for other in fleet.with_status(MemberStatus::Member) {
        let row = operator.numbers.get(&other).and_then(|node| nodes.get(node));
        let is_up =
            row.is_some_and(|it| it.status == "up" && it.address == fleet.machine(other).address());
        require(is_up, "members", "not-up", || {
            format!("n{} sees n{} as {row:?}", machine + 1, other + 1)
        })?;
    }
    let buckets = replies::fetch_rows(&mut link, "PARTITIONS").await.ok_or_else(silent)?;
    let shown =
        |row| [replies::replica_nodes(row, "replicas"), replies::replica_nodes(row, "learners")];
    let moves = replies::fetch_rows(&mut link, "MOVES").await.ok_or_else(silent)?;
    let status = link.request_line("ECLUSTER STATUS").await.ok_or_else(silent)?;
    let is_at_rest = buckets.iter().map(shown).eq(holders.iter().cloned())
        && moves.iter().all(|row| reply::text(reply::field(row, "step")) == "learning")
        && moves.len() == holders.iter().filter(|[_, learners]| !learners.is_empty()).count()
        && replies::is_set(&status, "ready")
        && !replies::is_set(&status, "paused")
        && reply::number(&status, "without_leader") == Some(0)
        && reply::number(&status, "quarantined") == Some(0);
    require(is_at_rest, "members", "no-rest", || {
        format!(
            "the disks have {holders:?}; n{} shows {buckets:?}, {moves:?}, {status:?}",
            machine + 1
        )
    })
}
