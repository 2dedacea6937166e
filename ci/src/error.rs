//! The error type shared by all `cargo ci` stages.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

/// Why a stage failed. Printed as the last line.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// A program could not be started, signalled or waited for.
    #[error("failed to run `{command}`: {source}")]
    Start { command: String, source: io::Error },
    /// A program exited unsuccessfully.
    #[error("`{command}` failed with {status}")]
    Ended { command: String, status: ExitStatus },
    /// A program printed something unexpected.
    #[error("`{command}` printed unexpected output: {what}")]
    Output { command: String, what: String },
    /// A required tool is not installed.
    #[error("a required tool is missing; install it with `{install}`")]
    Missing { install: &'static str },
    #[error("unknown fuzz target {name}; choose from {known}")]
    NoTarget { name: String, known: String },
    #[error("these fuzz targets failed: {names}; see their output above, and fuzz/artifacts/")]
    Fuzz { names: String },
    #[error("failed to access {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    /// Tidy found violations, which have already been printed.
    #[error("tidy found {count} problems (listed above)")]
    Tidy { count: usize },
    /// This tool runs as root, and creating a PostgreSQL database as the user `nobody` failed.
    #[error(
        "{source}; PostgreSQL refuses to run as root and was started as `nobody`, who must be able to reach its programs and its data"
    )]
    Unprivileged { source: Box<Failure> },
    /// A server exited unsuccessfully during a graceful shutdown.
    #[error("a server failed during its shutdown, with {status}")]
    Shutdown { status: ExitStatus },
    /// Some clients failed their checks, which have already been printed.
    #[error("{count} clients failed their checks (listed above)")]
    Clients { count: usize },
    /// The options of `cargo ci clients` select nothing that can run.
    #[error("no installed client or scenario matches; check --only and --scenario")]
    NoClients,
    /// A scenario of the client packages is invalid or could not be run.
    #[error("{0}")]
    Scenario(String),
    /// A client package behaved differently than a scenario expects.
    #[error("{0}")]
    Mismatch(String),
    /// A client package missed a time limit, which a busy machine can cause too.
    #[error("{0}")]
    Late(String),
    #[error(
        "`cargo ci faults` mounts disk images and creates network namespaces; run it as root on Linux"
    )]
    NotRoot,
    /// The check of real servers failed, and has printed the reason.
    #[error("the check of real servers failed (see above); its files are in {out}")]
    Faults { out: String },
    /// The nightly search found problems, which its report lists.
    #[error("the nightly search found problems; see its report")]
    Night,
    /// No LLVM tools of rustc's version were found, and they could not be installed.
    #[error(
        "failed to find llvm-cov and llvm-profdata of LLVM {major}; install them with `rustup component add llvm-tools`"
    )]
    LlvmTools { major: u32 },
    /// An input of `cargo ci release` cannot be released.
    #[error("failed to make the release: {what}")]
    Release { what: String },
    /// A simulator-only feature is enabled for the server, or disabled for the simulator.
    #[error(
        "`cargo tree {way}`: feature `{feature}` is on for the product, or off for the simulator"
    )]
    Features { way: String, feature: &'static str },
    /// The server binary contains simulator code, or the simulator binary lacks it.
    #[error("{} contains `{needle}` {count} times; expected {expected}", path.display())]
    Binary { path: PathBuf, needle: &'static str, count: usize, expected: &'static str },
}

impl Failure {
    /// Returns a closure for `map_err` that turns an I/O error on `path` into a `Failure`.
    pub fn file(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        |source| Self::File { path, source }
    }
}
