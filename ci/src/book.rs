//! Builds the manual as a web site and checks its links and anchors.

use crate::error::Failure;
use crate::shell;
use std::path::Path;

/// The site generator. It is installed into a virtual environment under `target/book`.
const GENERATOR: &str = "mkdocs-material>=9.6,<10";

/// The command that builds the site. Do not add `--quiet`: it suppresses the warnings that make strict mode fail.
const BUILD: &str = "target/book/python/bin/mkdocs build --config-file";

/// Builds `target/book/site`, and fails on a broken link. First builds a page with a known broken link, to verify that
/// the link check works.
pub(crate) fn run(root: &Path) -> Result<(), Failure> {
    if !root.join("target/book/python/bin/mkdocs").exists() {
        shell::step(root, "python3", &["-m", "venv", "target/book/python"])?;
        let arguments = ["install", "--quiet", "--no-compile", GENERATOR];
        shell::step(root, "target/book/python/bin/pip", &arguments)?;
    }
    let proof = format!("{BUILD} ci/book/broken.yml 2>&1 | grep 'Aborted with 1 warning'");
    shell::step(root, "sh", &["-c", &proof])?;
    shell::step(root, "sh", &["-c", &format!("{BUILD} ci/book/mkdocs.yml")])
}
