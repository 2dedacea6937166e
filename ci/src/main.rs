//! `cargo ci <stage>`, the entry point for all CI jobs. A stage exits with 0, or prints the reason for its failure as
//! the last line and exits with 1.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a tool for developers: it starts processes, reads files, measures time and prints"
)]

mod bench;
mod binary;
mod book;
mod clients;
mod coverage;
mod deny;
mod dist;
mod faults;
mod fuzz;
mod kubernetes;
mod lint;
mod llvm;
mod nightly;
mod release;
mod sim;
mod tidy;

use ci::{conda, error, shell};
use clap::{Parser, Subcommand};
use error::Failure;
use std::process::ExitCode;

/// Checks, tests and measures SierraDB.
#[derive(Parser)]
#[command(name = "cargo ci", version)]
struct Arguments {
    #[command(subcommand)]
    stage: Stage,
}

#[derive(Subcommand)]
enum Stage {
    /// Formatting, clippy, the rules of `tidy`, and the check that the product holds no simulator
    Lint,
    /// The rules that neither rustc nor clippy knows: sizes, layout, dependencies, words, documents
    Tidy,
    /// The simulator over many seeds
    Sim(sim::Seeds),
    /// That the simulator catches every deliberate bug
    Mutants(sim::Mutants),
    /// The lines of core, cluster and server that the simulator reaches
    Coverage(coverage::Options),
    /// Real servers under power cuts, pauses and partitions, checked for linearizability; needs root
    Faults(faults::Options),
    /// The Helm chart in a real API server, with real servers as its pods; needs root
    Kubernetes(kubernetes::Options),
    /// libFuzzer on the targets of `fuzz/`
    Fuzz(fuzz::Options),
    /// A night of searching: long tests, real faults, new seeds and fuzzing within a time, and one report
    Nightly(nightly::Options),
    /// The documents as a site, with every link looked at
    Book,
    /// Clients of many languages on a real server, as a table
    Clients(clients::Options),
    /// SierraDB compared with Redis, Valkey, PostgreSQL, UmaDB and etcd: rates, CPU time, latency, memory, startup
    Bench(bench::Options),
    /// Builds the server for packages, with profile-guided optimization
    Dist,
    /// Writes the files of a release into target/release-files: server and client packages, the chart, checksums
    Release(release::Options),
    /// Licences, sources and known faults of all dependencies
    Deny,
    /// That the release server holds no simulated disk and no mutants
    Binary,
}

fn main() -> ExitCode {
    match run(Arguments::parse().stage) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("FAILED: {failure}");
            ExitCode::FAILURE
        }
    }
}

fn run(stage: Stage) -> Result<(), Failure> {
    let root = shell::workspace_root()?;
    match stage {
        Stage::Lint => lint::run(&root),
        Stage::Tidy => tidy::run(&root),
        Stage::Sim(seeds) => sim::run(&root, &seeds),
        Stage::Mutants(mutants) => sim::mutants(&root, &mutants),
        Stage::Coverage(options) => coverage::run(&root, &options),
        Stage::Faults(options) => faults::run(&root, &options),
        Stage::Kubernetes(options) => kubernetes::run(&root, &options),
        Stage::Fuzz(options) => fuzz::run(&root, &options),
        Stage::Nightly(options) => nightly::run(&root, &options),
        Stage::Book => book::run(&root),
        Stage::Clients(options) => clients::try_all(&root, &options),
        Stage::Bench(options) => bench::run(&root, &options),
        Stage::Dist => dist::run(&root),
        Stage::Release(options) => release::run(&root, &options),
        Stage::Deny => deny::run(&root),
        Stage::Binary => binary::run(&root),
    }
}
