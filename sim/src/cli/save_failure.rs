//! Shrinks a failure, saves it as a repro file and a timeline, and prints the `REPRO:` line.

use std::collections::BTreeSet;
use std::path::Path;

use super::args::{CliError, print_line};
use crate::campaign::sim_command;
use crate::lane::everything::{self, Options};
use crate::repro::{Repro, ShrinkReport};
use crate::shrink::{Limits, shrink};
use crate::spec::RunSpec;
use crate::{files, timeline};

/// Shrinks `spec`, which fails with `signature`, and saves the result in `out`. Returns false if the failure does not
/// recur.
pub(super) fn shrink_and_save(
    spec: &RunSpec,
    signature: &str,
    mutants: &BTreeSet<String>,
    out: &Path,
) -> Result<bool, CliError> {
    let options = Options { mutants: mutants.clone(), keeps_events: false };
    let (from_acts, from_requests) = spec.size();
    let shrunk = shrink(spec, signature, &options, Limits::default());
    let names: Vec<String> = mutants.iter().cloned().collect();
    let Some(mut repro) = Repro::new(shrunk.spec, &shrunk.outcome, names) else {
        return Ok(false);
    };
    let (acts, requests) = repro.run.size();
    print_line(&format!(
        "shrink   acts {from_acts}→{acts}  requests {from_requests}→{requests}  {} runs",
        shrunk.runs
    ));
    repro.shrunk = Some(ShrinkReport { from_acts, from_requests, runs: shrunk.runs });
    let file = out.join(format!("{}.json", repro.file_name()));
    let page = out.join(format!("{}.html", repro.file_name()));
    let events = everything::run(&repro.run, &repro.options(true)).events;
    for (path, text) in [(&file, repro.to_json()), (&page, timeline::render_html(&repro, &events))]
    {
        files::write(path, &text)
            .map_err(|source| CliError::File { path: path.clone(), source })?;
    }
    print_line(&format!("TIMELINE {}", page.display()));
    let (command, path, seed) = (sim_command(mutants), file.display(), spec.seed);
    print_line(&format!("REPRO: {command} replay {path}   # seed {seed:#x} {signature}"));
    Ok(true)
}
