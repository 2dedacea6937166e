//! Starts the programs that use plain commands, and tests them under faults.

use super::host::Host;
use super::install::install;
use super::list::{DependencySet, PY_VERSION};
use super::process::RunningProgram;
use super::report::Row;
use super::run::InstallDirs;
use super::{fault_rounds, version};
use crate::error::Failure;
use std::path::Path;

/// A program that appends the payments from its stdin, and prints each new balance of any account.
pub(super) struct Program {
    pub(super) file: &'static str,
    kit: DependencySet,
    /// The command that starts it, without the server's URL.
    command: &'static [&'static str],
    /// The command that prints the version of its client library.
    version: &'static [&'static str],
}

pub(super) const PROGRAMS: &[Program] = &[
    Program {
        file: "accounts.py",
        kit: DependencySet::Python,
        command: &["{kit}/bin/python", "{root}/sierradb/examples/python/accounts.py"],
        version: PY_VERSION,
    },
    Program {
        file: "accounts.rs",
        kit: DependencySet::Examples,
        command: &["{kit}/accounts"],
        version: &["{lock}", "sierradb-client"],
    },
];

/// Tests each program that `is_wanted` selects, and returns one result row per program.
pub(super) fn try_programs(
    root: &Path,
    work: &Path,
    kits: &mut InstallDirs,
    binary: &Path,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<Row>, Failure> {
    let (mut rows, mut running) = (Vec::new(), Vec::new());
    let mut host = Host::start(binary, &work.join("data/programs"))?;
    for program in PROGRAMS.iter().filter(|program| is_wanted(program.file)) {
        let name = program.file;
        let kit = kits.entry(program.kit).or_insert_with(|| install(root, work, program.kit));
        let kit = kit.clone().map_err(|what| Failure::Output { command: name.to_owned(), what })?;
        let fill = |word: &&str| {
            word.replace("{kit}", &kit.display().to_string())
                .replace("{root}", &root.display().to_string())
        };
        let url = format!("redis://127.0.0.1:{}", host.port);
        let command = program.command.iter().map(fill).chain([url]).collect();
        let dir = work.join("data").join(name);
        std::fs::create_dir_all(&dir).map_err(Failure::file(&dir))?;
        running.push(RunningProgram::start(program, command, dir)?);
        let version = version::version(program.version, root, &fill);
        rows.push(Row { name, version, steps: [].into(), missing: None });
    }
    let mut outcome = fault_rounds::run(&mut host, running)?;
    for row in &mut rows {
        row.steps = outcome.remove(row.name).expect("every program takes part in the first round");
        println!("{}", row.line());
    }
    Ok(rows)
}
