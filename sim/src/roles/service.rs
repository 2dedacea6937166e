//! A client that checks that appends stay available during faults.
//!
//! While a majority of a bucket's voters is up, free of faults and connected, an append through one of them must succeed within
//! [`BOUND_MS`]. So that this is tested often, the role keeps one node faulty for longer than that.
//!
//! During a change of voters, that needs a majority of both the old and the new voters. A restarted founder must also
//! reach a seed.

mod local_reads;

use futures_util::future::try_join;
use serde::{Deserialize, Serialize};
use sierradb_io::Prng;
use sierradb_protocol::Value;

use super::{ActorEnv, Script, TimedStep};
use crate::disks::{DIR, DurableView};
use crate::lane::everything::fleet::{MemberStatus, StartMode};
use crate::mutants::{Mutant, cluster_bug, server_bug};
use crate::nemesis::act::{Act, PartitionKind, ScheduledAct};
use crate::oracle::members::machine_of;
use crate::oracle::quorum::DurableFiles;
use crate::reader::read_bucket_state;
use crate::spec::RunSpec;
use crate::violation::{CheckResult, require};
use crate::workload::context::{now_ms, sleep_ms};

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    cluster_bug(3, "readwrite_ignored", "reads stay local after READWRITE", 200),
    server_bug("last_bucket_unwatched", "a reader of several remote buckets is not woken by the last one", 400),
];

/// The time allowed to detect a dead link (3 s), reconnect (1 s), elect a leader (2 s) and append.
const BOUND_MS: u64 = 8_000;

const RETRY_MS: u64 = 100;

/// One append, which is attempted until it succeeds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    /// The index of the append's partition key.
    pub key: u32,
}

pub(super) fn generate(rng: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    if spec.settings.nodes > 2 && rng.chance(3, 4) {
        let node = u8::try_from(rng.below(spec.settings.nodes.into())).unwrap_or(0);
        let (mut at_ms, for_ms) = (rng.between(2_000, 3_000), spec.settings.faults_ms);
        // The other faults seldom leave a majority healthy for `BOUND_MS`, and an early fault often hits a cluster that
        // has not started yet. So some runs are extended, and have this fault after the others.
        if rng.chance(1, 2) {
            at_ms += spec.settings.faults_ms;
            spec.settings.faults_ms = at_ms + for_ms;
        }
        let isolate =
            |how| (0..spec.machines()).map(move |peer| Act::Part { node, peer, how, for_ms });
        let acts = match rng.below(8) {
            0 => vec![Act::Power { node, down_ms: for_ms }],
            1 => vec![Act::Pause { node, for_ms }],
            2 => isolate(PartitionKind::Both).collect(),
            3 => isolate(PartitionKind::OneWay).collect(),
            4 | 5 if spec.settings.trouble == crate::config::FaultClass::Full => {
                vec![Act::Fill { node, for_ms, free_bytes: None }]
            }
            _ => vec![Act::Stall { node, for_ms }],
        };
        spec.nemesis.extend(acts.into_iter().map(|act| ScheduledAct { at_ms, act }));
    }
    let step =
        |at_ms| TimedStep { at_ms, step: Step { key: u32::try_from(rng.below(8)).unwrap_or(0) } };
    vec![(0..spec.settings.faults_ms).step_by(400).map(step).collect()]
}

pub(super) async fn run(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    try_join(append_all(env, script), local_reads::check(env)).await.map(drop)
}

async fn append_all(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    for TimedStep { at_ms, step } in script {
        env.sleep_until(*at_ms).await;
        if env.ctx.faults_ended() {
            break;
        }
        env.set_activity(format_args!("appending to key {}", step.key));
        append(env, step.key).await?;
    }
    Ok(())
}

async fn append(env: &ActorEnv, key: u32) -> CheckResult {
    let world = &env.ctx.world;
    let bucket = world.keyspace.key_at(key).partition % world.buckets;
    let (mut since_ms, mut last) = (now_ms(), None);
    for attempt in 0_usize.. {
        let healthy = healthy_majority(env, bucket, since_ms)?;
        match healthy.get(attempt % healthy.len().max(1)) {
            None if env.ctx.faults_ended() => break,
            None => since_ms = now_ms() + RETRY_MS,
            Some(_) if now_ms() >= since_ms + BOUND_MS && needs_absent_seed(env, &healthy) => {
                since_ms = now_ms() + RETRY_MS;
            }
            Some(machine) => {
                require(now_ms() < since_ms + BOUND_MS, "service", "unavailable", || {
                    format!(
                        "machines {healthy:?} were healthy since {since_ms} ms, but bucket {bucket} took no append: {last:?}"
                    )
                })?;
                if let Some(mut link) = env.connect(*machine).await {
                    last = env.append(&mut link, key, 0).await?;
                    if matches!(last, Some(Value::Map(_))) {
                        env.ctx.count("service: appends");
                        break;
                    }
                }
            }
        }
        sleep_ms(RETRY_MS).await;
    }
    Ok(())
}

/// Returns whether a restarted founder may be unable to find the other `healthy` machines, because its only seed is not
/// among them. Founders save each other's addresses only once the members have changed.
fn needs_absent_seed(env: &ActorEnv, healthy: &[usize]) -> bool {
    let fleet = env.fleet();
    let is_founder = |it: &usize| matches!(fleet.machine(*it).launch.get(), StartMode::Founder(_));
    let has_restarted = |it: &usize| fleet.machine(*it).host.boot_count() > 1;
    fleet.has_one_seed()
        && !env.spec().has_names()
        && !healthy.contains(&0)
        && healthy.iter().all(is_founder)
        && healthy.iter().any(has_restarted)
}

/// Returns the machines of the bucket's voters that have been healthy and connected since `since_ms`, or an empty list
/// if they are not a majority of each set of voters that may be in effect.
fn healthy_majority(env: &ActorEnv, bucket: u16, since_ms: u64) -> CheckResult<Vec<usize>> {
    let fleet = env.fleet();
    let mut healthy: Vec<usize> = Vec::new();
    for (voters, count) in voter_sets(env, bucket)? {
        healthy.clear();
        for voter in voters {
            let machine = fleet.machine(voter);
            let is_calm = machine.stable_since_ms().is_some_and(|it| it <= since_ms);
            let is_linked =
                healthy.iter().all(|it| fleet.partitioned_until_ms(*it, voter) <= since_ms);
            let is_reachable = fleet.client_cut_until_ms(env.number) <= since_ms;
            if is_calm && is_linked && !machine.has_bit_rot.get() && is_reachable {
                healthy.push(voter);
            }
        }
        if 2 * healthy.len() <= count {
            return Ok(Vec::new());
        }
    }
    Ok(healthy)
}

/// Returns each set of voters of `bucket` that may be in effect, oldest first, as the member machines that host an
/// intact voter and the total number of voters.
fn voter_sets(env: &ActorEnv, bucket: u16) -> CheckResult<Vec<(Vec<usize>, usize)>> {
    let (fleet, disks) = (env.fleet(), &env.ctx.world.disks);
    let mut machines = fleet.with_status(MemberStatus::Member);
    if !disks.refresh()? {
        return Ok(Vec::new());
    }
    let tracked = disks.with_members(|members| (members.latest(bucket), members.faulty));
    if let Some((latest, unsound)) = tracked {
        // The previous voters commit a change of voters. Only the next change proves that they have done so.
        let mut previous = latest.voters.clone();
        previous.retain(|id| *id != latest.changed_voter);
        if latest.changed_voter != 0 && previous.len() == latest.voters.len() {
            previous.push(latest.changed_voter);
        }
        let hosts = |voters: &Vec<u64>| {
            let is_voter =
                |node| Some(node) != unsound && voters.iter().any(|id| machine_of(*id) == node);
            let hosts = machines.iter().filter(|it| disks.node_on(**it).is_some_and(is_voter));
            (hosts.copied().collect(), voters.len())
        };
        return Ok(vec![hosts(&previous), hosts(&latest.voters)]);
    }
    machines.retain(|number| {
        let machine = fleet.machine(*number);
        let state = read_bucket_state(&DurableFiles::new(&machine.host, DIR, bucket));
        machine.launch.get() == StartMode::Single || state.is_some_and(|it| it.replica != 0)
    });
    Ok(vec![(machines, fleet.factor.get().into())])
}
