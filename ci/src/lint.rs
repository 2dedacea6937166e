//! Everything a reviewer should not have to say: formatting, tidy, the product's features, clippy, and the public API.

use crate::error::Failure;
use crate::{api, binary, shell, tidy};
use std::path::Path;

/// Warnings become errors here and not by RUSTFLAGS, which would drop `--cfg tokio_unstable`.
pub(crate) const CLIPPY: [&str; 7] = [
    "clippy",
    "--workspace",
    "--all-targets",
    "--features=sierradb-client/tls,sqlite-example,bench",
    "--",
    "-D",
    "warnings",
];

/// Runs the stages from cheap to dear and stops at the first that fails.
pub(crate) fn run(root: &Path) -> Result<(), Failure> {
    shell::step(root, "cargo", &["fmt", "--all", "--", "--check"])?;
    tidy::run(root)?;
    binary::check_features(root)?;
    shell::step(root, "cargo", &CLIPPY)?;
    api::run(root, &api::Options::default())
}
