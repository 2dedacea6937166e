//! Runs the steps of the nightly search, each within its time budget.

use super::results::{Bug, FailingSeed, Lane, NightlyResults, Step, Target, read_verdict};
use super::{page, report};
use crate::error::Failure;
use crate::{fuzz, lint, shell, sim};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The simulator's percentage of the time for searches. The rest is spent on fuzzing.
const SIMULATION_PERCENT: u64 = 80;
/// The number of power cuts of real servers for each hour of the search, and its limit.
const CUTS_PER_HOUR: u64 = 50;
const MAX_CUTS: u64 = 200;
/// The file that lists failing seeds and the commits on which they were found.
const FAILING: &str = "failing.json";

/// The options of `cargo ci nightly`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Duration in hours, such as 8 or 0.5. New seeds and fuzzing get at least half of it, so a slow machine takes longer
    #[arg(long, value_parser = parse_hours)]
    hours: Duration,
    /// Directory for the report, repro files, timelines and logs. Failures recorded there by earlier runs are retried
    #[arg(long, default_value = "target/nightly")]
    out: PathBuf,
}

fn parse_hours(text: &str) -> Result<Duration, String> {
    let hours: f64 = text.parse().map_err(|_| format!("{text} is not a number"))?;
    if !(0.01..=1_000.0).contains(&hours) {
        return Err("the duration must be between 0.01 and 1000 hours".to_owned());
    }
    Ok(Duration::from_secs_f64(hours * 3_600.0))
}

/// Runs the long tests, real servers under faults and on Kubernetes, the simulator and the fuzzers, then writes the
/// report. Fails if they found any problem.
pub(crate) fn run(root: &Path, options: &Options) -> Result<(), Failure> {
    let start = Instant::now();
    let targets = fuzz::targets(root)?;
    let commit = shell::output(root, "git", &["rev-parse", "--short=12", "HEAD"])?;
    let commit = commit.trim().to_owned();
    let (out, place) = (root.join(&options.out), options.out.join(&commit));
    let mut search = Search { root, out: out.join(&commit), place, commit, steps: Vec::new() };
    std::fs::create_dir_all(&search.out).map_err(Failure::file(&search.out))?;
    let mut night = NightlyResults { commit: search.commit.clone(), ..NightlyResults::default() };
    night.earlier = rerun_failures(&search, &out.join(FAILING))?;
    let long = [("SIERRADB_TEST_SEARCH", "long"), ("CARGO_PROFILE_DEV_OPT_LEVEL", "1")];
    search.step(
        "tests",
        &long,
        &["test", "--workspace", "--no-fail-fast", "--", "--include-ignored"].map(str::to_owned),
    )?;
    search.step("corpus", &[], &sim::corpus_command())?;
    night.bugs = Bug::read_all(&search.step("mutants", &[], &sim::mutant_command(&[]))?);
    for name in ["bench", "faults"] {
        let checked = lint::check_separate_crate(root, name);
        night.failed_steps.extend(checked.err().map(|it| it.to_string()));
    }
    let cuts = (options.hours.as_secs() * CUTS_PER_HOUR / 3_600).clamp(1, MAX_CUTS);
    let command = ["ci", "faults", "--cuts", &cuts.to_string()].map(str::to_owned);
    match read_verdict(&search.step("faults", &[], &command)?) {
        Ok(summary) => night.faults = Some(summary.to_owned()),
        Err(reason) => night.failed_steps.push(format!("real servers (`faults.log`): {reason}")),
    }
    match read_verdict(&search.step("kubernetes", &[], &["ci", "kubernetes"].map(str::to_owned))?) {
        Ok(summary) => night.kubernetes = Some(summary.to_owned()),
        Err(reason) => night.failed_steps.push(format!("Kubernetes (`kubernetes.log`): {reason}")),
    }
    let (minutes, seconds) = search_times(options.hours, start.elapsed(), targets.len());
    let place = search.place.to_string_lossy().into_owned();
    let command = sim::run_command(&["--minutes", &minutes.to_string(), "--json", "--out", &place]);
    night.lanes = Lane::read_all(&search.step("sim", &[], &command)?, &search.commit);
    for name in sim::LANES {
        if !night.lanes.iter().any(|lane| lane.name == name) {
            night.failed_steps.push(format!("lane {name} did not finish; see `sim.log`"));
        }
    }
    // Save the failing seeds now, so that they are not lost if a later step fails or times out.
    write(&out.join(FAILING), &serialize_failures(&night))?;
    for name in &targets {
        let command = fuzz::command(root, name, seconds)?;
        let log = search.step(&format!("fuzz-{name}"), &fuzz::ENVIRONMENT, &command)?;
        night.targets.push(Target::read(name, &log));
    }
    night.steps = std::mem::take(&mut search.steps);
    night.minutes = start.elapsed().as_secs() / 60;
    write(&search.out.join("report.md"), &report::markdown(&night))?;
    write(&search.out.join("report.html"), &page::html(&night))?;
    println!("{}", report::markdown(&night));
    println!("report: {}", search.out.join("report.html").display());
    if night.is_clean() { Ok(()) } else { Err(Failure::Night) }
}

/// Returns the minutes for new seeds and the seconds for each fuzz target, once the other checks have taken `elapsed`.
fn search_times(total: Duration, elapsed: Duration, targets: usize) -> (u64, u64) {
    let seconds = total.saturating_sub(elapsed).max(total / 2).as_secs();
    let simulated = seconds * SIMULATION_PERCENT / 100;
    // libFuzzer takes a time of 0 as no limit.
    ((simulated / 60).max(1), ((seconds - simulated) / targets.max(1) as u64).max(1))
}

/// The directories, commit and finished steps of one nightly search.
struct Search<'a> {
    root: &'a Path,
    out: PathBuf,
    /// `out` relative to the workspace root, as it appears in the report's commands.
    place: PathBuf,
    commit: String,
    steps: Vec<Step>,
}

impl Search<'_> {
    /// Runs a step that must succeed, records it for the report, and returns its output.
    fn step(
        &mut self,
        name: &str,
        environment: &[(&str, &str)],
        arguments: &[String],
    ) -> Result<String, Failure> {
        let start = Instant::now();
        let (has_passed, output) = self.cargo(name, environment, arguments)?;
        let (name, seconds) = (name.to_owned(), start.elapsed().as_secs());
        self.steps.push(Step { name, seconds, has_passed });
        Ok(output)
    }

    /// Runs `cargo` and saves its output to a log. Returns whether it succeeded, and that output.
    fn cargo(
        &self,
        name: &str,
        environment: &[(&str, &str)],
        arguments: &[String],
    ) -> Result<(bool, String), Failure> {
        let log = self.out.join(format!("{name}.log"));
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let status = shell::logged(self.root, environment, "cargo", &arguments, &log)?;
        let bytes = std::fs::read(&log).map_err(Failure::file(&log))?;
        Ok((status.success(), String::from_utf8_lossy(&bytes).into_owned()))
    }
}

/// Reruns the failures of earlier nights, and returns each with whether it still fails.
fn rerun_failures(search: &Search<'_>, path: &Path) -> Result<Vec<(FailingSeed, bool)>, Failure> {
    let Ok(text) = std::fs::read_to_string(path) else { return Ok(Vec::new()) };
    let known: Vec<Value> = serde_json::from_str(&text).unwrap_or_default();
    let mut tried = Vec::new();
    for failing in known.iter().filter_map(from_json) {
        let command = failing.command.split(" #").next().unwrap_or_default();
        let mut arguments: Vec<String> =
            command.split_whitespace().skip(1).map(ToOwned::to_owned).collect();
        if !arguments.iter().any(|it| it == "--release") {
            arguments.insert(1.min(arguments.len()), "--release".to_owned());
        }
        let name = format!("earlier-{}-{}", failing.lane, failing.seed);
        let (has_passed, output) = search.cargo(&name, &[], &arguments)?;
        let fails = ["FAIL", "replay   reproduced", "replay   something else"];
        let is_failure = |line: &str| fails.iter().any(|it| line.starts_with(it));
        tried.push((failing, !has_passed || output.lines().any(is_failure)));
    }
    Ok(tried)
}

fn from_json(value: &Value) -> Option<FailingSeed> {
    let text = |name| value.get(name).and_then(Value::as_str).map(ToOwned::to_owned);
    Some(FailingSeed {
        commit: text("commit")?,
        lane: text("lane")?,
        seed: text("seed")?,
        what: text("what")?,
        command: text("command")?,
    })
}

/// Serializes the current failures, for the next night to rerun.
fn serialize_failures(night: &NightlyResults) -> String {
    let old =
        night.earlier.iter().filter(|(_, still_fails)| *still_fails).map(|(failing, _)| failing);
    let new = night.lanes.iter().flat_map(|lane| &lane.failing);
    let all: Vec<Value> = old
        .chain(new)
        .map(|it| json!({"commit": it.commit, "lane": it.lane, "seed": it.seed, "what": it.what, "command": it.command}))
        .collect();
    format!("{:#}\n", Value::from(all))
}

fn write(path: &Path, text: &str) -> Result<(), Failure> {
    std::fs::write(path, text).map_err(Failure::file(path))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    #[test]
    fn searches_get_half_of_the_time_however_long_the_other_checks_take() {
        let hours = |hours: u64| Duration::from_secs(hours * 3_600);
        assert_eq!(super::search_times(hours(4), hours(1), 20), (144, 108));
        assert_eq!(super::search_times(hours(2), hours(3), 20), (48, 36));
    }

    #[test]
    fn nightly_workflow_caches_failing_seeds_even_if_the_job_fails() {
        let workflow = include_str!("../../../.github/workflows/nightly.yml");
        let steps: Vec<&str> = workflow.split("\n      - ").collect();
        let position = |text| steps.iter().position(|step| step.contains(text)).unwrap();
        let order = ["actions/cache/restore@", "cargo ci nightly", "actions/cache/save@"];
        let [restore, search, save] = order.map(position);
        assert!(restore < search && search < save);
        assert!(steps[save].starts_with("if: always()"));
        // GitHub Actions restores a cache only if the restore and save steps list the same paths.
        let paths = |step: usize| -> Vec<&str> {
            steps[step].lines().map(str::trim).filter(|it| it.starts_with("target/")).collect()
        };
        assert_eq!(paths(restore), paths(save));
        assert!(paths(save).iter().any(|path| path.ends_with(super::FAILING)));
    }
}
