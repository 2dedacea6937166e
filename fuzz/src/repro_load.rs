//! Fuzzes repro files: each is rejected or gives a run that terminates.

use sim::lane::everything::{self, Options};
use sim::repro::Repro;
use sim::spec::RunSpec;

/// Longer runs would only make the search slower.
const MOST_FAULTS_MS: u64 = 1_000;
/// The same for their requests and clients.
const MOST_REQUESTS: usize = 20;
const MOST_CLIENTS: usize = 4;

/// Reads the bytes as a repro file and, if it is one and small, runs it. What it breaks is its own business.
pub fn repro_load(bytes: &[u8]) {
    if let Ok(repro) = Repro::read(bytes) {
        run_small(&repro.run);
    }
}

/// Runs twice what does not take long.
pub(crate) fn run_small(run: &RunSpec) {
    let (_, requests) = run.size();
    let is_small = run.settings.faults_ms <= MOST_FAULTS_MS
        && requests <= MOST_REQUESTS
        && run.clients.len() + run.roles.len() <= MOST_CLIENTS;
    if is_small {
        let trace = || everything::run(run, &Options::default()).trace_hash;
        assert_eq!(trace(), trace(), "a run is a function of what is asked for");
    }
}
