//! Runs a release build of the simulator on more seeds than `cargo test` has time for.

use crate::error::Failure;
use crate::shell;
use std::path::Path;

/// The simulator's lanes (kinds of simulation), fastest first.
pub(crate) const LANES: [&str; 4] = ["disk", "replica", "members", "everything"];

/// The options of `cargo ci sim`. Each seed runs twice and must give the same trace.
#[derive(Debug, clap::Args)]
pub(crate) struct Seeds {
    /// Range of seeds to run in each lane, such as `0..1000` or `0x51f0..0x5200`
    #[arg(long, default_value = "0..1000")]
    seeds: String,
}

/// The options of `cargo ci mutants`.
#[derive(Debug, clap::Args)]
pub(crate) struct Mutants {
    /// Test only this deliberate bug; can be repeated [default: all]
    #[arg(long)]
    only: Vec<String>,
    /// Record the results in sim/results.json
    #[arg(long, conflicts_with = "only")]
    write: bool,
}

/// Runs the same seeds in each kind of simulation in `LANES`.
pub(crate) fn run(root: &Path, seeds: &Seeds) -> Result<(), Failure> {
    LANES
        .into_iter()
        .try_for_each(|lane| cargo(root, &run_command(&["--seeds", &seeds.seeds, "--lane", lane])))
}

/// Checks that every deliberate bug is caught within its seed budget. A surviving bug indicates a missing check.
/// A full run first replays the corpus, because only this build can check that its deliberate bugs still fail.
pub(crate) fn mutants(root: &Path, mutants: &Mutants) -> Result<(), Failure> {
    if mutants.only.is_empty() {
        cargo(root, &corpus_command())?;
    }
    let only = mutants.only.iter().flat_map(|name| ["--only", name.as_str()]);
    let write = mutants.write.then_some("--write");
    cargo(root, &mutant_command(&only.chain(write).collect::<Vec<_>>()))
}

pub(crate) fn run_command(options: &[&str]) -> Vec<String> {
    command(&["run", "--release", "--package", "sim", "--", "run"], options)
}

pub(crate) fn corpus_command() -> Vec<String> {
    with_bugs("corpus").into_iter().map(ToOwned::to_owned).collect()
}

pub(crate) fn mutant_command(options: &[&str]) -> Vec<String> {
    command(&with_bugs("mutants"), options)
}

/// Returns the `cargo` arguments that run a simulator with deliberate bugs. A separate target directory keeps them out
/// of other builds.
fn with_bugs(subcommand: &str) -> Vec<&str> {
    let build = ["run", "--release", "--package", "sim", "--features", "mutants"];
    [&build[..], &["--target-dir", "target/mutants", "--", subcommand]].concat()
}

/// Concatenates `start`, a `--jobs` flag and `options`. Uses one job per core, because each seed runs on one thread.
fn command(start: &[&str], options: &[&str]) -> Vec<String> {
    let jobs = std::thread::available_parallelism().map_or(1, usize::from).to_string();
    [start, &["--jobs", &jobs], options].concat().into_iter().map(ToOwned::to_owned).collect()
}

fn cargo(root: &Path, arguments: &[String]) -> Result<(), Failure> {
    shell::step(root, "cargo", &arguments.iter().map(String::as_str).collect::<Vec<_>>())
}
