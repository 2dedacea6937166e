//! Administrators who change the same users through different nodes at the same time.
//!
//! An [`operator`] sends `ACL SHARE` unless the database shares its users automatically. The administrators then send
//! [`changes`], while [`poller`] reads the users of every machine, from the moment that it starts serving. After the
//! faults, [`post_fault`] compares all nodes with each other and with the log. [`crate::oracle::shared_users`] checks the
//! observed users.

mod changes;
mod operator;
mod poller;
mod post_fault;

use futures_util::future::{try_join_all, try_join3};
use sierradb_io::Prng;

pub(super) use self::changes::{SentChange, request};
pub(in crate::roles) use self::operator::begin_era;
use super::{Step, StepKind};
use crate::config::FaultClass;
use crate::disks::DIR;
use crate::nemesis::act::{Act, CrashTrigger, DiskFailure, ScheduledAct};
use crate::roles::{ActorEnv, Script, TimedStep, pick, to_usize};
use crate::spec::{RunSpec, Settings};
use crate::violation::{CheckResult, Violation};

const ADMINS: u8 = 3;

/// The maximum number of times that the administrators concurrently change a user while faults are injected.
const ROUNDS: u64 = 16;

const FILE: &str = "users.acl";

pub(super) fn generate(rng: &mut Prng, spec: &mut RunSpec) -> Script<Step> {
    let (faults_ms, aims) = (spec.settings.faults_ms, rng.chance(1, 2));
    let mut timed =
        vec![(0, StepKind::Watch, 0), (rng.below(faults_ms / 4 + 1), StepKind::Upgrade, 0)];
    for _ in 0..rng.between(ROUNDS / 2, ROUNDS) {
        let (at_ms, first) = (rng.below(faults_ms), rng.below(60));
        let user = to_usize(rng.below(4));
        for admin in 0..ADMINS {
            let change = (at_ms, StepKind::Race { admin, user }, first + u64::from(admin));
            timed.extend(rng.chance(3, 4).then_some(change));
        }
        if aims && rng.chance(1, 5) {
            let act = targeted_fault(rng, &spec.settings, first);
            spec.nemesis.push(ScheduledAct { at_ms, act });
        }
    }
    timed.push((faults_ms, StepKind::Agree, 0));
    let step = |(at_ms, kind, member)| TimedStep {
        at_ms,
        step: Step { kind, member, seed: rng.next_u64() >> 12 },
    };
    timed.into_iter().map(step).collect()
}

/// Returns a random crash or disk error that is likely to occur between logging a user change and writing the users
/// file.
fn targeted_fault(rng: &mut Prng, settings: &Settings, member: u64) -> Act {
    let node = u8::try_from(member % u64::from(settings.nodes)).unwrap_or(0);
    if settings.trouble == FaultClass::Errors {
        let how = pick(rng, &[DiskFailure::Write, DiskFailure::Sync]);
        return Act::Fail { node, how, suffix: format!("{FILE}.tmp"), after: rng.below(2) };
    }
    let point = CrashTrigger::Operation(rng.between(1, 24));
    Act::Crash { node, point, power: rng.chance(2, 3), down_ms: rng.between(30, 300) }
}

/// Runs the steps of `script` that concern sharing.
pub(super) async fn run(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    let find = |kind| script.iter().find(|it| it.step.kind == kind);
    let upgrade = async {
        let Some(TimedStep { at_ms, step }) = find(StepKind::Upgrade) else { return Ok(None) };
        env.sleep_until(*at_ms).await;
        operator::upgrade(env, &mut Prng::new(step.seed)).await
    };
    let administer = async |own: u8| {
        for TimedStep { at_ms, step } in script {
            if let StepKind::Race { admin, user } = step.kind
                && admin == own
            {
                env.sleep_until(*at_ms).await;
                if env.ctx.faults_ended() {
                    break;
                }
                changes::send_random(env, step.member, user, &mut Prng::new(step.seed)).await?;
            }
        }
        Ok::<_, Violation>(())
    };
    env.set_activity("changing shared users");
    operator::init_model(env);
    let admins = try_join_all((0..ADMINS).map(administer));
    let watched = find(StepKind::Watch).map_or(0, |_| env.fleet().machines.len());
    let watchers = try_join_all((0..watched).map(|it| poller::poll_users(env, it)));
    let (upgrade, ..) = try_join3(upgrade, admins, watchers).await?;
    let Some(TimedStep { step, .. }) = find(StepKind::Agree) else { return Ok(()) };
    env.wait_for_exclusive().await;
    env.set_activity("comparing the shared users");
    post_fault::run(env, upgrade, &mut Prng::new(step.seed)).await
}

fn read_file(env: &ActorEnv, machine: usize, name: &str) -> Option<String> {
    let bytes = env.fleet().machine(machine).host.current_image(format!("{DIR}/{name}"))?;
    Some(String::from_utf8_lossy(&bytes).into_owned())
}
