//! Checks the licences, sources and security advisories of all dependencies, by the rules of `.cargo/deny.toml`.

use crate::error::Failure;
use crate::shell;
use std::path::Path;

/// Runs `cargo deny`. Skips the security advisories, with a message, if their database is unreachable.
pub(crate) fn run(root: &Path) -> Result<(), Failure> {
    shell::output(root, "cargo", &["deny", "--version"])
        .map_err(|_| Failure::Missing { install: "cargo install cargo-deny --locked" })?;
    shell::step(root, "cargo", &["deny", "check", "bans", "licenses", "sources"])?;
    match shell::step(root, "cargo", &["deny", "fetch", "db"]) {
        Ok(()) => shell::step(root, "cargo", &["deny", "check", "advisories"]),
        Err(failure) => {
            println!("advisories not checked; failed to fetch their database: {failure}");
            Ok(())
        }
    }
}
