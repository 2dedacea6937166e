//! Reads the repository, and puts its mutants into a random order.

use super::find;
use super::mutant::Mutant;
use crate::error::Failure;
use crate::{coverage, shell};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The contents of all files by path. They are read once, so that edits during a measurement do not affect it.
pub(super) type Files = BTreeMap<String, Vec<u8>>;

/// Reads all files that git does not ignore.
pub(super) fn read(root: &Path) -> Result<Files, Failure> {
    let arguments = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let paths = shell::output(root, "git", &arguments)?;
    let read = |path: &str| {
        Ok((path.to_owned(), std::fs::read(root.join(path)).map_err(Failure::file(path))?))
    };
    paths.split('\0').filter(|path| root.join(path).is_file()).map(read).collect()
}

/// Returns the mutants of all code that the simulator can run.
pub(super) fn mutants(files: &Files) -> Result<Vec<Mutant>, Failure> {
    let (mut mutants, mut tests) = (Vec::new(), Vec::<PathBuf>::new());
    for (path, source) in files {
        let Some(module) =
            path.strip_suffix(".rs").filter(|_| coverage::is_measured(Path::new(path)))
        else {
            continue;
        };
        let listing = find::list(path, &String::from_utf8_lossy(source)).map_err(|error| {
            Failure::Build { errors: format!("{path}:{}: {error}", error.span().start().line) }
        })?;
        let folder = Path::new(module.trim_end_matches("/mod").trim_end_matches("/lib"));
        tests.extend(listing.test_modules.iter().map(|name| folder.join(name)));
        mutants.extend(listing.mutants);
    }
    mutants.retain(|it| {
        !tests.iter().any(|test| Path::new(it.path.trim_end_matches(".rs")).starts_with(test))
    });
    Ok(mutants)
}

/// Keeps the mutants on lines that were added or changed since `commit`, including uncommitted ones.
pub(super) fn keep_changed(
    root: &Path,
    commit: &str,
    mutants: &mut Vec<Mutant>,
) -> Result<(), Failure> {
    let diff = [
        "diff",
        "--unified=0",
        "--no-prefix",
        "--no-color",
        "--no-ext-diff",
        "--end-of-options",
        commit,
        "--",
        "*.rs",
    ];
    let diff = shell::output(root, "git", &diff)?;
    let mut changed = changed_lines(&diff);
    let untracked = shell::output(root, "git", &["ls-files", "--others", "--exclude-standard"])?;
    untracked.lines().for_each(|path| changed.entry(path).or_default().push(0..usize::MAX));
    mutants.retain(|it| {
        changed
            .get(it.path.as_str())
            .is_some_and(|all| all.iter().any(|lines| lines.contains(&it.line)))
    });
    Ok(())
}

/// Returns the new lines of each file in a diff without context.
pub(super) fn changed_lines(diff: &str) -> BTreeMap<&str, Vec<Range<usize>>> {
    let hunk = |line: &str| {
        let added = line.strip_prefix("@@ ")?.split(' ').nth(1)?.strip_prefix('+')?;
        let (first, count) = added.split_once(',').unwrap_or((added, "1"));
        let first: usize = first.parse().ok()?;
        Some(first..first + count.parse::<usize>().ok()?)
    };
    let files = diff.split("\n+++ ").skip(1).filter_map(|it| it.split_once('\n'));
    files.map(|(path, rest)| (path, rest.lines().filter_map(hunk).collect())).collect()
}

/// Shuffles the mutants. A mutant's rank does not depend on its line number, so the same seed draws nearly the same
/// sample after a change to the product.
pub(super) fn shuffle(mutants: Vec<Mutant>, seed: u64) -> Vec<Mutant> {
    let mut repeats = BTreeMap::<u64, u64>::new();
    let rank = |it: Mutant| {
        let key = hash((seed, &it.path, &it.change, &it.original));
        (hash((key, repeats.entry(key).and_modify(|count| *count += 1).or_default())), it)
    };
    mutants.into_iter().map(rank).collect::<BTreeMap<_, _>>().into_values().collect()
}

/// Returns a hash that is the same in every process.
pub(super) fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}
