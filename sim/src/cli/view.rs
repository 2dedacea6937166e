//! `sim explain`, `sim timeline` and `sim promises`.

use std::path::PathBuf;

use super::args::{Wrong, say};
use super::replay::{load, needs_mutants};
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

pub(super) fn explain(args: &FileArgs) -> Result<u8, Wrong> {
    let repro = load(&args.file)?;
    needs_mutants(&repro)?;
    let outcome = repro.replay(true);
    explain::lines(&repro, &outcome).iter().for_each(|line| say(line));
    Ok(0)
}

pub(super) fn timeline(args: &TimelineArgs) -> Result<u8, Wrong> {
    let repro = load(&args.file)?;
    needs_mutants(&repro)?;
    let events = repro.replay(true).events;
    if args.text {
        timeline::columns(&repro, &events).iter().for_each(|line| say(line));
        return Ok(0);
    }
    let path = args.out.clone().unwrap_or_else(|| args.file.with_extension("html"));
    let wrong = |source| Wrong::File { path: path.clone(), source };
    files::write(&path, &timeline::page(&repro, &events)).map_err(wrong)?;
    say(&format!("timeline {}", path.display()));
    Ok(0)
}

pub(super) fn promises() -> u8 {
    for Promise { id, text, checkers, faults, lanes, .. } in PROMISES {
        let lanes: Vec<String> = lanes.iter().map(ToString::to_string).collect();
        let (checkers, lanes) = (checkers.join(", "), lanes.join(", "));
        say(&format!(
            "{id:<4} {text}\n     checkers: {checkers}; faults: {faults}; lanes: {lanes}"
        ));
    }
    0
}
