//! Builds the simulator with coverage counters.
//!
//! Stable cargo cannot pass flags to individual crates, so this program acts as cargo's `RUSTC_WORKSPACE_WRAPPER` and
//! instruments only the measured crates. Uninstrumented crates run at full speed, and the flags of `.cargo/config.toml`
//! still apply.

use crate::error::Failure;
use crate::shell;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The folder for the build and all results.
pub(super) const TARGET_DIR: &str = "target/coverage";
/// This variable is set when cargo starts this program in place of rustc.
const WRAPPER: &str = "SIERRADB_COVERAGE_WRAPPER";
/// The crates that are instrumented for coverage. `sim` is left out of the report, but is instrumented because it
/// instantiates the other crates' generic code and links the profiler runtime.
const INSTRUMENTED: [&str; 4] = ["sierradb", "sierradb_cluster", "sierradb_server", "sim"];

pub(super) fn simulator(root: &Path) -> Result<PathBuf, Failure> {
    let own = std::env::current_exe().map_err(Failure::file("ci"))?;
    let own = own.to_string_lossy();
    let environment = [("RUSTC_WORKSPACE_WRAPPER", &*own), (WRAPPER, "1")];
    let arguments = ["build", "--release", "--package", "sim", "--target-dir", TARGET_DIR];
    shell::step_with_env(root, &environment, "cargo", &arguments)?;
    Ok(root.join(TARGET_DIR).join("release/sim"))
}

/// Whether cargo has started this program in place of rustc.
pub(crate) fn is_wrapper() -> bool {
    std::env::var_os(WRAPPER).is_some()
}

/// Runs the rustc command given in this program's arguments, adding coverage instrumentation for `INSTRUMENTED` crates.
pub(crate) fn wrap_rustc() -> Result<(), Failure> {
    let mut arguments = std::env::args_os().skip(1);
    let mut rustc = Command::new(arguments.next().unwrap_or_default());
    rustc.args(arguments);
    if std::env::var("CARGO_CRATE_NAME").is_ok_and(|name| INSTRUMENTED.contains(&name.as_str())) {
        rustc.arg("-Cinstrument-coverage");
    }
    let command = "rustc".to_owned();
    match rustc.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(Failure::Ended { command, status }),
        Err(source) => Err(Failure::Start { command, source }),
    }
}
