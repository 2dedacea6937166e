//! Runs external commands, printing each command line and its duration, and forwarding or capturing its output.

use crate::error::Failure;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::Instant;

/// Runs `program` in `dir` and shows its output. Fails if it exits unsuccessfully.
pub fn step(dir: &Path, program: &str, arguments: &[&str]) -> Result<(), Failure> {
    step_with_env(dir, &[], program, arguments)
}

pub fn step_with_env(
    dir: &Path,
    environment: &[(&str, &str)],
    program: &str,
    arguments: &[&str],
) -> Result<(), Failure> {
    let command = line(program, arguments);
    println!("--- {command}");
    let started = Instant::now();
    let status = clean_command(dir, program, arguments)
        .envs(environment.iter().copied())
        .status()
        .map_err(|source| Failure::Start { command: command.clone(), source })?;
    if !status.success() {
        return Err(Failure::Ended { command, status });
    }
    println!("--- ok, {:.1} s", started.elapsed().as_secs_f64());
    Ok(())
}

/// Runs a program in `dir` and writes its stdout and stderr to `log`. The exit status is returned, not checked.
pub fn logged(
    dir: &Path,
    environment: &[(&str, &str)],
    program: &str,
    arguments: &[&str],
    log: &Path,
) -> Result<ExitStatus, Failure> {
    let command = line(program, arguments);
    println!("--- {command}");
    let started = Instant::now();
    let file = std::fs::File::create(log).map_err(Failure::file(log))?;
    let errors = file.try_clone().map_err(Failure::file(log))?;
    let status = clean_command(dir, program, arguments)
        .envs(environment.iter().copied())
        .stdout(file)
        .stderr(errors)
        .status()
        .map_err(|source| Failure::Start { command, source })?;
    println!("--- {status}, {:.1} s", started.elapsed().as_secs_f64());
    Ok(status)
}

/// Runs `program` in `dir` quietly and returns what it printed on stdout.
pub fn output(dir: &Path, program: &str, arguments: &[&str]) -> Result<String, Failure> {
    output_with_env(dir, &[], program, arguments)
}

pub fn output_with_env(
    dir: &Path,
    environment: &[(&str, &str)],
    program: &str,
    arguments: &[&str],
) -> Result<String, Failure> {
    let command = line(program, arguments);
    let output = clean_command(dir, program, arguments)
        .envs(environment.iter().copied())
        .stderr(Stdio::inherit())
        .output()
        .map_err(|source| Failure::Start { command: command.clone(), source })?;
    if !output.status.success() {
        return Err(Failure::Ended { command, status: output.status });
    }
    String::from_utf8(output.stdout)
        .map_err(|error| Failure::Output { command, what: error.to_string() })
}

pub fn workspace_root() -> Result<PathBuf, Failure> {
    let arguments = ["locate-project", "--workspace", "--message-format", "plain"];
    let manifest = output(Path::new("."), "cargo", &arguments)?;
    let manifest = PathBuf::from(manifest.trim_end());
    Ok(manifest.parent().map(Path::to_path_buf).unwrap_or_default())
}

/// Returns the folder that Cargo builds in.
pub fn target_dir(root: &Path) -> PathBuf {
    root.join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

fn line(program: &str, arguments: &[&str]) -> String {
    [&[program], arguments].concat().join(" ")
}

/// Builds a command without `RUSTFLAGS` and the variables that `cargo run` set for us. A variable such as
/// `CARGO_PKG_NAME` would make cargo rebuild crates that depend on it, and `RUSTFLAGS` would silently replace the flags
/// of `.cargo/config.toml`.
pub fn clean_command(dir: &Path, program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(program);
    command.current_dir(dir).args(arguments);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_")
            || text.starts_with("CARGO_MANIFEST_")
            || text == "RUSTFLAGS"
        {
            command.env_remove(&name);
        }
    }
    command
}
