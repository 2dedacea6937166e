//! The error type shared by all `cargo ci` stages.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitStatus;

/// Why a stage failed. Printed as the last line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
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
    /// The load generator hit a connection error or an unexpected reply.
    #[error("failed to send requests to {addresses:?}: {source}")]
    Load { addresses: Vec<SocketAddr>, source: io::Error },
    /// A Redis, Valkey or PostgreSQL binary for the benchmarks was not found and could not be installed.
    #[error(
        "failed to find {name}; put it on PATH, or install micromamba so that it can be downloaded"
    )]
    Peer { name: &'static str },
    /// The benchmark runs as root, and creating a PostgreSQL database as the user `nobody` failed.
    #[error(
        "{source}; PostgreSQL refuses to run as root and was started as `nobody`, who must be able to reach its programs and target/bench"
    )]
    Unprivileged { source: Box<Failure> },
    /// A server exited unsuccessfully during a graceful shutdown.
    #[error("a server failed during its shutdown, with {status}")]
    Shutdown { status: ExitStatus },
    /// No benchmark matches `--only`.
    #[error(
        "no row of the selected groups contains the text of --only; run without it to see the names"
    )]
    NoRows,
    /// A benchmark cannot give a valid result.
    #[error("failed to measure: {what}")]
    Measurement { what: String },
    /// A server completed no request during a benchmark measurement.
    #[error("{name} completed no request in its turn; raise --seconds")]
    NoReplies { name: String },
    /// Dropping files from the page cache had no effect.
    #[error("cold loads read nothing from the disk; put {} on a file system that is not in memory", path.display())]
    NotCold { path: PathBuf },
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
    /// Some benchmark results missed their performance targets.
    #[error("{low} benchmark results missed their limit")]
    Floors { low: usize },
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
    pub(crate) fn file(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        |source| Self::File { path, source }
    }
}
