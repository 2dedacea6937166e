//! An application that reads all events with `EALL … ORDERED`, and appends causally dependent events.
//!
//! The [`writer`] and the [`reader`] run concurrently, each choosing its own nodes. The first ordered read of a cluster
//! enables its feature flags, usually during the faults. [`hidden_notes`] then checks that clients cannot see the notes that
//! the cluster writes, and [`post_fault`] runs the checks that require an idle cluster.
//! [`position_writes`] writes with positions, and [`position_reads`] reads from them.

mod hidden_notes;
mod position_reads;
mod position_writes;
mod post_fault;
mod reader;
mod writer;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::reader::Reader;
use self::writer::Writer;
use super::{ActorEnv, Script, SeededAction, TimedStep, pick, seeded_script};
use crate::mutants::{Mutant, cluster_bug, server_bug};
use crate::nemesis::act::{Act, ScheduledAct};
use crate::spec::RunSpec;
use crate::violation::{CheckResult, Violation};

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server_bug("timestamp_becomes_position", "the reply to a write takes a client's timestamp for the append time", 10),
    cluster_bug(3, "notes_counted", "DBSIZE counts the streams of notes", 5),
];

/// The number of `Chain` steps (sequences of dependent appends) and the number of read steps to run while faults are
/// injected.
const STEPS: (u64, u64) = (10, 16);

/// The number of `Travel` steps, and that of `Browse` steps.
const POSITION_STEPS: u64 = 5;

pub(super) type Step = SeededAction<Action>;

/// The actions of this role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Appends to several buckets in sequence through one node. Runs concurrently with the other steps.
    Chain,
    /// Writes with `AFTER` through changing nodes, between the `Chain` steps.
    Travel,
    /// Reads from the position of an event. Runs concurrently with the other steps.
    Browse,
    /// Polls for new events, starting shortly before the end of the log.
    Follow,
    /// Reads the next pages of a full replay of the log.
    Replay,
    /// Checks that notes (internal log records) are hidden from reads and counts.
    Probe,
    /// Waits until fault injection has ended, then replays the log with `EALL … ORDERED` on every member.
    Settle,
    /// Polls an idle cluster, once all other clients have ended.
    Idle,
    /// Reads with one node stopped, once all other clients have ended.
    Outage,
}

pub(super) fn generate(rng: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let faults_ms = spec.settings.faults_ms;
    // Add clock jumps to exercise the ordering protocol. With synchronised wall clocks, events would be ordered
    // correctly even if the protocol were broken.
    for _ in 0..rng.below(4) {
        let node = u8::try_from(rng.below(spec.machines().into())).unwrap_or(0);
        let size_ms = pick(rng, &[20, 900, 3_000, 30_000]);
        let act = Act::ClockJump { node, by_ms: if rng.chance(1, 2) { size_ms } else { -size_ms } };
        spec.nemesis.push(ScheduledAct { at_ms: rng.below(faults_ms), act });
    }
    let mut timed: Vec<_> = (0..STEPS.0).map(|_| (rng.below(faults_ms), Action::Chain)).collect();
    let first_read_ms = rng.below(faults_ms * 2 / 3 + 1);
    for _ in 0..STEPS.1 {
        let reads = [Action::Follow, Action::Follow, Action::Follow, Action::Replay, Action::Probe];
        let action = pick(rng, &super::random_subset(spec, "order", &reads));
        timed.push((rng.between(first_read_ms, faults_ms), action));
    }
    timed.sort_by_key(|(at_ms, _)| *at_ms);
    for (action, one_in) in [(Action::Settle, 1), (Action::Idle, 3), (Action::Outage, 4)] {
        timed.extend(super::draw_rare(rng, spec, one_in).then_some((faults_ms, action)));
    }
    let mut script: Script<Step> = seeded_script(rng, timed);
    // Add more clock jumps only with more than three nodes, where a node does not replicate every bucket. A node with
    // every bucket learns the other nodes' clocks from its logs, so more jumps would only hide the bug in which a new
    // leader ignores its predecessor's lease.
    if spec.settings.nodes > 3 {
        schedule_clock_jumps(rng, spec, &script);
    }
    script.extend(random_position_steps(spec, first_read_ms));
    script.sort_by_key(|it| it.at_ms);
    vec![script]
}

/// Generates the steps that use positions, from a random stream of their own.
fn random_position_steps(spec: &RunSpec, first_read_ms: u64) -> Script<Step> {
    let rng = &mut Prng::new(xxh3_64_with_seed(b"order.positions", spec.seed));
    let faults_ms = spec.settings.faults_ms;
    // The order clocks differ most right after a jump.
    let jumps = spec.nemesis.iter().filter(|it| matches!(it.act, Act::ClockJump { .. }));
    let jumps: Vec<u64> = jumps.map(|it| it.at_ms).collect();
    let mut timed = Vec::new();
    for _ in 0..POSITION_STEPS {
        let at_ms = rng.pick(&jumps).copied().unwrap_or_else(|| rng.below(faults_ms));
        timed.push((at_ms.saturating_sub(rng.below(100)), Action::Travel));
        timed.push((rng.between(first_read_ms, faults_ms), Action::Browse));
    }
    seeded_script(rng, timed)
}

/// Schedules a clock jump on a random node at the start of each `Chain` step. The other nodes soon adopt the new time,
/// so only an append right after the jump can expose an ordering bug.
fn schedule_clock_jumps(rng: &mut Prng, spec: &mut RunSpec, script: &[TimedStep<Step>]) {
    for TimedStep { at_ms, .. } in script.iter().filter(|it| it.step.action == Action::Chain) {
        let node = u8::try_from(rng.below(spec.settings.nodes.into())).unwrap_or(0);
        // Later jumps are larger, so that each usually puts its node's clock ahead of all others.
        let by_ms = i64::try_from(500 + at_ms * at_ms / 5_000).unwrap_or(0);
        spec.nemesis.push(ScheduledAct { at_ms: *at_ms, act: Act::ClockJump { node, by_ms } });
    }
}

pub(super) async fn run(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    let (mut writer, mut reader) = (Writer::new(env), Reader::new(env));
    let steps = |actions: &'static [Action]| {
        script.iter().filter(move |it| actions.contains(&it.step.action))
    };
    let writes = async {
        for TimedStep { at_ms, step } in steps(&[Action::Chain, Action::Travel]) {
            env.sleep_until(*at_ms).await;
            let rng = &mut Prng::new(step.seed);
            match step.action {
                _ if env.ctx.faults_ended() => {}
                Action::Travel => position_writes::run(env, rng).await?,
                _ => writer.append_chain(rng).await?,
            }
        }
        Ok::<_, Violation>(())
    };
    let reads = async {
        use Action::{Browse, Chain, Idle, Outage, Settle, Travel};
        let steps = script.iter().filter(|it| !matches!(it.step.action, Chain | Travel | Browse));
        for TimedStep { at_ms, step } in steps {
            env.sleep_until(*at_ms).await;
            let rng = &mut Prng::new(step.seed);
            env.set_activity(format_args!("{:?}", step.action));
            match step.action {
                _ if env.ctx.faults_ended() => break,
                Action::Follow => reader.follow(rng).await?,
                Action::Replay => reader.replay(rng).await?,
                Action::Probe => {
                    hidden_notes::check(env, env.fleet().member(rng.next_u64())).await?
                }
                Chain | Travel | Browse | Settle | Idle | Outage => {}
            }
        }
        Ok(())
    };
    let browses = async {
        for TimedStep { at_ms, step } in steps(&[Action::Browse]) {
            env.sleep_until(*at_ms).await;
            if !env.ctx.faults_ended() {
                position_reads::run(env, &mut Prng::new(step.seed)).await?;
            }
        }
        Ok(())
    };
    futures_util::future::try_join3(writes, reads, browses).await?;
    drop(writer);

    let mut is_alone = false;
    for TimedStep { step, .. } in script {
        let rng = &mut Prng::new(step.seed);
        env.set_activity(format_args!("{:?}", step.action));
        if matches!(step.action, Action::Idle | Action::Outage) && reader.is_enabled() && !is_alone
        {
            reader.disconnect();
            env.wait_for_exclusive().await;
            is_alone = true;
        }
        match step.action {
            Action::Settle => post_fault::check_all_serve(&mut reader, rng).await?,
            Action::Idle if is_alone => post_fault::poll_idle(&mut reader, rng).await?,
            Action::Outage if is_alone => post_fault::test_one_node_down(&mut reader, rng).await?,
            _ => {}
        }
    }
    Ok(())
}
