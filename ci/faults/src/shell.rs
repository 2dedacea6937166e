//! Runs the system's tools.

use anyhow::{Context, Result, ensure};
use std::process::Command;

/// Runs a command line whose arguments contain no spaces.
pub(crate) fn run(line: &str) -> Result<()> {
    let mut words = line.split_whitespace();
    run_command(Command::new(words.next().unwrap_or_default()).args(words))
}

pub(crate) fn run_command(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("failed to run {command:?}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed: {}", errors.trim());
    Ok(())
}
