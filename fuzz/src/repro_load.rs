//! Fuzzes repro files: each is rejected or gives a run that terminates.

use sim::lane::everything::{self, Options};
use sim::repro::Repro;
use sim::spec::RunSpec;

/// The longest fault phase of a run that is executed. Longer runs would only slow fuzzing down.
const MOST_FAULTS_MS: u64 = 1_000;
/// The limits on the requests and clients of a run that is executed.
const MOST_REQUESTS: usize = 20;
const MOST_CLIENTS: usize = 4;

/// Parses the input as a repro file, and runs it if it is valid and small. Violations that the run finds are ignored.
pub fn repro_load(bytes: &[u8]) {
    if let Ok(repro) = Repro::read(bytes) {
        run_small(&repro.run);
    }
}

/// Executes a small run twice and checks that the traces match. Skips larger runs.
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
