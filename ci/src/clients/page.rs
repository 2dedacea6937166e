//! Runs the example programs that the clients page lists.

use super::host::Host;
use super::install::install;
use super::list::Kit;
use super::programs::{PROGRAMS, Program, source};
use super::report::Row;
use super::run::Kits;
use super::running::Running;
use super::{trial, version};
use crate::error::Failure;
use std::path::Path;

/// Tests each program that `is_wanted` selects, and returns one result row per program.
pub(super) fn try_programs(
    root: &Path,
    work: &Path,
    kits: &mut Kits,
    binary: &Path,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<Row>, Failure> {
    let mut rows = Vec::new();
    let mut running = Vec::new();
    let mut host = Host::start(binary, &work.join("data/programs"))?;
    for program in PROGRAMS.iter().filter(|program| is_wanted(program.file)) {
        let kit = kits.entry(program.kit).or_insert_with(|| install(root, work, program.kit));
        match kit {
            Ok(kit) => running.push(start(root, program, kit, host.port)?),
            // Node.js is optional. The other dependencies are needed to develop the server anyway.
            Err(missing) if program.kit == Kit::Node => {
                rows.push(Row::missing(program.file, missing));
            }
            Err(why) => {
                let command = program.file.to_owned();
                return Err(Failure::Output { command, what: why.clone() });
            }
        }
    }
    let outcome = trial::run(&mut host, running)?;
    for (file, steps) in outcome {
        let program = PROGRAMS.iter().find(|program| program.file == file);
        let version = program.map(|program| version_of(root, program, kits)).unwrap_or_default();
        let row = Row { name: file, version, steps, missing: None };
        println!("{}", row.line());
        rows.push(row);
    }
    Ok(rows)
}

/// Starts an example program in a fresh directory. Scripts are copied into the directory first.
fn start(
    root: &Path,
    program: &'static Program,
    kit: &Path,
    port: u16,
) -> Result<Running, Failure> {
    // Run scripts below their dependency directory, because Node.js searches parent directories for packages.
    let above = if program.kit == Kit::Examples { root.join("target/clients") } else { kit.into() };
    let dir = above.join("programs").join(program.file);
    if dir.exists() {
        std::fs::remove_dir_all(&dir).map_err(Failure::file(&dir))?;
    }
    std::fs::create_dir_all(&dir).map_err(Failure::file(&dir))?;
    let file = dir.join(program.file);
    if program.kit != Kit::Examples {
        let text = source(root, program.kit, program.file, port)?;
        std::fs::write(&file, text).map_err(Failure::file(&file))?;
    }
    let (kit, file) = (kit.display(), file.display().to_string());
    let command = match program.kit {
        Kit::Python => vec![format!("{kit}/bin/python"), file],
        Kit::Examples => {
            let name = program.file.trim_end_matches(".rs");
            vec![format!("{kit}/{name}"), format!("redis://127.0.0.1:{port}")]
        }
        _ => vec!["node".to_owned(), file],
    };
    Running::start(program, command, dir)
}

fn version_of(root: &Path, program: &Program, kits: &Kits) -> String {
    let kit = match kits.get(&program.kit) {
        Some(Ok(kit)) if program.kit != Kit::Examples => kit.clone(),
        _ => root.to_owned(),
    };
    version::version(program.version, &kit, &|word| {
        word.replace("{kit}", &kit.display().to_string())
    })
}
