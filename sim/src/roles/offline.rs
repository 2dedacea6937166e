//! An operator who verifies, repairs, exports and recovers data directories.
//!
//! The operator copies the data directories of one or more servers to another machine (`test_bench`). The tools must report
//! no corruption in the intact copies (`node`), and `recover` must turn a cluster's directories into a single server
//! (`recover`). The operator then adds events to the copy (`database`) and tests the tools on it in rounds. Each round
//! corrupts the copy at random places (`corrupt`). The tools must notice, and keep the events that are still intact
//! (`corruption_case`). What they print is not modelled.
//!
//! Some runs also recover the simulated cluster itself: all servers stop, some are lost, and the others join the
//! recovered node.

mod check;
mod corrupt;
mod corruption_case;
mod database;
mod directory;
mod export;
mod foreign_files;
mod forge;
mod formats;
mod index_pages;
mod manifest;
mod node;
mod preview;
mod recover;
mod recovery_model;
mod removals;
mod repair;
mod scenario;
mod test_bench;
mod verify;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use self::directory::{Directory, to_u64, to_usize};
use self::formats::Log;
use self::node::{ClusterFile, NodeCopy};
use self::test_bench::TestBench;
use super::{ActorEnv, Script, TimedStep, pick};
use crate::config::FaultClass;
use crate::disks::DIR;
use crate::lane::everything::fleet::{MemberStatus, StopMode};
use crate::mutants::{Mutant, server_bug};
use crate::oracle::ledger::OpOutcome;
use crate::spec::RunSpec;
use crate::violation::CheckResult;

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server_bug("verify_ignores_ends", "`verify` does not notice that the end of a log is missing", 40),
];

/// Directories with more bytes than this are too expensive to copy.
const MAX_DIRECTORY_BYTES: usize = 3 << 20;

const MAX_OLDER_COPIES: usize = 5;

/// One step of this role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// Copies the directories of all servers, to pass them to `recover` later as outdated copies.
    KeepCopies,
    /// Copies the directories of some servers, and tests the offline tools on the copies.
    Drill {
        /// The seed for choosing the servers and for all other random choices of this step.
        seed: u64,
        /// Whether the first server is shut down for the copy. Otherwise it is copied as a crash would leave it.
        stops: bool,
        /// The number of times that the copy is corrupted and repaired.
        rounds: u8,
    },
    /// Stops all servers, treats some as permanently lost, and recovers the cluster from the others.
    Recover {
        /// The seed for choosing the surviving nodes and for all other random choices of this step.
        seed: u64,
    },
}

pub(super) fn generate(rng: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let faults_ms = spec.settings.faults_ms;
    let mut script =
        vec![TimedStep { at_ms: rng.below(faults_ms / 2 + 1), step: Step::KeepCopies }];
    for rounds in [0, 8] {
        let step = Step::Drill { seed: rng.next_u64(), stops: rng.chance(1, 4), rounds };
        script.push(TimedStep { at_ms: rng.between(faults_ms / 4, faults_ms), step });
    }
    if super::draw_rare(rng, spec, 4) {
        let step = Step::Recover { seed: rng.next_u64() };
        script.push(TimedStep { at_ms: rng.between(faults_ms / 4, faults_ms * 3 / 4), step });
    }
    script.sort_by_key(|timed| timed.at_ms);
    vec![script]
}

pub(super) async fn run(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    let mut older = Vec::new();
    for TimedStep { at_ms, step } in script {
        env.sleep_until(*at_ms).await;
        env.set_activity(format_args!("{step:?}"));
        match *step {
            Step::KeepCopies => {
                let members = env.members().into_iter();
                let copies = members.filter_map(|machine| copy_directory(env, machine));
                older = copies.take(MAX_OLDER_COPIES).map(|node| node.directory).collect();
            }
            Step::Drill { seed, stops, rounds } => {
                let nodes = copy_random_members(env, &mut Prng::new(seed), stops).await;
                run_on_bench(env, seed, async |bench| scenario::run(bench, &nodes, rounds).await)?;
            }
            Step::Recover { seed } => recover_cluster(env, seed).await?,
        }
    }
    if env.spec().has_removals() { repair_redacted(env, older).await } else { Ok(()) }
}

/// Once fault injection has ended, tests repairing a cluster node's redacted frame from directory copies made before
/// the frame's event was erased.
async fn repair_redacted(env: &ActorEnv, mut older: Vec<Directory>) -> CheckResult {
    let sound_copy = || {
        let node = copy_directory(env, env.fleet().member(0)).filter(|it| !it.may_be_corrupt)?;
        ClusterFile::read(&node.directory).map(|_| node.directory)
    };
    older.extend(sound_copy());
    env.wait_until_stable().await;
    let Some(own) = sound_copy() else { return Ok(()) };
    run_on_bench(env, env.spec().seed, async |bench| {
        for older in &older {
            removals::repair_from_older(bench, &own, older).await?;
        }
        Ok(())
    })
}

/// Runs `work` on the operator's machine, and adds its counters and trace hash to the simulation's report and trace.
fn run_on_bench<T: Send>(
    env: &ActorEnv,
    seed: u64,
    work: impl AsyncFnOnce(&mut TestBench) -> CheckResult<T> + Send,
) -> CheckResult<T> {
    let finished = test_bench::run(seed, &env.host.config().mutants, work);
    for (name, count) in finished.counts {
        (0..count).for_each(|_| env.ctx.count(name));
    }
    let hash = u64::try_from(finished.trace_hash >> 64).unwrap_or(0);
    env.trace_event("op.offline", &[("hash", hash)]);
    finished.result
}

/// Copies the data directory of a machine, if it has a database that is not too large.
fn copy_directory(env: &ActorEnv, machine: usize) -> Option<NodeCopy> {
    let machine = env.fleet().machine(machine);
    let directory = Directory::read(&machine.host, DIR);
    let may_be_corrupt =
        env.spec().settings.trouble == FaultClass::Rot || machine.has_bit_rot.get();
    let is_usable = formats::ManifestSizes::read(&directory).buckets > 0
        && directory.size() <= MAX_DIRECTORY_BYTES;
    is_usable.then_some(NodeCopy { directory, may_be_corrupt })
}

/// Returns up to three randomly chosen members in random order, and at least one if the cluster has any.
fn random_members(env: &ActorEnv, rng: &mut Prng) -> Vec<usize> {
    let mut members = env.members();
    members.sort_by_cached_key(|_| rng.next_u64());
    members.truncate(to_usize(pick(rng, &[1, 2, 2, 3, 3])));
    members
}

async fn copy_random_members(env: &ActorEnv, rng: &mut Prng, stops: bool) -> Vec<NodeCopy> {
    let members = random_members(env, rng);
    let copy_all = || members.iter().filter_map(|machine| copy_directory(env, *machine)).collect();
    let Some(first) = members.first().map(|it| env.fleet().machine(*it)).filter(|_| stops) else {
        return copy_all();
    };
    let _turn = env.fleet().lock_servers().await;
    if env.ctx.faults_ended() || !first.is_serving() || first.status.get() != MemberStatus::Member {
        return copy_all();
    }
    first.stop(StopMode::Shutdown).await;
    let nodes = copy_all();
    first.start();
    nodes
}

/// Stops the cluster and recovers it from a random subset of its members, discarding the other members' data.
async fn recover_cluster(env: &ActorEnv, seed: u64) -> CheckResult {
    let is_member = |node: NodeCopy| ClusterFile::read(&node.directory).is_some();
    if !copy_directory(env, env.fleet().member(0)).is_some_and(is_member) {
        return Ok(());
    }
    let Some(halted) = env.halt_all().await? else { return Ok(()) };
    let mut rng = Prng::new(seed);
    let survivors = random_members(env, &mut rng);
    let nodes: Vec<NodeCopy> =
        survivors.iter().filter_map(|machine| copy_directory(env, *machine)).collect();
    let recovered =
        run_on_bench(env, seed, async |bench| scenario::recover(bench, &nodes, false).await)?;
    let recovered = recovered.filter(|directory| agrees_with_clients(env, directory));
    let (Some(directory), Some(first)) = (recovered, survivors.first()) else {
        halted.resume();
        return Ok(());
    };
    let machine = env.fleet().machine(*first);
    machine.wipe();
    directory.write(&machine.host, DIR);
    env.ctx.count("offline-real-recoveries");
    let others = to_u64(env.fleet().machines.len()) - 1;
    halted.start_new_cluster(*first, to_usize(rng.between(others.min(1), others.min(3)))).await
}

/// Returns whether the recovered log is consistent with the replies that clients received. Recovery keeps uncommitted
/// entries, whose events the lost nodes may have rejected or stored at other positions. The client model cannot
/// represent such a log.
fn agrees_with_clients(env: &ActorEnv, directory: &Directory) -> bool {
    let ledger = env.ctx.world.ledger.borrow();
    Log::read_all(directory).iter().flat_map(Log::events).all(|event| {
        match ledger.position(event.id) {
            Some(place) => (place.sequence, place.version) == (event.sequence, event.version),
            None => ledger
                .submissions_of(event.id)
                .iter()
                .all(|(op, _)| ledger.op(*op).outcome != OpOutcome::Refused),
        }
    })
}
