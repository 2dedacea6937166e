//! `cargo ci coverage`: runs the simulator under cargo-llvm-cov, to list the lines of core, cluster and server that it
//! never reaches. cargo-llvm-cov adds its flags to those of `.cargo/config.toml`.

use crate::error::Failure;
use crate::{llvm, shell};
use std::path::Path;

/// Earlier versions do not know the build directory of Cargo 1.100.
const INSTALL: &str = "cargo install cargo-llvm-cov --locked --version ^0.9.4";

/// Patterns of the source files that do not count. Do not list code that a simulated server could run through `Io`.
const EXCLUDED: [&str; 4] = [
    // The other packages.
    "/(io|net|sim|protocol|client|console)/src/",
    // Checks, and entry points for the fuzzers.
    "/src/(.*/)?(fuzzing|recompute)[./]",
    // The command line, and the process around a server.
    "/server/src/(cli/|main.rs|base/(config/environment|logging|signals).rs)",
    // The simulator does not run TLS.
    "/server/src/.*/tls.rs",
];

/// The options of `cargo ci coverage`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Minutes to simulate, not counting the build
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    minutes: u64,
}

/// Prints the coverage of each file, and its unreached lines. Fails after that report if the simulator has failed.
pub(crate) fn run(root: &Path, options: &Options) -> Result<(), Failure> {
    shell::output(root, "cargo", &["llvm-cov", "--version"])
        .map_err(|_| Failure::Missing { install: INSTALL })?;
    let tools = llvm::find(root)?;
    let environment = [("LLVM_COV", &*tools.cov), ("LLVM_PROFDATA", &*tools.profdata)];
    let llvm_cov = |arguments: &[&str]| {
        shell::step_with_env(root, &environment, "cargo", &[&["llvm-cov"], arguments].concat())
    };
    llvm_cov(&["clean", "--workspace"])?;
    // The search has one thread, because more would contend for the counters.
    let search = ["run", "--once", "--no-shrink", &format!("--minutes={}", options.minutes)];
    let build = ["run", "--release", "--package=sim", "--no-report", "--"];
    let searched = llvm_cov(&[&build[..], &search].concat());
    let excluded = format!("--ignore-filename-regex={}", EXCLUDED.join("|"));
    let reported =
        llvm_cov(&["report", "--release", "--workspace", "--show-missing-lines", &excluded]);
    searched.and(reported)
}
