//! `sim explain`, `sim timeline` and `sim promises`.

use std::path::PathBuf;

use super::args::{CliError, print_line};
use super::replay::{load_repro, require_mutant_build};
use crate::promises::{PROMISES, Promise};
use crate::{explain, files, timeline};

#[derive(Debug, clap::Args)]
pub(super) struct FileArgs {
    /// The repro file.
    file: PathBuf,
}

#[derive(Debug, clap::Args)]
pub(super) struct TimelineArgs {
    /// The repro file.
    file: PathBuf,
    /// Path of the HTML page [default: next to the repro file].
    #[arg(long)]
    out: Option<PathBuf>,
    /// Print the timeline as text instead.
    #[arg(long)]
    text: bool,
}

pub(super) fn explain(args: &FileArgs) -> Result<u8, CliError> {
    let repro = load_repro(&args.file)?;
    require_mutant_build(&repro)?;
    let outcome = repro.replay(true);
    explain::explain_failure(&repro, &outcome).iter().for_each(|line| print_line(line));
    Ok(0)
}

pub(super) fn render_timeline(args: &TimelineArgs) -> Result<u8, CliError> {
    let repro = load_repro(&args.file)?;
    require_mutant_build(&repro)?;
    let events = repro.replay(true).events;
    if args.text {
        timeline::render_text(&repro, &events).iter().for_each(|line| print_line(line));
        return Ok(0);
    }
    let path = args.out.clone().unwrap_or_else(|| args.file.with_extension("html"));
    let wrong = |source| CliError::File { path: path.clone(), source };
    files::write(&path, &timeline::render_html(&repro, &events)).map_err(wrong)?;
    print_line(&format!("timeline {}", path.display()));
    Ok(0)
}

pub(super) fn print_promises() -> u8 {
    for Promise { id, text, checkers, faults, lanes, .. } in PROMISES {
        let lanes: Vec<String> = lanes.iter().map(ToString::to_string).collect();
        let (checkers, lanes) = (checkers.join(", "), lanes.join(", "));
        print_line(&format!(
            "{id:<4} {text}\n     checkers: {checkers}; faults: {faults}; lanes: {lanes}"
        ));
    }
    0
}
