//! A monitoring system that compares what the servers report with the model. Corruption, lag and unreadiness must be reported
//! where a fault has caused them, and nowhere else.
//!
//! One actor [polls](poller) the servers of the run during the faults, and [inspects](inspection) them exactly at the end.
//! A second actor runs a private server in a [sandbox], where it can predict the exact effects of disk faults, restarts and
//! scrubs. Reports that do not depend on faults are tested by the scripts in `sim/tests/scripts`.

mod compare;
mod disk_contents;
mod http;
mod inspection;
mod layout;
mod poller;
mod sandbox;
mod stats;
mod tools;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use self::compare::pick;
use self::poller::Poller;
pub use self::sandbox::run_script;
use self::sandbox::{ACTIONS, Action, Sandbox};
use super::{ActorEnv, Script, TimedStep, command_table, split_args};
use crate::mutants::{Mutant, server_bug};
use crate::spec::RunSpec;
use crate::violation::CheckResult;

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server_bug("streams_counted_per_segment", "DBSIZE counts a stream once for each segment that has its events", 40),
    server_bug("dead_leader_counts", "a node that cannot reach a leader still reports it, and is ready", 200),
    server_bug("wait_ignores_down_node", "`cluster wait` succeeds although a node is down", 80),
    server_bug("scrub_forgets_position", "a periodic scrub starts again from the first segment after a restart", 250),
    server_bug("request_log_drops_errors", "the request log leaves out requests that were rejected", 30),
    server_bug("accept_ignored", "a scrape is answered in OpenMetrics whatever the client accepts", 20),
];

/// One step of the `monitor` role. The first `u64` of each variant seeds the step's random choices.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Step {
    /// Checks the statistics or health reports of one randomly chosen cluster member.
    Poll(u64),
    /// Inspects all servers at the end of the run. The second value is the number of nodes to stop for a second
    /// inspection.
    Inspect(u64, u64),
    /// Starts the sandbox, a separate single-node server that only this role uses.
    StartSandbox(u64),
    /// Performs an action on the sandbox server.
    Sandbox(Action, u64),
}

pub(super) fn generate(rng: &mut Prng, spec: &mut RunSpec) -> Vec<Script<Step>> {
    let extra = &mut spec.settings.extra;
    extra.insert("http.address".to_owned(), format!("'0.0.0.0:{}'", http::HTTP_PORT));
    if rng.chance(1, 8) {
        extra.insert("debug.op_log_bytes".to_owned(), (1 << 20).to_string());
    }
    let faults_ms = spec.settings.faults_ms;
    let poll =
        |_| TimedStep { at_ms: rng.below(faults_ms.max(1)), step: Step::Poll(rng.next_u64()) };
    let mut watcher: Script<Step> = (0..12).map(poll).collect();
    watcher.sort_by_key(|it| it.at_ms);
    let step = Step::Inspect(rng.next_u64(), pick(rng, &[0, 0, 0, 0, 1, 1, 2, 4]));
    watcher.push(TimedStep { at_ms: faults_ms, step });

    let enabled =
        ACTIONS.iter().filter(|(action, _)| *action == Action::Append || rng.chance(2, 3));
    let actions: Vec<Action> =
        enabled.flat_map(|(action, weight)| vec![*action; *weight]).collect();
    let mut actions = super::random_subset(spec, "monitor", &actions);
    if !actions.contains(&Action::Append) {
        actions.push(Action::Append);
    }
    let mut steps = vec![Step::StartSandbox(rng.next_u64())];
    let count = rng.between(15, 50);
    steps.extend((0..count).map(|_| Step::Sandbox(pick(rng, &actions), rng.next_u64())));
    vec![watcher, steps.into_iter().map(|step| TimedStep { at_ms: 0, step }).collect()]
}

pub(super) async fn run(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    let (mut watch, mut sandbox) = (Poller::default(), None);
    for TimedStep { at_ms, step } in script {
        env.sleep_until(*at_ms).await;
        env.set_activity(format_args!("{step:?}"));
        match (step, &mut sandbox) {
            (Step::Poll(seed), _) => watch.poll(env, &mut Prng::new(*seed)).await?,
            (Step::Inspect(seed, stops), _) => return inspection::run(env, *seed, *stops).await,
            (Step::StartSandbox(seed), _) => {
                sandbox = Some(Sandbox::start(&env.host, *seed).await?)
            }
            (Step::Sandbox(action, seed), Some(sandbox)) => {
                let result = sandbox.step(*action, &mut Prng::new(*seed)).await;
                let fields = [("action", *action as u64), ("requests", sandbox.sent.len() as u64)];
                env.trace_event("monitor.sandbox", &fields);
                for line in sandbox.sent.drain(..) {
                    let request = split_args(&line);
                    command_table::record_coverage(&mut env.ctx.sent.borrow_mut(), &request);
                }
                result.map_err(|it| it.with_context(format!("in the sandbox step {action:?}")))?;
            }
            (Step::Sandbox(..), None) => {}
        }
    }
    match sandbox {
        Some(sandbox) => sandbox.shut_down(&mut Prng::new(env.spec().seed)).await,
        None => Ok(()),
    }
}
