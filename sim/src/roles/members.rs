//! An operator who adds, drains, removes and replaces nodes, and who makes mistakes.
//!
//! The [`operator`] records the node states requested by its acknowledged `ECLUSTER` commands (orders). After the
//! faults, the cluster must [converge](convergence) on exactly those states. Unsafe or invalid commands must be rejected, and safe
//! commands accepted. [`losses`] destroys disks and machines, and [`directory_copies`] starts servers on directories that the
//! cluster must refuse. [`era`] rebuilds the cluster after a restore or a recovery. [`zones`] changes and
//! cuts off zones, [`addresses`] moves nodes to other addresses, and [`names`] gives all nodes one command line.
//!
//! A quarter of the runs have zones, and another quarter names. One in fifty has nine nodes and only this role, and
//! cuts off a zone after its moves. No empty or restored node may become a second database, and `/caught-up` may pass
//! only once a node votes again.

mod addresses;
mod commands;
mod convergence;
mod directory_copies;
mod era;
mod joins;
mod losses;
mod names;
mod operator;
mod replies;
mod zones;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

pub(super) use self::era::{OldClientState, rebuild_cluster};
use self::operator::Operator;
use super::{ActorEnv, Script, TimedStep, draw_rare, pick};
use crate::mutants::{Mutant, cluster_bug, server_bug};
use crate::spec::{LARGE_NODES, RunSpec};
use crate::violation::CheckResult;

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    cluster_bug(LARGE_NODES, "lost_zone_recreated", "the replicas of a lost zone are recreated in the other two", 20),
    Mutant { beside: Some(super::RoleKind::Backup), ..server_bug("late_cursor_accepted", "a cursor that has seen discarded events is accepted after a restore", 200) },
];

/// One action of the operator. `node` and `via` are indexes into the current members, modulo their count.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Step {
    /// Starts `count` spare machines that join through member `via`. A single-node server first restarts as a cluster
    /// with replication factor `factor`.
    Join { via: u8, count: u8, factor: u8 },
    /// Starts a joining node, and kills and wipes it after `after_ms`.
    AbandonJoin { via: u8, after_ms: u64 },
    /// Starts a node that has the wrong cluster name.
    JoinOtherCluster { via: u8 },
    /// Sends one membership command, or two concurrently as two operators would.
    Orders { orders: Vec<NodeCommand> },
    /// Sends invalid `ECLUSTER` commands.
    Nonsense { via: u8 },
    /// Pauses replica moves, sends the membership command `order`, and resumes moves after `for_ms`.
    Pause { order: NodeCommand, for_ms: u64 },
    /// Makes `node` the leader of `bucket`.
    Transfer { via: u8, bucket: u16, node: u8 },
    /// Wipes the disk of `node`, restarts it with the same command line, and replaces it. If it `moves`, it returns at
    /// a new address.
    LoseDisk {
        node: u8,
        via: u8,
        old_disk_returns: bool,
        #[serde(default)]
        moves: bool,
    },
    /// Restarts `count` members from `node` on, which pass their cluster addresses on in a circle. Unless this is a pure
    /// swap, a new address takes the place of one of them.
    ChangeAddresses { node: u8, count: u8, is_swap: bool },
    /// Starts a spare machine as a first node, with the members as its seeds.
    StartEmptyFirst,
    /// Deletes the state file of one replica, or its whole folder.
    LoseReplica { node: u8, bucket: u16, is_whole: bool },
    /// Permanently powers off `node`. The operator removes the node, unless the cluster replaces dead nodes
    /// automatically.
    LoseMachine { node: u8, via: u8 },
    /// Starts a server on a copy of a node's disk: while the original runs or, if `is_older`, after the original has
    /// advanced and stopped.
    StartCopy { node: u8, is_older: bool },
    /// Rolls one of three nodes back to a disk snapshot while a second node is down, so that the third node has
    /// committed events that the other two lack.
    Diverge { node: u8, key: u32 },
    /// Restarts `node` in the zone with this number.
    ChangeZone { node: u8, zone: u8 },
    /// Cuts the zone of `node` off from the other zones, once all moves have finished. It ends the script.
    LoseZone { node: u8 },
}

/// An `ECLUSTER KEEP`, `DRAIN` or `REMOVE` command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeCommand {
    /// The subcommand.
    pub verb: TargetState,
    /// The member that the command applies to.
    pub node: u8,
    /// The member that receives the command.
    pub via: u8,
}

/// The requested state of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TargetState {
    /// The node holds its share of the replicas.
    #[default]
    Keep,
    /// The node holds no replica.
    Drain,
    /// The node leaves the cluster.
    Remove,
}

fn random_index(rng: &mut Prng) -> u8 {
    u8::try_from(rng.below(60)).unwrap_or(0)
}

fn random_command(rng: &mut Prng, node: u8) -> NodeCommand {
    let verbs = [TargetState::Drain, TargetState::Drain, TargetState::Keep, TargetState::Remove];
    NodeCommand { verb: pick(rng, &verbs), node, via: random_index(rng) }
}

pub(super) fn generate(rng: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    if spec.settings.nodes == LARGE_NODES {
        return vec![zones::generate_outage(rng, spec)];
    }
    let mut script = random_changes(rng, spec);
    zones::assign_zones(&mut script, spec);
    addresses::add_steps(&mut script, spec);
    names::assign_names(spec);
    vec![script]
}

fn random_changes(rng: &mut Prng, spec: &mut RunSpec) -> Script<Step> {
    let (is_single, settings) = (spec.settings.nodes == 1, &mut spec.settings);
    let joiners = if is_single { rng.pick(&[1, 2, 2, 2, 3, 3]) } else { rng.pick(&[0, 1, 1, 2]) };
    let joiners = joiners.copied().unwrap_or(1).min(6 - settings.nodes);
    settings.spares = joiners + 1;
    let optional = [
        ("cluster.replace_after_ms", "3000", 4),
        ("replication.copy_bytes_per_second", "1048576", 3),
        ("cluster.name", "'orders'", 3),
    ];
    for (key, value, one_in) in optional {
        if draw_rare(rng, spec, one_in) {
            spec.settings.extra.insert(key.to_owned(), value.to_owned());
        }
    }
    let (faults_ms, mut script, mut at_ms) =
        (spec.settings.faults_ms, Vec::new(), rng.below(3_000));
    let factor = pick(rng, &[3, 3, 3, 3, 3, 1, 2, 5]);
    let at_once = if rng.chance(1, 2) { joiners.max(1) } else { 1 };
    for _ in 0..joiners / at_once {
        let step = Step::Join { via: random_index(rng), count: at_once, factor };
        script.push(TimedStep { at_ms, step });
        at_ms += rng.below(2_000);
    }
    let (kinds, favourite) = (rng.next_u64(), random_index(rng));
    for _ in 0..rng.between(2, 8) {
        at_ms += rng.below(2_500);
        script.extend(random_step(rng, kinds, favourite).map(|step| TimedStep { at_ms, step }));
    }
    let (node, key) = (random_index(rng), random_index(rng).into());
    let last = match rng.below(8) {
        0 | 1 => Step::StartCopy { node, is_older: rng.chance(1, 2) },
        2 | 3 => Step::Diverge { node, key },
        4 => Step::LoseDisk {
            node: 0,
            via: random_index(rng),
            old_disk_returns: false,
            moves: false,
        },
        5 => Step::Pause { order: random_command(rng, node), for_ms: 3_000 },
        6 => Step::Transfer { via: random_index(rng), bucket: random_index(rng).into(), node },
        _ => return script,
    };
    script.push(TimedStep { at_ms: at_ms.max(faults_ms), step: last });
    script
}

/// Generates a random step of a kind enabled in the bit mask `kinds`. Most steps target the node `favourite`, so that
/// later commands often undo earlier commands.
fn random_step(rng: &mut Prng, kinds: u64, favourite: u8) -> Option<Step> {
    let kind = (0..8).map(|_| rng.below(14)).find(|kind| kinds & (1 << kind) != 0)?;
    let (via, node) =
        (random_index(rng), if rng.chance(2, 3) { favourite } else { random_index(rng) });
    let (first, bucket) = (random_command(rng, node), random_index(rng).into());
    Some(match kind {
        0..=3 => Step::Orders { orders: vec![first] },
        4 => Step::Orders { orders: vec![first, NodeCommand { via, ..first }] },
        5 => Step::Orders { orders: vec![first, random_command(rng, node + 1)] },
        6 => Step::Nonsense { via },
        7 => Step::Pause { order: first, for_ms: rng.between(200, 3_000) },
        8 => Step::Transfer { via, bucket, node },
        9 => Step::LoseDisk { node, via, old_disk_returns: rng.chance(1, 2), moves: false },
        10 => Step::LoseReplica { node, bucket, is_whole: rng.chance(1, 2) },
        11 => Step::LoseMachine { node, via },
        12 => Step::JoinOtherCluster { via },
        _ => Step::AbandonJoin { via, after_ms: rng.below(600) },
    })
}

pub(super) async fn run(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    let mut operator = Operator::new(env);
    if (env.has_fast_replacement() || env.spec().has_zones() || env.spec().has_names())
        && operator.is_cluster()
    {
        operator.begin_changes().await?; // the cluster may change by itself
    }
    for TimedStep { at_ms, step } in script {
        env.sleep_until(*at_ms).await;
        env.set_activity(format_args!("{step:?}"));
        if let Step::Diverge { node, key } = step {
            operator.finish().await?;
            env.wait_for_exclusive().await;
            return directory_copies::test_divergence(&mut operator, *node, *key).await;
        }
        if let Step::LoseZone { node } = step {
            operator.finish().await?;
            env.wait_for_exclusive().await;
            return zones::test_outage(&mut operator, *node).await;
        }
        let has_spare_voter = env.fleet().factor.get() > 2 && operator.dead.is_none();
        if matches!(step, Step::StartCopy { is_older: true, .. }) && !has_spare_voter {
            // This step stops the original node, which leaves buckets without a majority. Wait for the other clients to
            // finish first, because they expect replies once the faults have ended.
            operator.finish().await?;
            env.wait_for_exclusive().await;
        }
        if *step == Step::StartEmptyFirst {
            operator.finish().await?; // frees the spare machine that holds an old disk
        }
        let _turn = operator.lock_servers().await?;
        if *at_ms >= env.spec().settings.faults_ms {
            operator.await_convergence().await?;
        }
        run_step(&mut operator, step).await?;
    }
    operator.finish().await
}

async fn run_step(operator: &mut Operator<'_>, step: &Step) -> CheckResult {
    match *step {
        Step::Join { via, count, factor } => joins::join(operator, via, count, factor).await,
        Step::AbandonJoin { via, after_ms } => joins::abort_join(operator, via, after_ms).await,
        Step::JoinOtherCluster { via } => joins::join_with_wrong_name(operator, via).await,
        Step::Orders { ref orders } => commands::send_non_conflicting(operator, orders).await,
        Step::Nonsense { via } => commands::send_invalid(operator, via).await,
        Step::Pause { order, for_ms } => commands::test_paused_moves(operator, order, for_ms).await,
        Step::Transfer { via, bucket, node } => {
            commands::transfer_leadership(operator, via, bucket, node).await
        }
        Step::LoseDisk { node, via, old_disk_returns, moves } => {
            losses::destroy_disk(operator, node, via, losses::DiskLoss { old_disk_returns, moves })
                .await
        }
        Step::LoseReplica { node, bucket, is_whole } => {
            losses::destroy_replica(operator, node, bucket, is_whole).await
        }
        Step::LoseMachine { node, via } => losses::destroy_machine(operator, node, via).await,
        Step::StartCopy { node, is_older } => {
            directory_copies::start_on_copy(operator, node, is_older).await
        }
        Step::ChangeAddresses { node, count, is_swap } => {
            addresses::change(operator, node, count, is_swap).await
        }
        Step::StartEmptyFirst => addresses::start_empty_first(operator).await,
        Step::ChangeZone { node, zone } => zones::change_zone(operator, node, zone).await,
        Step::Diverge { .. } | Step::LoseZone { .. } => Ok(()),
    }
}
