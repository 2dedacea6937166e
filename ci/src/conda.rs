//! Installs programs from conda-forge with micromamba.

use crate::error::Failure;
use crate::shell;
use std::path::Path;

/// Installs `package` into the environment at `prefix`, which is created if it is missing.
pub fn install(root: &Path, prefix: &Path, package: &str) -> Result<(), Failure> {
    // Use `install` on an existing environment, because `create` would remove its packages.
    let verb = if prefix.join("conda-meta").is_dir() { "install" } else { "create" };
    let prefix = prefix.to_string_lossy();
    let arguments =
        [verb, "--yes", "--quiet", "--prefix", &prefix, "--channel", "conda-forge", package];
    shell::step(root, "micromamba", &arguments)
}
