//! Checks that the server contains no simulator code. Cargo unifies features, so one wrong default would put simulated
//! disks and deliberate bugs into the server.

use crate::error::Failure;
use crate::shell;
use std::path::Path;

/// Features of our packages that the simulator has and the server must not have.
const SIMULATED: [&str; 4] = ["sim", "mutants", "fuzzing", "recompute"];

/// Checks with `cargo tree` that building the server, with or without `--package`, enables no simulator features. This
/// takes a second, whereas [`run`] builds and inspects the binaries. As a positive control, the features must be
/// enabled for the simulator.
pub(crate) fn check_features(root: &Path) -> Result<(), Failure> {
    let product: [&[&str]; 2] = [&[], &["--package", "sierradb-server"]];
    for way in product {
        expect_features(root, way, &[])?;
    }
    expect_features(root, &["--package", "sim", "--features", "mutants"], &SIMULATED)
}

fn expect_features(root: &Path, way: &[&str], expected: &[&str]) -> Result<(), Failure> {
    let tree = ["tree", "--edges", "no-dev", "--prefix", "none", "--format", "{lib} {f}"];
    let tree = shell::output(root, "cargo", &[&tree, way].concat())?;
    let ours = tree.lines().filter(|line| line.starts_with("sierradb"));
    let found: Vec<&str> = ours.flat_map(|line| line.split([',', ' '])).collect();
    let is_right = |name: &&str| found.contains(name) == expected.contains(name);
    match SIMULATED.iter().find(|name| !is_right(name)) {
        Some(feature) => Err(Failure::Features { way: way.join(" "), feature }),
        None => Ok(()),
    }
}

/// Strings that must not occur in the server binary: the names of deliberate bugs, and the simulated disk's symbols.
const FORBIDDEN: [&str; 2] = ["mutant/", "SimDisk"];

/// Builds the server with `--bin` and with `--package`, and checks that it contains no `FORBIDDEN` string. As a
/// positive control, the simulator's binary must contain these strings.
pub(crate) fn run(root: &Path) -> Result<(), Failure> {
    let ways: [&[&str]; 2] = [
        &["build", "--release", "--bin", "sierradb"],
        &["build", "--release", "--package", "sierradb-server"],
    ];
    for way in ways {
        shell::step(root, "cargo", way)?;
        expect_in(&root.join("target/release/sierradb"), "none", |count| count == 0)?;
    }
    shell::step(root, "cargo", &["build", "--package", "sim", "--features", "mutants"])?;
    expect_in(&root.join("target/debug/sim"), "some", |count| count > 0)
}

fn expect_in(path: &Path, expected: &'static str, good: fn(usize) -> bool) -> Result<(), Failure> {
    let bytes = std::fs::read(path).map_err(Failure::file(path))?;
    for needle in FORBIDDEN {
        let count = occurrences(&bytes, needle.as_bytes());
        if !good(count) {
            return Err(Failure::Binary { path: path.to_owned(), needle, count, expected });
        }
    }
    Ok(())
}

fn occurrences(bytes: &[u8], needle: &[u8]) -> usize {
    bytes.windows(needle.len()).filter(|window| *window == needle).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_search_counts_matches_at_any_offset() {
        assert_eq!(occurrences(b"xSimDiskSimDisk", b"SimDisk"), 2);
        assert_eq!(occurrences(b"SimDis", b"SimDisk"), 0);
    }
}
