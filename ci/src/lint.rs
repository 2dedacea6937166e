//! Runs the static checks: formatting, tidy, the server's features, the benchmark's lock file and clippy.

use crate::error::Failure;
use crate::{binary, shell, tidy};
use std::path::Path;

/// The arguments for clippy. Warnings are denied here because setting `RUSTFLAGS` would drop `--cfg tokio_unstable`.
const CLIPPY: [&str; 7] = [
    "clippy",
    "--workspace",
    "--all-targets",
    "--features=sierradb-client/tls,bench",
    "--",
    "-D",
    "warnings",
];

/// Runs the checks, fastest first, and stops at the first failure.
pub(crate) fn run(root: &Path) -> Result<(), Failure> {
    shell::step(root, "cargo", &["fmt", "--all", "--", "--check"])?;
    tidy::run(root)?;
    binary::check_features(root)?;
    // That lock file has the version and the dependencies of this package, and `cargo ci dist` fails if it is stale.
    let manifest = "--manifest-path=ci/bench/Cargo.toml";
    shell::step(root, "cargo", &["update", "--quiet", "--workspace", "--locked", manifest])?;
    shell::step(root, "cargo", &CLIPPY)
}

/// Lints and tests `ci/<name>`, which the commands for the workspace do not reach.
pub(crate) fn check_separate_crate(root: &Path, name: &str) -> Result<(), Failure> {
    let manifest = format!("--manifest-path=ci/{name}/Cargo.toml");
    let build = [&manifest, "--locked", "--target-dir=target/separate-crates"];
    shell::step(root, "cargo", &["fmt", &manifest, "--check"])?;
    let lints = ["--all-targets", "--", "-D", "warnings"];
    shell::step(root, "cargo", &[&["clippy"], &build[..], &lints].concat())?;
    shell::step(root, "cargo", &[&["test"], &build[..]].concat())
}
