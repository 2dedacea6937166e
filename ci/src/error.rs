//! Why a stage ended without success.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitStatus;

/// Why a stage failed. Printed as the last line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// A program could not be started or talked to.
    #[error("cannot run `{command}`")]
    Start { command: String, source: io::Error },
    /// A program ran and did not like what it saw.
    #[error("`{command}` ended with {status}")]
    Ended { command: String, status: ExitStatus },
    /// A program printed something unexpected.
    #[error("`{command}` printed something that is not understood: {what}")]
    Output { command: String, what: String },
    /// A tool is not there.
    #[error("a tool is missing, install it with `{install}`")]
    Missing { install: &'static str },
    /// There is no fuzz target of this name.
    #[error("no fuzz target is called {name}; there are {known}")]
    NoTarget { name: String, known: String },
    /// A file could not be read or written.
    #[error("cannot access {}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    /// Rules of the source tree are broken; each was printed.
    #[error("{count} findings of tidy")]
    Tidy { count: usize },
    /// The public API is not compatible with the released one; each change was printed.
    #[error(
        "the public API is not compatible with the released crates ({count} listed above): keep the released items as they are, and add new ones instead"
    )]
    Api { count: usize },
    /// A load broke off.
    #[error("the load on {addresses:?} broke off: {source}")]
    Load { addresses: Vec<SocketAddr>, source: io::Error },
    /// Clients that should work do not; each was printed.
    #[error("{count} clients cannot do what they should")]
    Clients { count: usize },
    /// A night of searching found something; the report says what.
    #[error("the search found something: see the report")]
    Night,
    /// Some ratio lies below its floor.
    #[error("{low} rows below their floor")]
    Floors { low: usize },
    /// The product would be built with what is for simulators alone, or the simulator without it.
    #[error(
        "`cargo tree {way}`: feature `{feature}` of sierradb-io is on for the product, or off for the simulator"
    )]
    Features { way: String, feature: &'static str },
    /// The server binary holds, or lacks, what it must not.
    #[error("{} holds {count} times `{needle}`, expected {expected}", path.display())]
    Binary { path: PathBuf, needle: &'static str, count: usize, expected: &'static str },
}

impl Failure {
    /// A closure for `map_err` on file operations.
    pub(crate) fn file(path: impl Into<PathBuf>) -> impl FnOnce(io::Error) -> Self {
        let path = path.into();
        |source| Self::File { path, source }
    }
}
