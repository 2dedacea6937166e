//! `sim run`: runs seeds and writes a shrunk repro file for each kind of failure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use serde_json::json;
use tracing_subscriber::EnvFilter;

use super::args::watch::Stopwatch;
use super::args::{
    CliError, parse_budget, parse_minutes, parse_mutant, parse_seeds, print_line, progress_bar,
};
use super::log::{parse_filter, print_logs};
use super::save_failure::shrink_and_save;
use crate::campaign::{
    Campaign, Failure, Lane, RepeatMode, Summary, repro_line, run_checked, run_on_threads,
};
use crate::marks::missed_marks;
use crate::roles::RoleKind;
use crate::roles::command_table::{CommandEntry, entries};
use crate::schedule::Schedule;

#[derive(Debug, clap::Args)]
pub(super) struct RunArgs {
    /// Search with new seeds for this many minutes, shared among the lanes and roles. Only a sample of the seeds runs twice.
    #[arg(long, value_parser = parse_minutes, conflicts_with = "budget")]
    minutes: Option<Duration>,
    /// Lane to run [default: everything, or all lanes with --minutes].
    #[arg(long)]
    lane: Option<Lane>,
    /// Range of seeds, such as `0..100` or `0x51f0..0x5200`. The end is exclusive [default: 0..200, or a random start with --minutes].
    #[arg(long, value_parser = parse_seeds)]
    seeds: Option<(u64, u64)>,
    /// Run for this long, such as 90s, 10m or 2h, ignoring the end of the seed range.
    #[arg(long, value_parser = parse_budget)]
    budget: Option<Duration>,
    /// Number of threads.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Run each seed once instead of twice.
    #[arg(long)]
    once: bool,
    /// Stop at the first failure.
    #[arg(long)]
    first: bool,
    /// Enable this deliberate bug; can be repeated (needs the `mutants` feature).
    #[arg(long = "mutant", value_parser = parse_mutant)]
    mutants: Vec<String>,
    /// Print each coverage mark that was reached, with its number of hits and seeds, each command or option that was never sent, and the modes in which a promise was never tested.
    #[arg(long)]
    marks: bool,
    /// Print this many lines from the end of each failing seed's trace.
    #[arg(long, default_value_t = 0)]
    trace: usize,
    /// Print the simulated servers' logs, with a filter such as `info` or `sierradb_cluster=debug`. Best with one seed and --once.
    #[arg(long, value_name = "FILTER", value_parser = parse_filter)]
    log: Option<Box<EnvFilter>>,
    /// Length of a simulation step in the lane `everything`, in milliseconds [default: chosen by each seed].
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(1..=1_000))]
    tick: Option<u64>,
    /// Number of servers that each run starts with [default: chosen by each seed].
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: Option<u8>,
    /// Run this role in every seed, and no other; can be repeated [default: chosen by each seed].
    #[arg(long, value_name = "ROLE")]
    only: Vec<RoleKind>,
    /// Make the roles of --only prefer their rare options, and work on the same streams.
    #[arg(long, requires = "only")]
    focus: bool,
    /// List failures without shrinking them.
    #[arg(long)]
    no_shrink: bool,
    /// Also print the result of each lane as one line of JSON.
    #[arg(long)]
    json: bool,
    /// Directory for repro files and timelines.
    #[arg(long, default_value = "target/sim")]
    out: PathBuf,
}

/// Maximum number of distinct failures to shrink. Any others are only listed.
const MAX_SHRUNK: usize = 5;

/// The results of one lane.
#[derive(Default)]
struct LaneResults {
    summary: Summary,
    /// The campaign of each failure in `summary`.
    failed: Vec<Campaign>,
    /// The number of seeds that drew everything themselves. Only they must reach the required marks.
    free_seeds: u64,
    /// The time that the seeds took, summed over the threads.
    took: Duration,
}

pub(super) fn run(mut args: RunArgs) -> Result<u8, CliError> {
    if !args.mutants.is_empty() && !cfg!(feature = "mutants") {
        return Err(CliError::Usage("deliberate bugs need `--features mutants`".to_owned()));
    }
    if let Some(filter) = args.log.take() {
        print_logs(*filter);
    }
    let lanes = search(&args, &args.campaign());
    let failures = lanes.values().flat_map(|it| &it.summary.failures);
    let mut unshrunk = BTreeSet::new();
    for failure in failures.filter(|_| !args.no_shrink) {
        if unshrunk.len() < MAX_SHRUNK {
            unshrunk.insert(&failure.violation.signature);
        }
    }
    // With `--minutes`, shrinking adds at most half of that time.
    let parts = u32::try_from(2 * unshrunk.len().max(1)).unwrap_or(u32::MAX);
    let limit = args.minutes.map_or(Duration::MAX, |time| time / parts);
    let mut is_clean = true;
    for (lane, results @ LaneResults { summary, .. }) in &lanes {
        print_summary(*lane, results);
        if args.marks {
            print_marks(*lane, summary);
        }
        let mut failures = Vec::new();
        for (failure @ Failure { seed, violation, .. }, campaign) in
            summary.failures.iter().zip(&results.failed)
        {
            let mut line = None;
            if unshrunk.remove(&violation.signature) {
                line = shrink_and_save(
                    &campaign.generate(*seed),
                    limit,
                    &campaign.mutants,
                    &args.out,
                )?;
            }
            let line = line.unwrap_or_else(|| repro_line(campaign, failure));
            failures.push(json!({
                "seed": format!("{seed:#x}"),
                "signature": violation.signature,
                "detail": violation.detail,
                "repro": line.strip_prefix("REPRO: "),
            }));
        }
        let missed = missed_marks(*lane, &Summary { seeds: results.free_seeds, ..summary.clone() });
        for mark in &missed {
            let (name, due) = (mark.name, mark.seeds);
            print_line(&format!(
                "MISSED   {name}: no seed got there, and {due} are enough as a rule"
            ));
        }
        is_clean &= failures.is_empty() && missed.is_empty();
        if args.json {
            let marks = summary.marks.iter().map(|(site, hits)| (site.name(), hits.seeds));
            let json = json!({
                "lane": lane,
                "seeds": summary.seeds,
                "seconds": results.took.as_secs(),
                "counts": summary.counts,
                "marks": BTreeMap::from_iter(marks),
                "failures": failures,
            });
            print_line(&json.to_string());
        }
    }
    Ok(u8::from(!is_clean))
}

impl RunArgs {
    fn campaign(&self) -> Campaign {
        let (first_seed, next_seed) =
            self.seeds.unwrap_or_else(|| (self.minutes.map_or(0, |_| random_seed()), 200));
        let next_seed = self.minutes.or(self.budget).map_or(next_seed, |_| u64::MAX);
        let repeats = self.minutes.map_or(RepeatMode::Twice, |_| RepeatMode::Sample);
        Campaign {
            repeats: if self.once { RepeatMode::Once } else { repeats },
            mutants: self.mutants.iter().cloned().collect(),
            trace_lines: self.trace,
            tick_ms: self.tick,
            nodes: self.nodes,
            roles: (!self.only.is_empty()).then(|| self.only.clone()),
            is_focused: self.focus,
            ..Campaign::new(self.lane.unwrap_or(Lane::Everything), first_seed, next_seed)
        }
    }
}

fn random_seed() -> u64 {
    let mut bytes = [0; 4];
    sierradb_io::Io::os().entropy().fill_secret(&mut bytes);
    u32::from_le_bytes(bytes).into()
}

/// Runs seeds until they or the time run out, and prints each failure when it occurs.
fn search(args: &RunArgs, base: &Campaign) -> BTreeMap<Lane, LaneResults> {
    let is_free = |it: &Campaign| it.nodes.is_none() && it.roles.is_none();
    let is_mixed = args.minutes.is_some() && is_free(base);
    let schedule = if is_mixed { Schedule::mixed(base, args.lane) } else { Schedule::single(base) };
    print_line(&format!("search   from seed {:#x}", base.first_seed));
    let (clock, budget) = (Stopwatch::start(), args.minutes.or(args.budget));
    let bar = match budget {
        Some(budget) => progress_bar(budget.as_secs(), "s"),
        None => progress_bar(base.next_seed - base.first_seed, "seeds"),
    };
    let state = Mutex::new((schedule, BTreeMap::<Lane, LaneResults>::new()));
    let lock = || state.lock().unwrap_or_else(PoisonError::into_inner);
    let start = || {
        let (schedule, lanes) = &mut *lock();
        let is_over = budget.is_some_and(|it| clock.elapsed() >= it)
            || (args.first && lanes.values().any(|it| !it.failed.is_empty()));
        if is_over { None } else { schedule.start() }
    };
    run_on_threads(args.jobs, &|| {
        while let Some((share, campaign)) = start() {
            let (seed, watch) = (campaign.first_seed, Stopwatch::start());
            let outcome = run_checked(seed, &campaign);
            let (schedule, lanes) = &mut *lock();
            schedule.finish(share, watch.elapsed());
            let results = lanes.entry(campaign.lane).or_default();
            results.took += watch.elapsed();
            results.free_seeds += u64::from(
                is_free(&campaign) && campaign.mutants.is_empty() && outcome.result.is_ok(),
            );
            results.summary.record(seed, outcome);
            if results.summary.failures.len() > results.failed.len() {
                bar.suspend(|| print_last_failure(&campaign, &results.summary.failures));
                results.failed.push(campaign);
            }
            bar.set_position(budget.map_or(bar.position() + 1, |_| clock.elapsed().as_secs()));
        }
    });
    bar.finish_and_clear();
    state.into_inner().unwrap_or_else(PoisonError::into_inner).1
}

fn print_last_failure(campaign: &Campaign, failures: &[Failure]) {
    let Some((failure, earlier)) = failures.split_last() else { return };
    failure.trace.iter().for_each(|event| print_line(&event.to_string()));
    print_line(&format!("FAIL     seed {:#x}  {}", failure.seed, failure.violation));
    if earlier.iter().all(|it| it.violation.signature != failure.violation.signature) {
        print_line(&format!("SETTINGS {}", campaign.generate(failure.seed).describe_settings()));
    }
    print_line(&repro_line(campaign, failure));
}

fn print_summary(lane: Lane, LaneResults { summary, took, .. }: &LaneResults) {
    let failed = summary.failures.len() as u64;
    let passed = summary.seeds - failed;
    print_line(&format!("run      lane {lane}  {passed} ok  {failed} failed  {took:.1?}"));
    let counts = summary.counts.iter().map(|(name, count)| format!("{count} {name}"));
    print_line(&format!("         {}", Vec::from_iter(counts).join("  ")));
}

fn print_marks(lane: Lane, summary: &Summary) {
    for (site, mark) in &summary.marks {
        let (name, hits, seeds) = (site.name(), mark.hits, mark.seeds);
        print_line(&format!("MARK     {name}  {hits} hits  {seeds} seeds"));
    }
    let forms = entries().flat_map(CommandEntry::forms).filter(|_| lane == Lane::Everything);
    let unsent = forms.filter(|it| !summary.sent.contains(it));
    unsent.for_each(|it| print_line(&format!("UNSENT   {it}")));
    for (promise, modes) in summary.modes.untested_promises() {
        print_line(&format!("UNTESTED {promise} with {}", modes.join(", ")));
    }
}
