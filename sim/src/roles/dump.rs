//! Two operators who run the real tools beside writers: one runs `sierradb dump`, and the other `sierradb import`.
//!
//! [`export`] and [`import`] compare the results with the durable log. [`process`] runs a tool, and appends meanwhile.

mod export;
mod import;
mod process;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use super::{ActorEnv, Script, SeededAction, TimedStep, seeded_script};
use crate::mutants::{Mutant, server_bug};
use crate::spec::RunSpec;
use crate::violation::CheckResult;

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server_bug("dump_cut_at_each_end", "an ordered dump cuts each partition at its own end", 20),
    server_bug("import_pipelines_stream", "an import without versions pipelines the appends to one stream", 20),
];

/// The number of runs of each tool during the faults. One more follows them.
const RUNS: [(Action, u64); 2] = [(Action::Dump, 6), (Action::Import, 3)];

pub(super) type Step = SeededAction<Action>;

/// The actions of this role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Action {
    /// Dumps with random flags.
    Dump,
    /// Imports a new file, or the previous one again if it was interrupted.
    Import,
}

pub(super) fn generate(rng: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    // With one key, all events would be in one partition.
    if spec.settings.is_focused || rng.chance(2, 3) {
        spec.settings.keys = spec.settings.keys.max(4);
    }
    let faults_ms = spec.settings.faults_ms;
    let scripts = RUNS.map(|(action, count)| {
        let mut times: Vec<_> =
            (0..count).map(|_| rng.below(faults_ms)).chain([faults_ms]).collect();
        times.sort_unstable();
        seeded_script(rng, times.into_iter().map(|at_ms| (at_ms, action)).collect())
    });
    scripts.into()
}

pub(super) async fn run(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    let mut unfinished = None;
    for TimedStep { at_ms, step } in script {
        env.sleep_until(*at_ms).await;
        let is_last = env.ctx.faults_ended() || *at_ms >= env.spec().settings.faults_ms;
        if is_last {
            env.wait_until_stable().await;
        }
        let rng = &mut Prng::new(step.seed);
        match step.action {
            Action::Dump => export::run(env, rng).await?,
            Action::Import => unfinished = import::run(env, unfinished, rng).await?,
        }
        if is_last {
            break;
        }
    }
    Ok(())
}
