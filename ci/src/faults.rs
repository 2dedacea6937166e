//! Builds and starts the crate in `ci/faults/`, which runs real servers under power cuts, pauses and partitions.

use crate::error::Failure;
use crate::shell;
use std::path::{Path, PathBuf};

const BUILD: [&str; 3] =
    ["--manifest-path=ci/faults/Cargo.toml", "--locked", "--target-dir=target/faults"];
/// The arguments of `setpriv` that run a program in new namespaces, which the kernel destroys when this process dies.
const ISOLATION: [&str; 7] =
    ["--pdeathsig=KILL", "unshare", "--kill-child", "--pid", "--net", "--mount", "--mount-proc"];

/// The options of `cargo ci faults`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Number of power cuts. A cut of several nodes at once counts as one
    #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    cuts: u32,
    /// The server to test [default: a release build]
    #[arg(long, value_name = "PATH")]
    binary: Option<PathBuf>,
    /// A server of the previous release, to run as node 0
    #[arg(long, value_name = "PATH")]
    previous: Option<PathBuf>,
}

pub(crate) fn run(root: &Path, options: &Options) -> Result<(), Failure> {
    if !cfg!(target_os = "linux") || !rustix::process::geteuid().is_root() {
        return Err(Failure::NotRoot);
    }
    let previous = options.previous.as_deref().map(absolute).transpose()?;
    let binary = match &options.binary {
        Some(path) => absolute(path)?,
        None => {
            shell::step(root, "cargo", &["build", "--release", "--target-dir=target"])?;
            absolute(&root.join("target/release/sierradb"))?
        }
    };
    shell::step(root, "cargo", &[&["build"], &BUILD[..]].concat())?;
    let out = format!("target/faults/runs/{}", std::process::id());
    std::fs::create_dir_all(root.join(&out)).map_err(Failure::file(&out))?;
    let (cuts, first) = (options.cuts.to_string(), previous.as_ref().unwrap_or(&binary));
    let check = ["target/faults/debug/faults", &out, &cuts, &binary, first];
    match shell::step(root, "setpriv", &[&ISOLATION[..], &check].concat()) {
        Err(Failure::Ended { .. }) => Err(Failure::Faults { out }),
        outcome => outcome,
    }
}

fn absolute(path: &Path) -> Result<String, Failure> {
    Ok(path.canonicalize().map_err(Failure::file(path))?.to_string_lossy().into_owned())
}
