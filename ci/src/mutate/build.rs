//! Builds the simulator from a copy of the repository that has the mutants, leaving out those that do not compile.

use super::mutant::{Mutant, rewrite};
use super::sample::Files;
use crate::error::Failure;
use crate::shell;
use serde_json::Value;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

pub(super) type MutantsByNumber = BTreeMap<usize, Mutant>;

/// Builds the simulator in `folder`, and returns its path. Removes the mutants that the compiler rejects.
pub(super) fn simulator(
    folder: &Path,
    files: &Files,
    mutants: &mut MutantsByNumber,
) -> Result<PathBuf, Failure> {
    let source = folder.join("source");
    remove_stale(&source, &source, files)?;
    let arguments = [
        "build",
        "--quiet",
        "--release",
        "--package=sim",
        "--target-dir=..",
        "--message-format=json",
    ];
    // Each round ends the loop or removes at least one mutant.
    loop {
        println!("--- building the simulator with {} mutants", mutants.len());
        copy(&source, files, mutants)?;
        let output = shell::clean_command(&source, "cargo", &arguments)
            .output()
            .map_err(|source| Failure::Start { command: "cargo build".to_owned(), source })?;
        if output.status.success() {
            return Ok(folder.join("release/sim"));
        }
        let errors: Vec<Value> = String::from_utf8_lossy(&output.stdout)
            .lines()
            .filter_map(|line| serde_json::from_str::<Value>(line).ok()?.get("message").cloned())
            .filter(|message| message.get("level").is_some_and(|it| it == "error"))
            .collect();
        let rejected: Vec<usize> = errors.iter().flat_map(|error| causes(error, mutants)).collect();
        if rejected.is_empty() {
            let errors: String =
                errors.iter().filter_map(|it| it.get("rendered")?.as_str()).collect();
            return Err(Failure::Build {
                errors: errors + &String::from_utf8_lossy(&output.stderr),
            });
        }
        for mutant in rejected.iter().filter_map(|number| mutants.remove(number)) {
            println!("does not compile: {}:{} {}", mutant.path, mutant.line, mutant.change);
        }
    }
}

/// Returns the mutants on the lines that a compiler error names, or else those in the functions that it names.
pub(super) fn causes(error: &Value, mutants: &MutantsByNumber) -> Vec<usize> {
    let notes = error.get("children").and_then(Value::as_array).into_iter().flatten();
    let spans = notes.chain([error]).filter_map(|it| it.get("spans")?.as_array()).flatten();
    let places: Vec<(&str, usize)> = spans
        .filter_map(|it| {
            Some((it.get("file_name")?.as_str()?, it.get("line_start")?.as_u64()?.try_into().ok()?))
        })
        .collect();
    let within = |lines: fn(&Mutant) -> &RangeInclusive<usize>| -> Vec<usize> {
        let is_named = |it: &Mutant| {
            places.iter().any(|(path, line)| *path == it.path && lines(it).contains(line))
        };
        mutants.iter().filter(|(_, it)| is_named(it)).map(|(number, _)| *number).collect()
    };
    let nearest = within(|it| &it.lines);
    if nearest.is_empty() { within(|it| &it.function) } else { nearest }
}

/// Writes only the files that differ, so that cargo does not rebuild the other crates.
fn copy(source: &Path, files: &Files, mutants: &MutantsByNumber) -> Result<(), Failure> {
    // The copy is inside the repository, so cargo already reads the repository's configuration.
    for (path, bytes) in files.iter().filter(|(path, _)| !path.starts_with(".cargo/")) {
        let in_file = mutants.iter().filter(|(_, it)| it.path == *path);
        let own: Vec<_> = in_file.map(|(number, it)| (*number, it)).collect();
        let rewritten = (!own.is_empty()).then(|| rewrite(&String::from_utf8_lossy(bytes), &own));
        let (bytes, path) =
            (rewritten.as_ref().map_or(&bytes[..], String::as_bytes), source.join(path));
        if !std::fs::read(&path).is_ok_and(|old| old == bytes) {
            std::fs::create_dir_all(path.parent().unwrap_or(source))
                .and_then(|()| std::fs::write(&path, bytes))
                .map_err(Failure::file(&path))?;
        }
    }
    Ok(())
}

/// Removes the files of an earlier copy that the repository no longer has.
fn remove_stale(source: &Path, folder: &Path, files: &Files) -> Result<(), Failure> {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_type().is_ok_and(|it| it.is_dir()) {
            remove_stale(source, &path, files)?;
        } else if path
            .strip_prefix(source)
            .is_ok_and(|it| !files.contains_key(&*it.to_string_lossy()))
        {
            std::fs::remove_file(&path).map_err(Failure::file(&path))?;
        }
    }
    Ok(())
}
