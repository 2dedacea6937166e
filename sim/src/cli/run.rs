//! `sim run`: runs a range of seeds and writes a shrunk repro file for each kind of failure.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::ProgressBar;
use serde_json::json;
use tracing_subscriber::EnvFilter;

use super::args::watch::Stopwatch;
use super::args::{CliError, parse_budget, parse_mutant, parse_seeds, print_line, progress_bar};
use super::log::{parse_filter, print_logs};
use super::mutants::update_results;
use super::save_failure::shrink_and_save;
use crate::campaign::{
    Campaign, Lane, RepeatMode, StopCondition, Summary, repro_line, run as run_all,
};
use crate::marks::missed_marks;
use crate::roles::RoleKind;
use crate::roles::command_table::{CommandEntry, entries};

#[derive(Debug, clap::Args)]
pub(super) struct RunArgs {
    /// Lane to run.
    #[arg(long, default_value_t = Lane::Everything)]
    lane: Lane,
    /// Range of seeds, such as `0..100` or `0x51f0..0x5200`. The end is exclusive.
    #[arg(long, default_value = "0..200", value_parser = parse_seeds)]
    seeds: (u64, u64),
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
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=5), conflicts_with = "record")]
    nodes: Option<u8>,
    /// Run this role in every seed, and no other; can be repeated [default: chosen by each seed].
    #[arg(long, value_name = "ROLE", conflicts_with = "record")]
    only: Vec<RoleKind>,
    /// List failures without shrinking them.
    #[arg(long)]
    no_shrink: bool,
    /// Also print the result as one line of JSON.
    #[arg(long)]
    json: bool,
    /// If no seed fails, record the campaign in sim/results.json. A campaign that starts
    /// where the recorded one of the same version ended is added to it; any other replaces it.
    #[arg(long, conflicts_with = "mutants")]
    record: bool,
    /// Directory for repro files and timelines.
    #[arg(long, default_value = "target/sim")]
    out: PathBuf,
}

/// Maximum number of distinct failures to shrink. Any others are only listed.
const MAX_SHRUNK: usize = 5;

pub(super) fn run(args: RunArgs) -> Result<u8, CliError> {
    let mutants: BTreeSet<String> = args.mutants.into_iter().collect();
    if !mutants.is_empty() && !cfg!(feature = "mutants") {
        return Err(CliError::Usage("deliberate bugs need `--features mutants`".to_owned()));
    }
    let lane = args.lane;
    let campaign = Campaign {
        lane,
        first_seed: args.seeds.0,
        next_seed: if args.budget.is_some() { u64::MAX } else { args.seeds.1 },
        jobs: args.jobs.max(1),
        repeats: if args.once { RepeatMode::Once } else { RepeatMode::Twice },
        until: if args.first { StopCondition::FirstFailure } else { StopCondition::LastSeed },
        mutants,
        trace_lines: args.trace,
        tick_ms: args.tick,
        nodes: args.nodes,
        roles: (!args.only.is_empty()).then_some(args.only),
    };
    if let Some(filter) = args.log {
        print_logs(*filter);
    }
    let clock = Stopwatch::start();
    let bar = campaign_progress(&campaign, args.budget);
    let summary = run_all(&campaign, &|| {
        let elapsed = clock.elapsed();
        match args.budget {
            Some(_) => bar.set_position(elapsed.as_secs()),
            None => bar.inc(1),
        }
        args.budget.is_none_or(|budget| elapsed < budget)
    });
    bar.finish_and_clear();
    let took = clock.elapsed();
    print_summary(&campaign, &summary, took);
    if args.marks {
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
    if args.json {
        print_line(&as_json(&campaign, &summary, took));
    }
    report_failures(&campaign, &summary, (!args.no_shrink).then_some(&args.out))?;
    let is_whole_lane =
        campaign.mutants.is_empty() && campaign.nodes.is_none() && campaign.roles.is_none();
    let missed = if is_whole_lane { missed_marks(lane, &summary) } else { Vec::new() };
    for mark in &missed {
        let (name, due) = (mark.name, mark.seeds);
        print_line(&format!("MISSED   {name}: no seed got there, and {due} are enough as a rule"));
    }
    let is_clean = summary.failures.is_empty() && missed.is_empty();
    if is_clean && args.record {
        update_results(|results| results.record_campaign(&campaign, &summary))?;
    }
    Ok(u8::from(!is_clean))
}

fn campaign_progress(campaign: &Campaign, budget: Option<Duration>) -> ProgressBar {
    match budget {
        Some(budget) => progress_bar(budget.as_secs(), "s"),
        None => progress_bar(campaign.next_seed.saturating_sub(campaign.first_seed), "seeds"),
    }
}

fn print_summary(campaign: &Campaign, summary: &Summary, took: Duration) {
    let times = if campaign.repeats == RepeatMode::Twice { 2 } else { 1 };
    let failed = summary.failures.len() as u64;
    let counts: Vec<String> =
        summary.counts.iter().map(|(name, count)| format!("{count} {name}")).collect();
    print_line(&format!(
        "run      lane {}  seeds {:#x}..{:#x} ×{times}  {} ok  {failed} failed  {took:.1?}  {} runs per CPU hour",
        campaign.lane,
        campaign.first_seed,
        campaign.first_seed + summary.seeds,
        summary.seeds - failed,
        runs_per_cpu_hour(campaign, summary, took),
    ));
    print_line(&format!("         {}", counts.join("  ")));
}

/// Returns the number of simulations per CPU hour. A seed that runs twice counts as two simulations.
fn runs_per_cpu_hour(campaign: &Campaign, summary: &Summary, took: Duration) -> u64 {
    let times = if campaign.repeats == RepeatMode::Twice { 2 } else { 1 };
    let cpu_ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX).max(1) * campaign.jobs as u64;
    summary.seeds * times * 3_600_000 / cpu_ms
}

fn as_json(campaign: &Campaign, summary: &Summary, took: Duration) -> String {
    let failures: Vec<_> = summary
        .failures
        .iter()
        .map(|it| json!({"seed": format!("{:#x}", it.seed), "signature": it.violation.signature, "detail": it.violation.detail}))
        .collect();
    let marks: BTreeMap<_, _> =
        summary.marks.iter().map(|(site, hits)| (site.name(), hits.seeds)).collect();
    json!({
        "lane": campaign.lane,
        "first_seed": format!("{:#x}", campaign.first_seed),
        "seeds": summary.seeds,
        "seconds": took.as_secs(),
        "runs_per_cpu_hour": runs_per_cpu_hour(campaign, summary, took),
        "counts": summary.counts,
        "marks": marks,
        "failures": failures,
    })
    .to_string()
}

/// Prints the failures. The first failure with each signature is shrunk, and saved in `out` as a repro file and a
/// timeline.
fn report_failures(
    campaign: &Campaign,
    summary: &Summary,
    out: Option<&Path>,
) -> Result<(), CliError> {
    let mut seen = BTreeSet::new();
    for failure in &summary.failures {
        failure.trace.iter().for_each(|event| print_line(&event.to_string()));
        print_line(&format!("FAIL     seed {:#x}  {}", failure.seed, failure.violation));
        let is_new = seen.insert(failure.violation.signature.clone());
        if is_new {
            print_line(&format!(
                "SETTINGS {}",
                campaign.generate(failure.seed).describe_settings()
            ));
        }
        let is_shrunk = is_new && seen.len() <= MAX_SHRUNK;
        let is_kept = match out.filter(|_| is_shrunk) {
            Some(out) => shrink_and_save(
                &campaign.generate(failure.seed),
                Duration::MAX,
                &campaign.mutants,
                out,
            )?,
            None => false,
        };
        if !is_kept {
            print_line(&repro_line(campaign, failure));
        }
    }
    Ok(())
}
