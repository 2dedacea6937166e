//! Runs the instrumented simulator, merges the coverage profiles, and reports line coverage.

use super::build::{self, TARGET_DIR};
use super::lcov::{self, Files};
use super::report;
use crate::error::Failure;
use crate::llvm::{self, Tools};
use crate::shell;
use std::path::{Path, PathBuf};

/// Each simulator lane (kind of simulation), with the percentage of the time budget that it runs for.
const LANES: [(&str, u64); 4] =
    [("everything", 70), ("disk", 10), ("replica", 10), ("members", 10)];
/// The size of the seed range assigned to each simulator process.
const SEEDS_PER_PROCESS: usize = 1 << 20;

/// The options of `cargo ci coverage`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Minutes to simulate on every core, not counting the build
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    minutes: u64,
}

/// Measures and reports the coverage. Fails if a seed fails.
pub(crate) fn run(root: &Path, options: &Options) -> Result<(), Failure> {
    let tools = llvm::find(root)?;
    let simulator = build::simulator(root)?.to_string_lossy().into_owned();
    let out = root.join(TARGET_DIR).join("runs");
    if out.exists() {
        std::fs::remove_dir_all(&out).map_err(Failure::file(&out))?;
    }
    std::fs::create_dir_all(&out).map_err(Failure::file(&out))?;
    let measurement = Measurement { root, simulator, out };
    let mut processes = Vec::new();
    for (lane, percent) in LANES {
        processes.extend(measurement.run_lane(lane, options.minutes * 60 * percent / 100)?);
    }
    let files = measurement.merge(&tools, &processes)?;
    let missed = root.join(TARGET_DIR).join("missed.txt");
    std::fs::write(&missed, report::missed(root, &files)?).map_err(Failure::file(&missed))?;
    println!("{}unreached lines: {}", report::table(&files), missed.display());
    // Check for failed seeds only now, because the coverage report is useful even if a seed failed.
    check_seeds(&processes)
}

struct Measurement<'a> {
    root: &'a Path,
    simulator: String,
    /// The directory for simulator logs and coverage profiles.
    out: PathBuf,
}

/// The files that one simulator process has written.
struct Process {
    log: PathBuf,
    profile: String,
}

impl Measurement<'_> {
    /// Runs `lane` in one simulator process per core. Threads would be slower, because they contend for coverage
    /// counters.
    fn run_lane(&self, lane: &str, seconds: u64) -> Result<Vec<Process>, Failure> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        std::thread::scope(|scope| {
            let start = |core| scope.spawn(move || self.run_process(lane, core, seconds));
            let threads: Vec<_> = (0..cores).map(start).collect();
            let results = threads.into_iter().map(|thread| thread.join());
            results.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
        })
    }

    fn run_process(&self, lane: &str, core: usize, seconds: u64) -> Result<Process, Failure> {
        let log = self.out.join(format!("{lane}-{core}.log"));
        let profile = log.with_extension("profraw").to_string_lossy().into_owned();
        let seeds = format!("{}..{}", core * SEEDS_PER_PROCESS, (core + 1) * SEEDS_PER_PROCESS);
        let budget = format!("{seconds}s");
        let arguments = [
            "run",
            "--once",
            "--no-shrink",
            "--lane",
            lane,
            "--seeds",
            &seeds,
            "--budget",
            &budget,
        ];
        let environment = [("LLVM_PROFILE_FILE", profile.as_str())];
        shell::logged(self.root, &environment, &self.simulator, &arguments, &log)?;
        Ok(Process { log, profile })
    }

    fn merge(&self, tools: &Tools, processes: &[Process]) -> Result<Files, Failure> {
        let merged = self.out.join("all.profdata").to_string_lossy().into_owned();
        let mut merge = vec!["merge", "--sparse", "--output", &merged];
        merge.extend(processes.iter().map(|process| process.profile.as_str()));
        shell::output(self.root, &tools.profdata, &merge)?;
        let export = [
            "export",
            "--format=lcov",
            "--skip-functions",
            "--instr-profile",
            &merged,
            &self.simulator,
        ];
        Ok(lcov::parse(&shell::output(self.root, &tools.cov, &export)?, self.root))
    }
}

/// Prints each simulator process's result, and fails if a seed failed or a process did not finish. Exit codes are
/// ignored, because the simulator also exits with 1 if it ran too briefly to reach every required code path.
fn check_seeds(processes: &[Process]) -> Result<(), Failure> {
    let mut result = Ok(());
    for Process { log, .. } in processes {
        let text = std::fs::read_to_string(log).map_err(Failure::file(log))?;
        let is_shown =
            |line: &&str| ["run ", "FAIL", "REPRO"].iter().any(|it| line.starts_with(it));
        text.lines().filter(is_shown).for_each(|line| println!("{line}"));
        if !is_clean(&text) {
            let what = format!("a seed failed or the run did not finish; see {}", log.display());
            result = Err(Failure::Output { command: "sim run".to_owned(), what });
        }
    }
    result
}

fn is_clean(log: &str) -> bool {
    let has = |start: &str| log.lines().any(|line| line.starts_with(start));
    has("run ") && !has("FAIL")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simulator_log_check_rejects_failed_seeds_but_allows_missed_coverage_marks() {
        assert!(is_clean("run      lane disk  9 ok  0 failed\nMISSED   segment.roll\n"));
        assert!(!is_clean("run      lane disk  8 ok  1 failed\nFAIL     seed 0x5  acked/lost\n"));
        assert!(!is_clean(""));
    }
}
