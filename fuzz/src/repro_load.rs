//! Fuzzes the simulator's repro files. Each input must either be rejected or produce a simulation that terminates.

use sim::lane::everything::{self, Options};
use sim::repro::Repro;
use sim::spec::RunSpec;

/// Simulations that inject faults for longer than this are skipped, because they would slow fuzzing down.
const MAX_FAULTS_MS: u64 = 1_000;
/// Simulations with more than `MAX_REQUESTS` requests or `MAX_CLIENTS` clients are skipped.
const MAX_REQUESTS: usize = 20;
const MAX_CLIENTS: usize = 4;

/// Parses the input as a repro file, and runs it if it is valid and small. Violations that the run finds are ignored.
pub fn repro_load(bytes: &[u8]) {
    if let Ok(repro) = Repro::parse(bytes) {
        repro.run.servers().into_iter().for_each(run_small);
    }
}

/// Runs a simulation twice and checks that the traces match. Skips simulations that exceed the `MOST_*` limits.
pub(crate) fn run_small(run: &RunSpec) {
    let (_, requests) = run.size();
    let is_small = run.settings.faults_ms <= MAX_FAULTS_MS
        && requests <= MAX_REQUESTS
        && run.clients.len() + run.roles.len() <= MAX_CLIENTS;
    if is_small {
        let trace = || everything::run(run, &Options::default()).trace_hash;
        assert_eq!(trace(), trace(), "a run is a function of what is asked for");
    }
}
