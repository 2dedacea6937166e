//! `sim replay`, `sim shrink`, `sim check-determinism` and `sim corpus`.

use std::path::{Path, PathBuf};

use tracing_subscriber::EnvFilter;

use super::args::{CliError, parse_seeds, print_line, progress_bar};
use super::log::{parse_filter, print_logs};
use super::save_failure::shrink_and_report;
use crate::campaign::{Campaign, Lane};
use crate::files;
use crate::repro::{ExpectedResult, MAX_BYTES, Repro};

/// Prefix of the line that `sim replay` prints if the simulation violates no guarantee.
pub(super) const CLEAN_PREFIX: &str = "replay   the run is clean";

#[derive(Debug, clap::Args)]
pub(super) struct ReplayArgs {
    /// The repro file.
    file: PathBuf,
    /// Write every event to this file, one JSON object per line.
    #[arg(long)]
    trace: Option<PathBuf>,
    /// Print this many events from the end of the run.
    #[arg(long, default_value_t = 0)]
    text: usize,
    /// Print the simulated servers' logs, with a filter such as `info` or `sierradb_cluster=trace`.
    #[arg(long, value_name = "FILTER", value_parser = parse_filter)]
    log: Option<Box<EnvFilter>>,
}

#[derive(Debug, clap::Args)]
pub(super) struct ShrinkArgs {
    /// The repro file. It is overwritten with the shrunk run.
    file: PathBuf,
    /// Maximum number of runs to try.
    #[arg(long, default_value_t = 2_000)]
    runs: u64,
}

#[derive(Debug, clap::Args)]
pub(super) struct DeterminismArgs {
    /// Range of seeds, such as `0..100`.
    #[arg(default_value = "0..100", value_parser = parse_seeds)]
    seeds: (u64, u64),
    /// Lane to run.
    #[arg(long, default_value_t = Lane::Everything)]
    lane: Lane,
    /// Print a hash of all traces, for comparison with another process.
    #[arg(long)]
    hash: bool,
}

#[derive(Debug, clap::Args)]
pub(super) struct CorpusArgs {
    /// Add this repro file. It must pass from now on, or keep failing if it enables a deliberate bug.
    #[arg(long)]
    add: Option<PathBuf>,
    /// Description to store in the added file.
    #[arg(long, default_value = "")]
    note: String,
    /// Directory of the corpus.
    #[arg(long, default_value = "sim/corpus")]
    dir: PathBuf,
}

pub(super) fn load_repro(path: &Path) -> Result<Repro, CliError> {
    let wrong = |source| CliError::File { path: path.to_owned(), source };
    let text = files::read(path, MAX_BYTES).map_err(wrong)?;
    Repro::parse(&text).map_err(|source| CliError::Repro { path: path.to_owned(), source })
}

fn save(path: &Path, text: &str) -> Result<(), CliError> {
    files::write(path, text).map_err(|source| CliError::File { path: path.to_owned(), source })
}

pub(super) fn require_mutant_build(repro: &Repro) -> Result<(), CliError> {
    if repro.mutants.is_empty() || cfg!(feature = "mutants") {
        return Ok(());
    }
    let names = repro.mutants.join(", ");
    Err(CliError::Usage(format!(
        "this repro has deliberate bugs ({names}): add `--features mutants`"
    )))
}

pub(super) fn replay(args: &ReplayArgs) -> Result<u8, CliError> {
    let repro = load_repro(&args.file)?;
    require_mutant_build(&repro)?;
    if let Some(filter) = &args.log {
        print_logs(filter.as_ref().clone());
    }
    let outcome = repro.replay(false);
    let is_equal = format!("{:032x}", outcome.trace_hash) == repro.trace_hash;
    let trace = if is_equal { "same trace" } else { "different trace" };
    match (&outcome.result, repro.is_as_expected(&outcome)) {
        (Err(violation), true) => {
            let time_s = seconds(outcome.end_us);
            print_line(&format!("replay   reproduced at {time_s:.3} s, {trace}: {violation}"));
        }
        (Err(violation), false) => {
            print_line(&format!("replay   something else ({trace}): {violation}"))
        }
        (Ok(_), _) => {
            let (version, signature) = (&repro.version, &repro.violation.signature);
            print_line(&format!(
                "{CLEAN_PREFIX} ({trace}); it failed in version {version} with {signature}"
            ));
        }
    }
    if args.trace.is_some() || args.text > 0 {
        let events = repro.replay(true).events;
        for event in events.iter().skip(events.len().saturating_sub(args.text)) {
            print_line(&event.to_string());
        }
        if let Some(path) = &args.trace {
            let lines =
                events.iter().map(|event| serde_json::to_string(event).unwrap_or_default() + "\n");
            save(path, &lines.collect::<String>())?;
        }
    }
    Ok(u8::from(outcome.result.is_err()))
}

#[expect(clippy::cast_precision_loss, reason = "the time is only displayed")]
pub(crate) fn seconds(t_us: u64) -> f64 {
    t_us as f64 / 1e6
}

pub(super) fn shrink(args: &ShrinkArgs) -> Result<u8, CliError> {
    let repro = load_repro(&args.file)?;
    require_mutant_build(&repro)?;
    let Some(smaller) =
        shrink_and_report(&repro.run, &repro.options(false), &|runs| runs < args.runs)
    else {
        print_line("shrink   the run no longer fails");
        return Ok(1);
    };
    save(&args.file, &Repro { note: repro.note, ..smaller }.to_json())?;
    Ok(0)
}

pub(super) fn check_determinism(args: &DeterminismArgs) -> u8 {
    let campaign = Campaign::new(args.lane, args.seeds.0, args.seeds.1);
    let (mut all, mut different) = (0_u128, 0);
    let progress = progress_bar(args.seeds.1 - args.seeds.0, "seeds");
    for seed in args.seeds.0..args.seeds.1 {
        let first = campaign.run_seed(seed);
        // Run another seed in between, to detect state that leaks from one run to the next.
        campaign.run_seed(seed ^ 0x00ff_0000);
        let second = campaign.run_seed(seed);
        all = all.rotate_left(7) ^ first.trace_hash;
        if first != second {
            different += 1;
            print_line(&format!("DIFFERENT seed {seed:#x}"));
            show_difference(&campaign, seed);
        }
        progress.inc(1);
    }
    progress.finish_and_clear();
    let seeds = args.seeds.1 - args.seeds.0;
    print_line(&format!("determinism  {seeds} seeds, {different} different"));
    if args.hash {
        print_line(&format!("hash     {all:032x}"));
    }
    u8::from(different > 0)
}

/// Prints the first trace line that differs between two runs, and the lines before it.
fn show_difference(campaign: &Campaign, seed: u64) {
    const CONTEXT_LINES: usize = 20;
    let loud = Campaign { trace_lines: usize::MAX, ..campaign.clone() };
    let [one, other] =
        [0, 1].map(|_| Vec::from_iter(loud.run_seed(seed).events.iter().map(ToString::to_string)));
    let Some(at) = one.iter().zip(&other).position(|(one, other)| one != other) else {
        print_line("the difference disappears when all events are recorded");
        return;
    };
    let context = one.iter().skip(at.saturating_sub(CONTEXT_LINES));
    context.take(at.min(CONTEXT_LINES)).for_each(|line| print_line(line));
    for (mark, trace) in [('<', &one), ('>', &other)] {
        print_line(&format!("{mark} {}", trace.get(at).map_or("", String::as_str)));
    }
}

pub(super) fn run_corpus(args: &CorpusArgs) -> Result<u8, CliError> {
    if let Some(path) = &args.add {
        let mut repro = load_repro(path)?;
        if repro.mutants.is_empty() {
            repro.expect = ExpectedResult::Clean;
        }
        repro.note.clone_from(&args.note);
        let files = files::list_repros(&args.dir).unwrap_or_default();
        let number_of = |it: &PathBuf| it.file_name()?.to_str()?.split('-').next()?.parse().ok();
        let number = files.iter().filter_map(number_of).max().unwrap_or(0_u32) + 1;
        let name = repro.violation.signature.replace('/', "-");
        let file = args.dir.join(format!("{number:03}-{name}.json"));
        save(&file, &repro.to_json())?;
        print_line(&format!("corpus   {} added", file.display()));
        return Ok(0);
    }
    let wrong = |source| CliError::File { path: args.dir.clone(), source };
    let (mut failed, files) = (0, files::list_repros(&args.dir).map_err(wrong)?);
    for path in &files {
        if let Some(wrong) = load_repro(path)?.check_regression() {
            failed += 1;
            print_line(&format!("FAIL     {}: {wrong}", path.display()));
        }
    }
    print_line(&format!("corpus   {} files, {failed} failed", files.len()));
    Ok(u8::from(failed > 0))
}
