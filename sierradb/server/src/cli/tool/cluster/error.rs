//! Why `sierradb cluster` exits with a failure.

use sierradb_net::RespError;

/// The reason why the cluster is not in the requested state. `flags` holds the connection flags for suggested commands.
#[derive(Debug, thiserror::Error)]
pub(super) enum ToolError {
    #[error(transparent)]
    Output(#[from] std::io::Error),
    #[error(transparent)]
    Peer(#[from] RespError),
    #[error(
        "node {0} shuts down when it is removed, so it cannot report the result: connect to another node with --server"
    )]
    RemovesItself(u16),
    #[error("node {node} does not exist: `sierradb cluster status{flags}` lists the nodes")]
    NoSuchNode { node: u64, flags: String },
    #[error("no node is named {name}: `sierradb cluster status{flags}` lists the nodes")]
    NoSuchName { name: String, flags: String },
    #[error("no node is in zone {zone:?}: `sierradb cluster status{flags}` lists the zones")]
    NoSuchZone { zone: String, flags: String },
    #[error(
        "node {node} is now {state}: another command changed its state while this one was waiting"
    )]
    Overridden { node: u64, state: String },
    #[error("moves are paused: `sierradb cluster resume{flags}` resumes them")]
    Paused { flags: String },
    #[error(
        "nothing was changed, because moves are paused: run `sierradb cluster resume{flags}` first, or add --no-wait to record the change until then"
    )]
    PausedBefore { flags: String },
    #[error("nothing was changed, because {0}")]
    TooFewUp(String),
    #[error("{0}\nThe change may have taken effect. It is safe to repeat this command")]
    Unconfirmed(RespError),
    #[error("{cause}\n{effect}. The cluster keeps trying without this command, and {next}")]
    Unfinished { cause: Box<Self>, effect: String, next: String },
    #[error("a replica move is blocked: {0}")]
    Blocked(String),
    #[error("gave up after {seconds} s without progress:\n  {}", obstacles.join("\n  "))]
    NoProgress { seconds: u64, obstacles: Vec<String> },
    #[error("{}", .0.join("; "))]
    Unavailable(Vec<String>),
    #[error("{subject} cannot be stopped safely: {reason}")]
    Unsafe { subject: String, reason: String },
}
