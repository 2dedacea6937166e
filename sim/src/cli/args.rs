//! Commands and their options.

use std::num::ParseIntError;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};
use indicatif::{ProgressBar, ProgressStyle};

use super::{bisect, mutants, replay, reproduce, run, scale, view};
use crate::mutants::all;

/// Runs SierraDB under simulated faults and checks that it keeps its promises.
///
/// Exit codes: 0 success, 1 a violated promise or a nondeterministic run, 2 a usage or file error.
#[derive(Debug, Parser)]
#[command(name = "sim", version, after_help = EXAMPLES)]
pub struct Cli {
    #[command(subcommand)]
    command: Command,
}

const EXAMPLES: &str = "Examples:
  sim run --minutes 2                           search all lanes with new seeds
  sim run --seeds 0..1000 --jobs 2              run 1000 seeds of the lane `everything`
  sim replay target/sim/3f9c1a2e.json           reproduce a failure
  sim timeline target/sim/3f9c1a2e.json         draw it as an HTML page
  sim explain target/sim/3f9c1a2e.json          list the events that led to it";

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs a range of seeds, or new seeds for some minutes. A failure is shrunk and saved as a repro file and a timeline.
    Run(run::RunArgs),
    /// Replays a repro file and reports whether it still fails with the same signature.
    Replay(replay::ReplayArgs),
    /// Shrinks the run in a repro file.
    Shrink(replay::ShrinkArgs),
    /// Finds the commit that introduced the failure in a repro file.
    Bisect(bisect::BisectArgs),
    #[command(hide = true)]
    BisectStep(bisect::StepArgs),
    /// Lists the events that led to the failure in a repro file.
    Explain(view::FileArgs),
    /// Draws the run in a repro file as an HTML timeline.
    Timeline(view::TimelineArgs),
    /// Runs each seed twice, with another seed in between, and compares the traces.
    CheckDeterminism(replay::DeterminismArgs),
    /// Replays every repro file in the corpus, or adds one to it.
    Corpus(replay::CorpusArgs),
    /// Tries to reproduce a failure from a debug bundle.
    Reproduce(reproduce::ReproduceArgs),
    /// Enables each deliberate bug in turn and reports whether it is caught (needs the `mutants` feature).
    Mutants(mutants::MutantArgs),
    /// Counts messages and round trips, and fails if they grow by more than half from 9 nodes to the largest cluster.
    Scale(scale::ScaleArgs),
    /// Lists the promises, with their checkers, faults and lanes.
    Promises,
}

impl Cli {
    /// Runs the command and returns the process exit code.
    pub fn run(self) -> u8 {
        silence_panics();
        let result = match self.command {
            Command::Run(args) => run::run(args),
            Command::Replay(args) => replay::replay(&args),
            Command::Shrink(args) => replay::shrink(&args),
            Command::Bisect(args) => bisect::bisect(&args),
            Command::BisectStep(args) => bisect::test_commit(&args),
            Command::Explain(args) => view::explain(&args),
            Command::Timeline(args) => view::render_timeline(&args),
            Command::CheckDeterminism(args) => Ok(replay::check_determinism(&args)),
            Command::Corpus(args) => replay::run_corpus(&args),
            Command::Reproduce(args) => reproduce::reproduce(&args),
            Command::Mutants(args) => mutants::run(&args),
            Command::Scale(args) => scale::run(args),
            Command::Promises => Ok(view::print_promises()),
        };
        result.unwrap_or_else(|wrong| {
            print_line(&format!("error: {wrong}"));
            2
        })
    }
}

#[expect(clippy::print_stdout, reason = "the simulator prints its report to stdout")]
pub(super) fn print_line(line: &str) {
    println!("{line}");
}

/// A usage or file error that stops a command.
#[derive(Debug, thiserror::Error)]
pub(super) enum CliError {
    #[error("{0}")]
    Usage(String),
    #[error("{path}: {source}", path = path.display())]
    File {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("{path}: {source}", path = path.display())]
    Repro {
        path: PathBuf,
        #[source]
        source: crate::repro::ReproError,
    },
    #[error("{path} is not a valid debug bundle: {source}", path = path.display())]
    Bundle {
        path: PathBuf,
        #[source]
        source: crate::bundle::load::BundleError,
    },
}

/// Parses a seed range such as `0..100` or `0x51f0..0x5200`.
pub(super) fn parse_seeds(text: &str) -> Result<(u64, u64), String> {
    let (first, next) = text.split_once("..").ok_or("expected a range such as 0..100")?;
    let seed = |text: &str| parse_seed(text).map_err(|error| format!("{text:?}: {error}"));
    match (seed(first)?, seed(next)?) {
        (first, next) if first < next => Ok((first, next)),
        _ => Err("the end of the range must be greater than its start".to_owned()),
    }
}

pub(super) fn parse_mutant(name: &str) -> Result<String, String> {
    let known: Vec<&str> = all().map(|mutant| mutant.name).collect();
    match known.contains(&name) {
        true => Ok(name.to_owned()),
        false => Err(format!("unknown deliberate bug; choose from {}", known.join(", "))),
    }
}

/// Parses a duration such as `90s`, `10m` or `2h`.
pub(super) fn parse_budget(text: &str) -> Result<Duration, String> {
    let wrong = || format!("{text:?} is not a duration such as 90s, 10m or 2h");
    let (number, unit) = text.split_at_checked(text.len().saturating_sub(1)).ok_or_else(wrong)?;
    let seconds = match unit {
        "s" => 1,
        "m" => 60,
        "h" => 3_600,
        _ => return Err(wrong()),
    };
    let number: u64 = number.parse().map_err(|_error| wrong())?;
    Ok(Duration::from_secs(number.saturating_mul(seconds)))
}

/// Parses a number of minutes, such as `2` or `0.5`.
pub(super) fn parse_minutes(text: &str) -> Result<Duration, String> {
    let time = text.parse().ok().and_then(|it: f64| Duration::try_from_secs_f64(it * 60.0).ok());
    time.filter(|it| !it.is_zero()).ok_or_else(|| "expected a positive number".to_owned())
}

/// Parses a decimal or `0x` hexadecimal seed.
///
/// # Errors
/// Fails if `text` is neither.
pub fn parse_seed(text: &str) -> Result<u64, ParseIntError> {
    match text.strip_prefix("0x") {
        Some(hex) => u64::from_str_radix(hex, 16),
        None => text.parse(),
    }
}

/// Silences the panic hook, because panics in simulated code are reported as violations.
fn silence_panics() {
    std::panic::set_hook(Box::new(|_| {}));
}

/// Measures real time, which never affects a run.
#[expect(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "throughput of the simulator itself is measured on the machine's clock"
)]
pub(super) mod watch {
    use std::time::{Duration, Instant};

    #[derive(Debug, Clone, Copy)]
    pub(in crate::cli) struct Stopwatch(Instant);

    impl Stopwatch {
        pub(in crate::cli) fn start() -> Self {
            Self(Instant::now())
        }

        pub(in crate::cli) fn elapsed(self) -> Duration {
            self.0.elapsed()
        }
    }
}

/// Creates a progress bar, which is drawn on stderr only if that is a terminal.
pub(super) fn progress_bar(length: u64, unit: &str) -> ProgressBar {
    let style =
        ProgressStyle::with_template(&format!("{{bar:40}} {{pos}}/{{len}} {unit}  {{eta}} left"));
    let bar = ProgressBar::new(length);
    style.into_iter().for_each(|style| bar.set_style(style));
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_ranges_and_durations_are_parsed_and_validated() {
        assert_eq!(parse_seeds("0x10..20"), Ok((16, 20)));
        assert!(parse_seeds("10").is_err() && parse_seeds("a..b").is_err());
        assert!(parse_seeds("5..5").is_err() && parse_seeds("5..2").is_err(), "nothing would run");
        assert_eq!(parse_budget("10m"), Ok(Duration::from_secs(600)));
        assert!(parse_budget("10").is_err() && parse_budget("").is_err());
    }

    #[test]
    fn unknown_mutant_name_is_rejected() {
        assert_eq!(parse_mutant("skip_dir_sync"), Ok("skip_dir_sync".to_owned()));
        assert!(parse_mutant("skip_dir_sink").is_err_and(|error| error.contains("skip_dir_sync")));
    }
}
