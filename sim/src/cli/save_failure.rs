//! Shrinks a failure, saves it as a repro file and a timeline, and prints the `REPRO:` line.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use super::args::watch::Stopwatch;
use super::args::{CliError, print_line};
use crate::campaign::sim_command;
use crate::lane::Run;
use crate::lane::everything::Options;
use crate::repro::{Repro, ShrinkReport};
use crate::shrink::shrink;
use crate::{files, timeline};

/// The number of runs after which a new failure is saved as it is. `sim shrink` continues from there.
const MAX_RUNS: u64 = 600;

/// Shrinks `run` and prints by how much. Returns `None` if it does not fail.
pub(super) fn shrink_and_report(
    run: &Run,
    options: &Options,
    may_continue: &dyn Fn(u64) -> bool,
) -> Option<Repro> {
    let (repro, requests) = shrink(run, options, may_continue)?;
    let (ShrinkReport { from_acts, from_requests, runs }, acts) =
        (repro.shrunk?, repro.run.act_count());
    print_line(&format!(
        "shrink   acts {from_acts}→{acts}  requests {from_requests}→{requests}  {runs} runs"
    ));
    Some(repro)
}

/// Shrinks `run` for at most `limit`, and saves the result in `out`. Returns the `REPRO:` line, or `None` if the
/// failure does not recur.
pub(super) fn shrink_and_save(
    run: &Run,
    limit: Duration,
    mutants: &BTreeSet<String>,
    out: &Path,
) -> Result<Option<String>, CliError> {
    let options = Options { mutants: mutants.clone(), keeps_events: false };
    let clock = Stopwatch::start();
    let may_continue = |runs| runs < MAX_RUNS && clock.elapsed() < limit;
    let Some(repro) = shrink_and_report(run, &options, &may_continue) else { return Ok(None) };
    let file = out.join(format!("{}.json", repro.file_name()));
    let page = out.join(format!("{}.html", repro.file_name()));
    let events = repro.replay(true).events;
    for (path, text) in [(&file, repro.to_json()), (&page, timeline::render_html(&repro, &events))]
    {
        files::write(path, &text)
            .map_err(|source| CliError::File { path: path.clone(), source })?;
    }
    print_line(&format!("TIMELINE {}", page.display()));
    let (command, path, seed) = (sim_command(mutants), file.display(), run.seed());
    let signature = &repro.violation.signature;
    let line = format!("REPRO: {command} replay {path}   # seed {seed:#x} {signature}");
    print_line(&line);
    Ok(Some(line))
}
