//! P23: an operator who backs up, checks and restores with the real tools, on a machine of its own.
//!
//! The operator's machine crashes, has disk errors and fills up, and its mirror is corrupted between commands. Before each
//! command, the role compares the mirror with a [`reference`] copy of the logs. From the difference it predicts the exit
//! code, the output and the files that the command must leave. [`snapshot`] compares every snapshot with the model.
//!
//! A second task sends `EBACKUP MOMENT` while a client appends to one bucket after the other ([`wire`]). In half
//! of the runs, a third task keeps a backup of its own up to date with `--follow` ([`follow`]).

mod archive;
mod archive_content;
mod back_up;
mod catalog;
mod check;
mod console;
mod corrupt;
mod embedded;
mod erasures;
mod follow;
mod long_history;
mod machine;
mod mistakes;
mod object_store;
mod operator;
mod point;
mod reference;
mod restore;
mod salvage;
mod snapshot;
mod split;
mod wire;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::corrupt::BackupMutation;
use self::machine::ToolFault;
use self::operator::Operator;
use super::{ActorEnv, Script, SeededAction, TimedStep, pick, seeded_script};
use crate::mutants::{Mutant, server_bug};
use crate::nemesis::act::{Act, ScheduledAct};
use crate::spec::RunSpec;
use crate::violation::CheckResult;
use crate::workload::context::now_ms;

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server_bug("restored_state_not_synced", "a restore does not sync the names of its state files", 20),
    server_bug("manifest_before_logs", "a partly restored directory can be opened", 20),
];

/// Steps that would begin this long after the faults have ended are skipped, so that a slow machine does not prolong the run.
const OVERTIME_MS: u64 = 8_000;

pub(super) type Step = SeededAction<Action>;

/// The actions of the simulated backup operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Runs `sierradb backup`.
    BackUp(ToolFault),
    /// Runs `sierradb backup --check`.
    Check(ToolFault),
    /// Runs `sierradb restore`, and reruns it if it was interrupted.
    Restore(ToolFault),
    /// Like `Restore`, but with `--buckets`. Runs after the last backup, which has the most notes.
    Split(ToolFault),
    /// Corrupts the backup directory or rewrites its catalog file.
    Change(BackupMutation),
    /// Runs a backup or restore on an unsuitable directory, which the tool must refuse.
    Mistake,
    /// Runs two backups and a check concurrently.
    Overlap,
    /// Corrupts both a copy of the backup directory and an embedded database, then tries to repair the copy from that
    /// database.
    Embedded,
    /// Sends `EBACKUP READ` with good and bad arguments.
    Read,
    /// Sends `EBACKUP MOMENT` while a client appends. Runs concurrently with the other steps.
    Race,
    /// Replaces the running database with a database restored from the backup.
    Refound,
    /// Backs up with `--keep`, or to object storage.
    Archive,
    /// Does the same with a separate server that has a long history.
    LongHistory,
    /// Runs `sierradb backup --follow` for a while. Runs concurrently with the other steps.
    Follow,
}

pub(super) fn generate(rng: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let faults_ms = spec.settings.faults_ms;
    let mut timed = Vec::new();
    let actions = random_actions(rng);
    let gap_ms = faults_ms / actions.len() as u64;
    let times = (1..).map(|nth| nth * gap_ms);
    timed.extend(times.zip(actions));
    if spec.settings.buckets > 1 || rng.chance(1, 4) {
        timed.extend((0..3).map(|_| (rng.below(faults_ms), Action::Race)));
    }
    if super::draw_rare(rng, spec, 5) {
        timed.push((rng.between(faults_ms / 4, faults_ms * 3 / 4), Action::Refound));
    }
    timed.sort_by_key(|(at_ms, _)| *at_ms);
    let mut script = seeded_script(rng, timed);
    let rng = &mut Prng::new(xxh3_64_with_seed(b"split", spec.seed));
    let fault = rng.pick(&ToolFault::ALL).copied().filter(|_| rng.chance(1, 2));
    let split = Action::Split(fault.unwrap_or_default());
    script.extend(seeded_script(rng, vec![(faults_ms, split)]));
    let rng = &mut Prng::new(xxh3_64_with_seed(b"archive", spec.seed));
    let added = match rng.chance(1, 2) {
        true => (1..=3).map(|nth| (nth * faults_ms / 3, Action::Archive)).collect(),
        false => vec![(0, Action::LongHistory)],
    };
    script.extend(seeded_script(rng, added));
    let rng = &mut Prng::new(xxh3_64_with_seed(b"follow", spec.seed));
    if rng.chance(1, 2) {
        let timed = (0..3).map(|nth| (nth * faults_ms / 3, Action::Follow)).collect();
        script.extend(seeded_script(rng, timed));
        // With equal clocks, a cut by time would be right even if it ignored the closed time.
        for _ in 0..rng.below(4) {
            let node = u8::try_from(rng.below(spec.machines().into())).unwrap_or(0);
            let by_ms = pick(rng, &[-30_000, -3_000, -900, 900, 3_000, 30_000]);
            let act = Act::ClockJump { node, by_ms };
            spec.nemesis.push(ScheduledAct { at_ms: rng.below(faults_ms), act });
        }
    }
    script.sort_by_key(|it| it.at_ms);
    vec![script]
}

impl Step {
    /// Whether the step runs `backup --follow`, which enables the feature `order` on a cluster.
    pub(crate) fn is_follow(&self) -> bool {
        self.action == Action::Follow
    }
}

/// Generates three to five groups of actions, each starting with a backup. Each simulation uses a random subset of the
/// machine faults and of the changes to the backup directory.
fn random_actions(rng: &mut Prng) -> Vec<Action> {
    let mishaps: Vec<_> = ToolFault::ALL.into_iter().filter(|_| rng.chance(2, 3)).collect();
    let changes: Vec<_> = BackupMutation::ALL.into_iter().filter(|_| rng.chance(1, 2)).collect();
    let fault = |rng: &mut Prng, one_in| match rng.chance(1, one_in) {
        true => rng.pick(&mishaps).copied().unwrap_or_default(),
        false => ToolFault::None,
    };
    let mut actions = Vec::new();
    for round in 0..rng.between(3, 5) {
        if rng.chance(1, 2) {
            actions.push(Action::BackUp(fault(rng, 1)));
        }
        actions.push(Action::BackUp(ToolFault::None));
        let others =
            [Action::Mistake, Action::Mistake, Action::Overlap, Action::Embedded, Action::Read];
        actions.extend(rng.pick(&others).copied());
        if round > 0 {
            for _ in 0..rng.below(4) {
                actions.extend(rng.pick(&changes).copied().map(Action::Change));
            }
        }
        if rng.chance(1, 2) {
            actions.push(Action::Check(fault(rng, 5)));
        }
        if rng.chance(3, 4) {
            actions.push(Action::Restore(fault(rng, 2)));
        }
    }
    actions
}

pub(super) async fn run(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    futures_util::future::try_join(operate(env, script), follow(env, script)).await.map(drop)
}

async fn follow(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    let mut operator = Operator::new(env);
    let mut steps = script.iter().filter(|it| it.step.is_follow()).peekable();
    while let Some(TimedStep { at_ms, step }) = steps.next() {
        env.sleep_until(*at_ms).await;
        let rng = &mut Prng::new(step.seed);
        if rng.chance(1, 4) {
            Box::pin(operator.update_archive(rng)).await?;
        }
        Box::pin(operator.follow(steps.peek().is_none(), rng)).await?;
    }
    Ok(())
}

async fn operate(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    let mut operator = Operator::new(env);
    let mut moments = Vec::new();
    let races = async {
        for TimedStep { at_ms, step } in script.iter().filter(|it| it.step.action == Action::Race) {
            env.sleep_until(*at_ms).await;
            moments.extend(wire::race_snapshots(env, &mut Prng::new(step.seed)).await?);
        }
        Ok(())
    };
    let (splits, others): (Vec<_>, Vec<_>) =
        script.iter().partition(|it| matches!(it.step.action, Action::Split(_)));
    let steps = async {
        for TimedStep { at_ms, step } in others.into_iter().filter(|it| !it.step.is_follow()) {
            env.sleep_until(*at_ms).await;
            if now_ms() < env.spec().settings.faults_ms + OVERTIME_MS {
                env.set_activity(format_args!("{:?}", step.action));
                run_action(&mut operator, step.action, &mut Prng::new(step.seed)).await?;
            }
        }
        Ok(())
    };
    futures_util::future::try_join(steps, races).await?;
    env.set_activity("taking the last backup");
    if env.spec().has_removals() && env.spec().seed % 2 == 1 {
        env.wait_until_stable().await;
        Box::pin(operator.interrupt_erasure(&mut Prng::new(env.spec().seed))).await?;
    }
    operator.take_final_backup().await?;
    moments.iter().try_for_each(|moment| operator.check_snapshot_reply(moment))?;
    for TimedStep { step, .. } in splits {
        env.set_activity(format_args!("{:?}", step.action));
        run_action(&mut operator, step.action, &mut Prng::new(step.seed)).await?;
    }
    Ok(())
}

async fn run_action(operator: &mut Operator<'_>, action: Action, rng: &mut Prng) -> CheckResult {
    match action {
        Action::BackUp(ToolFault::None)
            if operator.env.spec().has_removals() && rng.chance(1, 3) =>
        {
            Box::pin(operator.interrupt_erasure(rng)).await
        }
        Action::BackUp(fault) => Box::pin(operator.back_up(fault, rng)).await.map(drop),
        Action::Check(fault) => Box::pin(operator.run_check(fault, rng)).await,
        Action::Restore(fault) => Box::pin(operator.restore(fault, None, rng)).await,
        Action::Split(fault) => {
            let settings = &operator.env.spec().settings;
            match split::random_bucket_count(settings.buckets, settings.partitions, rng) {
                None => Ok(()),
                buckets => Box::pin(operator.restore(fault, buckets, rng)).await,
            }
        }
        Action::Change(change) => {
            operator.mutate_backup(change, rng);
            Ok(())
        }
        Action::Mistake => Box::pin(operator.test_invalid_target(rng)).await,
        Action::Overlap => Box::pin(operator.test_concurrent_runs(rng)).await,
        Action::Embedded => Box::pin(operator.repair_from_embedded(rng)).await,
        Action::Read => Box::pin(operator.test_frame_reads(rng)).await,
        Action::Refound => Box::pin(operator.restore_cluster(rng)).await,
        Action::Archive => Box::pin(operator.update_archive(rng)).await,
        Action::LongHistory => long_history::check(operator.env, rng.next_u64()),
        Action::Race | Action::Follow => Ok(()),
    }
}
