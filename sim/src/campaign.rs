//! Runs a range of seeds on several threads, by default twice each, and collects the failures.
//!
//! Both runs must have the same hash of all events. With `--minutes`, one seed in 17 runs twice, and with `--once`
//! none.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use serde::{Deserialize, Serialize};
use sierradb_io::Site;

use crate::lane::Run;
use crate::lane::everything::Options;
use crate::modes::ModeCoverage;
use crate::roles::RoleKind;
use crate::roles::command_table::CommandForm;
use crate::spec::RunSpec;
use crate::swarm::Overrides;
use crate::trace::Event;
use crate::violation::{CheckResult, Violation};

/// A kind of simulated system.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum Lane {
    /// Servers, clients and operators over simulated TCP, with all features and faults.
    Everything,
    /// One embedded store on a simulated disk.
    Disk,
    /// Cluster nodes without servers, over queues that lose, duplicate and reorder messages.
    Replica,
    /// The replica lane while nodes join, leave and are replaced.
    Members,
}

impl std::fmt::Display for Lane {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Everything => "everything",
            Self::Disk => "disk",
            Self::Replica => "replica",
            Self::Members => "members",
        })
    }
}

/// The configuration for running a range of seeds.
#[derive(Debug, Clone)]
pub struct Campaign {
    /// The kind of system to simulate.
    pub lane: Lane,
    /// First seed.
    pub first_seed: u64,
    /// Exclusive end of the seed range.
    pub next_seed: u64,
    /// Number of threads.
    pub jobs: usize,
    /// How often each seed runs.
    pub repeats: RepeatMode,
    /// Whether to stop at the first failure.
    pub until: StopCondition,
    /// Names of the enabled deliberate bugs.
    pub mutants: BTreeSet<String>,
    /// Number of trace lines, including disk operations, to keep for a failing seed.
    pub trace_lines: usize,
    /// Length of a time step in a `Lane::Everything` simulation; chosen at random for each seed if `None`.
    pub tick_ms: Option<u64>,
    /// Initial number of servers in a `Lane::Everything` simulation; chosen at random for each seed if `None`.
    pub nodes: Option<u8>,
    /// The roles (simulated operators and specialised clients) of a `Lane::Everything` simulation; chosen at random for
    /// each seed if `None`.
    pub roles: Option<Vec<RoleKind>>,
    /// Whether those roles prefer their rare options.
    pub is_focused: bool,
}

/// How often each seed runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RepeatMode {
    /// Each seed runs once.
    Once,
    /// Each seed runs twice, and both traces must be equal.
    Twice,
    /// One seed in 17 runs twice. The number is prime, because some settings depend on remainders of the seed.
    Sample,
}

/// The condition on which the simulator stops running a range of seeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopCondition {
    /// After the last seed.
    LastSeed,
    /// At the first failure.
    FirstFailure,
}

/// A seed that failed.
#[derive(Debug, Clone)]
pub struct Failure {
    /// The seed.
    pub seed: u64,
    /// The violated guarantee.
    pub violation: Violation,
    /// The last lines of the trace, if requested.
    pub trace: Vec<Event>,
}

/// Statistics of one or more runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunStats {
    /// Counters by name, such as `acks`.
    pub counts: BTreeMap<&'static str, u64>,
    /// How often each coverage mark (instrumented code location) was reached.
    pub marks: BTreeMap<Site, u64>,
    /// The commands, subcommands and options that were sent.
    pub sent: BTreeSet<CommandForm>,
    /// The promises that were tested in each mode.
    pub modes: ModeCoverage,
}

/// The combined results of running a range of seeds.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    /// Number of seeds that ran.
    pub seeds: u64,
    /// Counters summed over the runs.
    pub counts: BTreeMap<&'static str, u64>,
    /// Hit statistics for each coverage mark (instrumented code location).
    pub marks: BTreeMap<Site, MarkHits>,
    /// The commands, subcommands and options that were sent.
    pub sent: BTreeSet<CommandForm>,
    /// The promises that were tested in each mode.
    pub modes: ModeCoverage,
    /// The failures, sorted by seed.
    pub failures: Vec<Failure>,
}

/// How often a coverage mark (instrumented code location) was reached.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct MarkHits {
    /// Total number of hits.
    pub hits: u64,
    /// Number of seeds that reached the code location at least once.
    pub seeds: u64,
}

/// One seed's outcome and trace hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outcome {
    /// The simulation's statistics, or the guarantee that it violated.
    pub result: CheckResult<RunStats>,
    /// xxh3-128 hash of the trace; 0 after a panic.
    pub trace_hash: u128,
    /// The time of the violation or of the run's end, in microseconds.
    pub end_us: u64,
    /// The number of planned requests. In the lanes `replica` and `members`, the number of appends that were sent.
    pub requests: usize,
    /// The trace events, if requested.
    pub events: Vec<Event>,
}

impl Campaign {
    /// Creates a campaign that runs each seed in the range twice, on two threads.
    pub fn new(lane: Lane, first_seed: u64, next_seed: u64) -> Self {
        Self {
            lane,
            first_seed,
            next_seed,
            jobs: 2,
            repeats: RepeatMode::Twice,
            until: StopCondition::LastSeed,
            mutants: BTreeSet::new(),
            trace_lines: 0,
            tick_ms: None,
            nodes: None,
            roles: None,
            is_focused: false,
        }
    }

    /// Generates the run for `seed`.
    pub fn generate(&self, seed: u64) -> Run {
        if self.lane != Lane::Everything {
            return Run::generate(self.lane, seed);
        }
        let overrides =
            Overrides { nodes: self.nodes, roles: self.roles.clone(), is_focused: self.is_focused };
        let mut spec = RunSpec::generate_with(seed, &overrides);
        spec.settings.tick_ms = self.tick_ms.unwrap_or(spec.settings.tick_ms);
        Run::Everything(spec)
    }

    /// Runs one seed once.
    pub fn run_seed(&self, seed: u64) -> Outcome {
        let options = Options { mutants: self.mutants.clone(), keeps_events: self.trace_lines > 0 };
        let mut outcome = self.generate(seed).execute(&options);
        outcome.events.drain(..outcome.events.len().saturating_sub(self.trace_lines));
        outcome
    }
}

/// Runs one seed and, if the campaign asks for it, runs it again to check determinism.
pub fn run_checked(seed: u64, campaign: &Campaign) -> Outcome {
    let run = || campaign.run_seed(seed);
    let first = run();
    let is_sampled = campaign.repeats == RepeatMode::Sample && seed.is_multiple_of(17);
    if campaign.repeats == RepeatMode::Twice || is_sampled {
        let second = run();
        if first != second {
            let detail = format!("first {first:x?}, then {second:x?}");
            let result = Err(Violation::new("determinism", "trace", detail));
            return Outcome { result, ..first };
        }
    }
    first
}

/// Runs all seeds of a campaign. Calls `done` after each seed, and stops if it returns false.
pub fn run(campaign: &Campaign, done: &(dyn Fn() -> bool + Sync)) -> Summary {
    let next = AtomicU64::new(campaign.first_seed);
    let is_over = AtomicBool::new(false);
    let summary = Mutex::new(Summary::default());
    let worker = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= campaign.next_seed || is_over.load(Ordering::Relaxed) {
                return;
            }
            let outcome = run_checked(seed, campaign);
            let mut summary = summary.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
            summary.record(seed, outcome);
            if campaign.until == StopCondition::FirstFailure && !summary.failures.is_empty() {
                is_over.store(true, Ordering::Relaxed);
            }
            if !done() {
                is_over.store(true, Ordering::Relaxed);
            }
        }
    };
    run_on_threads(campaign.jobs, &worker);
    let mut summary = summary.into_inner().unwrap_or_else(std::sync::PoisonError::into_inner);
    summary.failures.sort_by_key(|failure| failure.seed);
    summary
}

impl Summary {
    /// Adds the outcome of one seed.
    pub fn record(&mut self, seed: u64, outcome: Outcome) {
        self.seeds += 1;
        match outcome.result {
            Ok(tally) => self.add(&tally),
            Err(violation) => {
                self.failures.push(Failure { seed, violation, trace: outcome.events })
            }
        }
    }

    fn add(&mut self, tally: &RunStats) {
        for (name, count) in &tally.counts {
            *self.counts.entry(name).or_default() += count;
        }
        self.sent.extend(&tally.sent);
        self.modes.add(&tally.modes);
        for (site, hits) in &tally.marks {
            let mark = self.marks.entry(*site).or_default();
            mark.hits += hits;
            mark.seeds += 1;
        }
    }

    /// Returns the counter `name`, or 0 if no run reported it.
    pub fn count(&self, name: &str) -> u64 {
        self.counts.get(name).copied().unwrap_or(0)
    }
}

/// Returns the command that starts the simulator. Builds with deliberate bugs use a separate target directory, as in
/// `cargo ci mutants`.
pub fn sim_command(mutants: &BTreeSet<String>) -> &'static str {
    if mutants.is_empty() {
        "cargo run --release --package sim --"
    } else {
        "cargo run --release --package sim --features mutants --target-dir target/mutants --"
    }
}

/// Returns the `REPRO:` line with the command that reproduces a failure.
pub fn repro_line(campaign: &Campaign, failure: &Failure) -> String {
    let mutants = campaign.mutants.iter().map(|name| format!(" --mutant {name}"));
    let tick = campaign.tick_ms.map(|tick| format!(" --tick {tick}"));
    let nodes = campaign.nodes.map(|nodes| format!(" --nodes {nodes}"));
    let roles = campaign.roles.iter().flatten().map(|role| format!(" --only {role}"));
    let roles = roles.chain(campaign.is_focused.then(|| " --focus".to_owned()));
    let more: String = nodes.into_iter().chain(tick).chain(roles).chain(mutants).collect();
    format!(
        "REPRO: {command} run --lane {lane} --seeds {seed:#x}..{end:#x}{more}   # {signature}",
        command = sim_command(&campaign.mutants),
        lane = campaign.lane,
        seed = failure.seed,
        end = failure.seed + 1,
        signature = failure.violation.signature
    )
}

#[expect(clippy::disallowed_methods, reason = "runs are independent and single-threaded")]
pub(crate) fn run_on_threads(jobs: usize, worker: &(dyn Fn() + Sync)) {
    std::thread::scope(|scope| {
        for _ in 1..jobs {
            scope.spawn(worker);
        }
        worker();
    });
}

pub(crate) fn panic_text(payload: &(dyn Any + Send)) -> String {
    let text = payload.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| payload.downcast_ref::<String>().cloned()).unwrap_or_default()
}
