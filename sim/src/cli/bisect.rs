//! `sim bisect`: finds the commit that introduced a failure. `git bisect` does the search, in a work tree of its own.
#![expect(clippy::disallowed_methods, reason = "bisecting runs git and cargo")]

use std::path::{Path, PathBuf};
use std::process::Command;

use super::args::{CliError, print_line};
use super::replay::{CLEAN_PREFIX, load_repro};

/// Paths of the git work tree that `sim bisect` reuses between invocations, and of that tree's build directory.
const WORK_TREE: &str = "target/bisect/tree";
const BUILD_DIR: &str = "target/bisect/target";

/// The exit code that makes `git bisect run` skip a commit.
const SKIP_EXIT_CODE: u8 = 125;

#[derive(Debug, clap::Args)]
pub(super) struct BisectArgs {
    /// The repro file.
    file: PathBuf,
    /// A commit without the failure and a commit with it, such as `HEAD~20..HEAD`.
    range: String,
}

#[derive(Debug, clap::Args)]
pub(super) struct StepArgs {
    file: PathBuf,
}

pub(super) fn bisect(args: &BisectArgs) -> Result<u8, CliError> {
    let usage = || CliError::Usage(format!("{:?} is not a range like HEAD~20..HEAD", args.range));
    let (good, bad) = args.range.split_once("..").ok_or_else(usage)?;
    load_repro(&args.file)?;
    let file = |source| CliError::File { path: args.file.clone(), source };
    let repro = std::fs::canonicalize(&args.file).map_err(file)?;
    let own = std::env::current_exe().map_err(file)?;
    if !Path::new(WORK_TREE).exists() {
        run_program(Path::new("."), "git", &["worktree", "add", "--detach", WORK_TREE, bad])?;
    }
    let tree = Path::new(WORK_TREE);
    run_program(tree, "git", &["bisect", "start", bad, good, "--"])?;
    let (own, repro) = (own.to_string_lossy(), repro.to_string_lossy());
    let found = run_program(tree, "git", &["bisect", "run", &own, "bisect-step", &repro]);
    run_program(tree, "git", &["bisect", "reset"])?;
    found.map(|()| 0)
}

/// Builds the simulator at the checked-out commit, replays the repro file with it, and returns the exit code for `git
/// bisect run`.
pub(super) fn test_commit(args: &StepArgs) -> Result<u8, CliError> {
    let repro = load_repro(&args.file)?;
    let file = args.file.to_string_lossy();
    let target = Path::new("..").join("..").join("..").join(BUILD_DIR);
    let mut cargo = Command::new("cargo");
    cargo.args(["run", "--quiet", "--release", "--package", "sim", "--target-dir"]).arg(target);
    if !repro.mutants.is_empty() {
        cargo.args(["--features", "mutants"]);
    }
    cargo.args(["--", "replay", &file]);
    let output =
        cargo.output().map_err(|source| CliError::File { path: "cargo".into(), source })?;
    let text = String::from_utf8_lossy(&output.stdout);
    let line = text.lines().find(|line| line.starts_with("replay ")).unwrap_or_default();
    print_line(if line.is_empty() {
        "skipped: this commit does not build or cannot read the repro file"
    } else {
        line
    });
    Ok(match line {
        "" => SKIP_EXIT_CODE,
        line if line.starts_with(CLEAN_PREFIX) => 0,
        // The simulator of older commits prints one of these two phrases if the replay finds no violation.
        line if line.contains("NOT reproduced") || line.contains("passed as expected") => 0,
        line if line.contains(&repro.violation.signature) => 1,
        _ => SKIP_EXIT_CODE,
    })
}

fn run_program(dir: &Path, program: &str, arguments: &[&str]) -> Result<(), CliError> {
    let command = format!("{program} {}", arguments.join(" "));
    let status = Command::new(program).args(arguments).current_dir(dir).status();
    let status = status.map_err(|source| CliError::File { path: program.into(), source })?;
    if status.success() {
        Ok(())
    } else {
        Err(CliError::Usage(format!("`{command}` failed with {status}")))
    }
}
