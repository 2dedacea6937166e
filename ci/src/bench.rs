//! Builds and starts the crate in `ci/bench/`, which has the benchmarks and the training for `cargo ci dist`.

use crate::error::Failure;
use crate::shell;
use std::path::Path;

/// The arguments of `cargo ci bench`, which the crate parses.
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct Options {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<String>,
}

pub(crate) fn run(root: &Path, options: &Options) -> Result<(), Failure> {
    start(root, &Vec::from_iter(options.arguments.iter().map(String::as_str)))
}

/// Runs the training workload on the server `binary`.
pub(crate) fn train(root: &Path, binary: &Path) -> Result<(), Failure> {
    start(root, &["--train", "--binary", &binary.to_string_lossy()])
}

/// The load generator shares the cores with the servers, so an unoptimised one would distort the figures.
fn start(root: &Path, arguments: &[&str]) -> Result<(), Failure> {
    let manifest = "--manifest-path=ci/bench/Cargo.toml";
    let run = ["run", "--release", "--locked", manifest, "--target-dir=target/bench-build", "--"];
    shell::step(root, "cargo", &[&run, arguments].concat())
}
