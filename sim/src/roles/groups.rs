//! An application whose workers share a consumer group, and its operator.
//!
//! Each actor has one [`group`]. Its [`worker`]s and its [`operator`] run concurrently, each as a [`client`] that picks
//! its own nodes. After the faults, [`post_fault`] processes the remaining events, and [`outage`] fills a lane with
//! parked streams. [`crate::oracle::group`] checks all replies.
//!
//! In some runs, the role adds a clean restart, reads through a deposed leader, creates a group while a leader's disk
//! stalls, or deletes and recreates its group. An isolated node must neither deliver nor acknowledge, delivery numbers
//! must rise, and replaced deliveries must be refused.

mod changes;
mod client;
mod group;
mod idle;
mod operator;
mod outage;
mod post_fault;
mod removals;
mod worker;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use self::client::Client;
use self::group::Group;
use super::{ActorEnv, Script, SeededAction, TimedStep, draw_rare, pick, seeded_script};
use crate::config::LimitMode;
use crate::lane::everything::fleet::MemberStatus;
use crate::mutants::{Mutant, cluster_bug};
use crate::nemesis::act::{Act, PartitionKind, ScheduledAct};
use crate::spec::RunSpec;
use crate::violation::{CheckResult, Violation};

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    cluster_bug(1, "retry_skips_event", "the retry of a parked stream skips an event", 20),
];

/// The number of workers. They are clients `0..WORKERS`, and client `WORKERS` is the operator.
const WORKERS: u8 = 3;
/// The number of steps that each client performs while faults are injected.
const STEPS: u64 = 16;

/// How long a node is paused: long enough for the other nodes to elect new leaders and for the paused node's batch
/// leases to expire.
const PAUSE_MS: u64 = 5_000;

pub(super) type Step = SeededAction<Action>;

/// The actions of this role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// The client with this number processes a batch, or inspects the group if it is the operator. Clients run
    /// concurrently.
    Client(u8),
    /// An extra worker reads a batch from the machine with this number, and never acknowledges the batch.
    Visit(u8),
    /// An extra worker creates the group `FROM LATEST` through the machine with this number, during an append.
    CreateLatest(u8),
    /// Waits for the faults to end, then processes batches until every event is done or parked.
    Drain,
    /// Retries all parked streams, then processes batches until no stream is parked.
    RetryAll,
    /// Deletes the group, and creates another one with its name.
    Recreate,
    /// The extra worker shortens the lease through the machine with this number.
    Shorten(u8),
    /// The operator moves the group.
    Seek,
    /// Leaves another group idle, and crashes a server.
    Idle,
    /// Fails the events of another group until it has no room for more parked streams.
    Outage,
    /// Reads from the groups that the model has lost track of.
    ReadAbandoned,
    /// Like `CreateLatest` and `Drain`, on an idle cluster whose nodes stall in turn.
    CreateDuringStalls,
    /// Runs groups beside retention, trims and erasures on a separate server.
    Removals,
}

pub(super) fn generate(rng: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let mut visits =
        if draw_rare(rng, spec, 3) { schedule_handover(rng, spec) } else { Vec::new() };
    let actors = if rng.chance(1, 5) { 2 } else { 1 };
    if spec.settings.nodes > 2 && draw_rare(rng, spec, 4) {
        visits.extend(schedule_stale_leader(rng, spec));
    }
    let mut scripts: Vec<_> =
        (0..actors).map(|_| build_script(rng, spec, std::mem::take(&mut visits))).collect();
    if spec.settings.nodes > 2 && spec.settings.buckets > 1 && rng.chance(2, 3) {
        scripts.push(create_during_stall(rng, spec));
    }
    let mut removals_rng = Prng::new(spec.seed ^ 0x686f_6c64);
    for script in scripts.iter_mut().take(actors) {
        let at_ms = spec.settings.faults_ms;
        let steps =
            seeded_script(rng, vec![(at_ms, Action::Outage), (at_ms, Action::ReadAbandoned)]);
        let drain = script.iter().position(|it| it.step.action == Action::Drain).unwrap_or(0);
        let rest = script.split_off(drain + 1);
        script.extend(seeded_script(&mut removals_rng, vec![(at_ms, Action::Removals)]));
        script.extend(steps.into_iter().chain(rest));
    }
    if spec.settings.is_focused && rng.chance(7, 8) {
        spec.lower_limits(LimitMode::Least);
    }
    scripts
}

/// Makes one node lead the buckets, and then stalls their files. Returns a script that creates a group meanwhile.
/// Bucket 0 keeps working, because it stores the definitions of groups.
fn create_during_stall(rng: &mut Prng, spec: &mut RunSpec) -> Script<Step> {
    let nodes = spec.settings.nodes;
    let node = u8::try_from(rng.below(nodes.into())).unwrap_or(0);
    let at_ms = rng.between(4_000, 10_000);
    for bucket in 1..spec.settings.buckets {
        spec.nemesis.extend([
            ScheduledAct { at_ms: at_ms - 1_000, act: Act::HandOver { node, bucket } },
            ScheduledAct { at_ms, act: Act::StallBucket { node, bucket, for_ms: 1_000 } },
        ]);
    }
    let create = (at_ms, Action::CreateLatest((node + 1) % nodes));
    let end_ms = spec.settings.faults_ms;
    seeded_script(rng, vec![create, (end_ms, Action::Drain), (end_ms, Action::CreateDuringStalls)])
}

/// Stops a node cleanly so that it hands its groups over, and sometimes crashes it afterwards. Returns actions that
/// take a lease just before each restart, and compete for its partition just after.
fn schedule_handover(rng: &mut Prng, spec: &mut RunSpec) -> Vec<(u64, Action)> {
    let faults_ms = spec.settings.faults_ms;
    let node = u8::try_from(rng.below(spec.settings.nodes.into())).unwrap_or(0);
    let stop_ms = rng.between(faults_ms / 6, faults_ms / 2);
    spec.nemesis.push(ScheduledAct { at_ms: stop_ms, act: Act::Stop { node, down_ms: 50 } });
    let crash_ms = stop_ms + rng.below(faults_ms / 3 + 1);
    let crash = ScheduledAct { at_ms: crash_ms, act: Act::Kill { node, down_ms: 50 } };
    spec.nemesis.extend(rng.chance(2, 3).then_some(crash));
    let around = |at_ms: u64| {
        let rivals =
            (0..WORKERS).flat_map(move |it| [100, 200].map(|ms| (at_ms + ms, Action::Client(it))));
        rivals.chain([(at_ms.saturating_sub(150), Action::Visit(node))])
    };
    let shorten = (crash_ms.saturating_sub(100), Action::Shorten(node));
    let later_rivals = (0..WORKERS).map(|it| (crash_ms + 700, Action::Client(it)));
    let shortening = rng.chance(1, 2).then(|| later_rivals.chain([shorten]));
    around(stop_ms).chain(around(crash_ms)).chain(shortening.into_iter().flatten()).collect()
}

/// Schedules a node to be isolated and then paused, so that it resumes as a deposed leader. Returns `Visit` actions that
/// read from the node just before and after the pause.
fn schedule_stale_leader(rng: &mut Prng, spec: &mut RunSpec) -> Vec<(u64, Action)> {
    let node = u8::try_from(rng.below(spec.settings.nodes.into())).unwrap_or(0);
    let at_ms = rng.between(3_000, 6_000);
    let part = |peer| Act::Part { node, peer, how: PartitionKind::Both, for_ms: PAUSE_MS + 1_000 };
    let parts = (0..spec.settings.nodes).map(part);
    spec.nemesis.extend(parts.map(|act| ScheduledAct { at_ms: at_ms - 200, act }));
    spec.nemesis.push(ScheduledAct { at_ms, act: Act::Pause { node, for_ms: PAUSE_MS } });
    let times = [at_ms - pick(rng, &[500, 180]), at_ms + PAUSE_MS, at_ms + PAUSE_MS + 200];
    times.map(|ms| (ms, Action::Visit(node))).into()
}

fn build_script(rng: &mut Prng, spec: &RunSpec, mut timed: Vec<(u64, Action)>) -> Script<Step> {
    let faults_ms = spec.settings.faults_ms;
    timed.push((0, Action::Client(WORKERS)));
    for client in 0..=WORKERS {
        timed.extend((0..STEPS).map(|_| (rng.below(faults_ms), Action::Client(client))));
    }
    let seek =
        draw_rare(rng, spec, 4).then(|| (rng.between(faults_ms * 3 / 4, faults_ms), Action::Seek));
    timed.extend(seek);
    timed.sort_by_key(|(at_ms, _)| *at_ms);
    for (action, one_in) in
        [(Action::Drain, 1), (Action::RetryAll, 2), (Action::Recreate, 4), (Action::Idle, 8)]
    {
        timed.extend(rng.chance(1, one_in).then_some((faults_ms, action)));
    }
    seeded_script(rng, timed)
}

pub(super) async fn run(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    let group = Group::new(env);
    let during_faults = async |number: u8| {
        let mut client = Client::new(&group, 2 + 3 * usize::from(number));
        let is_own = |it: &&TimedStep<Step>| match it.step.action {
            Action::Visit(_) | Action::CreateLatest(_) | Action::Shorten(_) => number > WORKERS,
            Action::Seek => number == WORKERS,
            action => action == Action::Client(number),
        };
        for TimedStep { at_ms, step } in script.iter().filter(is_own) {
            env.sleep_until(*at_ms).await;
            let rng = &mut Prng::new(step.seed);
            if let Action::Visit(machine)
            | Action::CreateLatest(machine)
            | Action::Shorten(machine) = step.action
            {
                let is_member =
                    env.fleet().machine(machine.into()).status.get() == MemberStatus::Member;
                client.link = if is_member { env.connect(machine.into()).await } else { None };
            }
            match step.action {
                _ if env.ctx.faults_ended() => break,
                Action::CreateLatest(_) => client.create_latest(rng).await?,
                _ if !client.ensure_group(rng).await? => {}
                Action::Seek => client.seek(rng).await?,
                Action::Shorten(_) => drop(client.update("LEASE 400").await?),
                Action::Client(WORKERS) => client.run_operator_step(rng).await?,
                Action::Client(_) => client.run_worker_step(rng).await?,
                _ => drop(client.read_batch("").await?),
            }
        }
        Ok::<_, Violation>(())
    };
    futures_util::future::try_join_all((0..=WORKERS + 1).map(during_faults)).await?;

    let mut client = Client::new(&group, 200);
    client.apply_seek_to_model().await;
    for TimedStep { step, .. } in script {
        let rng = &mut Prng::new(step.seed);
        env.set_activity(format_args!("{:?}", step.action));
        match step.action {
            Action::Client(_) | Action::Visit(_) | Action::CreateLatest(_) => continue,
            Action::Shorten(_) | Action::Seek => continue,
            Action::Removals => removals::check(env, step.seed)?,
            Action::Outage => outage::check(env, rng).await?,
            Action::ReadAbandoned => {
                for name in group.abandoned.take() {
                    post_fault::check_abandoned(env, &name, rng).await?;
                }
            }
            Action::CreateDuringStalls => client.create_during_stalls(rng).await?,
            Action::Idle => idle::check(env, rng).await?,
            Action::Recreate if !client.delete(rng).await? => break,
            action => client.drain(action == Action::RetryAll, rng).await?,
        }
    }
    Ok(())
}
