//! A monitoring system. Corruption, lag and unreadiness must be reported where a fault has caused them, and nowhere else.
//!
//! One actor [polls](poller) the servers during the faults, and [inspects](inspection) them at the end. Another sends the
//! [administrative commands](administration). The exact text of reports is left to [scripts](script), which are ordinary tests.

mod administration;
mod clock;
mod compare;
mod http;
mod inspection;
mod poller;
mod sandbox;
mod script;
mod stats;
mod tools;

use serde::{Deserialize, Serialize};
use sierradb_io::Prng;

use self::compare::pick;
pub(super) use self::http::HTTP_PORT;
use self::poller::Poller;
pub(super) use self::poller::http_get;
pub use self::script::run_script;
use super::{ActorEnv, Script, TimedStep};
use crate::mutants::{Mutant, server_bug};
use crate::spec::RunSpec;
use crate::violation::CheckResult;

#[rustfmt::skip]
pub(super) const BUGS: &[Mutant] = &[
    server_bug("streams_counted_per_segment", "DBSIZE counts a stream once for each segment that has its events", 40),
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
    /// Sends administrative commands to a scratch server.
    Administer(u64),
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

    vec![watcher, vec![TimedStep { at_ms: 0, step: Step::Administer(rng.next_u64()) }]]
}

pub(super) async fn run(env: &ActorEnv, script: &[TimedStep<Step>]) -> CheckResult {
    let mut poller = Poller::default();
    for TimedStep { at_ms, step } in script {
        env.sleep_until(*at_ms).await;
        env.set_activity(format_args!("{step:?}"));
        match *step {
            Step::Poll(seed) => poller.poll(env, &mut Prng::new(seed)).await?,
            Step::Inspect(seed, stops) => return inspection::run(env, seed, stops).await,
            Step::Administer(seed) => Box::pin(administration::run(env, seed)).await?,
        }
    }
    Ok(())
}
