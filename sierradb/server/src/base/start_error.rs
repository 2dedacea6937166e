//! The errors of startup.

use std::net::SocketAddr;
use std::path::PathBuf;

use sierradb::OpenError;
use sierradb_cluster::JoinError;
use sierradb_io::{Io, NetError};
use sierradb_net::{TlsError, split_address};

use super::users_error::UsersError;

/// Why a server did not start. The message is the last line of the log.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[expect(missing_docs, reason = "each message names its fields")]
pub enum StartError {
    #[error("config error: {text}")]
    Config { text: String },
    #[error("config error: TLS: {0}")]
    Tls(#[from] TlsError),
    #[error("config error: users: {0}")]
    Users(#[from] UsersError),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("failed to load the node key of data directory {dir}: {cause}", dir = dir.display())]
    Identity { dir: PathBuf, cause: String },
    #[error("cannot listen on {address}: {kind}", kind = source.kind)]
    Listen {
        address: String,
        #[source]
        source: NetError,
    },
    #[error(
        "too few open files: the data needs about {needed}, and this process may have {limit}; raise that (ulimit -n)"
    )]
    OpenFiles { needed: u64, limit: u64 },
    #[error("failed to set up links to other nodes: {cause}")]
    Links { cause: String },
    #[error("failed to join the cluster through {address}: {cause}")]
    NotAdmitted { address: String, cause: String },
    #[error(
        "data directory {dir} belongs to a cluster as node {node} and cannot run as a single-node server; start it with its cluster settings", dir = dir.display()
    )]
    Member { dir: PathBuf, node: u32 },
    #[error(
        "data directory {dir} belongs to the first node of its own cluster and cannot join another; remove --join, or use an empty directory", dir = dir.display()
    )]
    Founder { dir: PathBuf },
    #[error(
        "WRONG_CLUSTER: cluster.name is {configured}, but the cluster of data directory {dir} {actual}, and cannot be renamed. Unless this directory is a copy, set cluster.name to the cluster's name. To make a separate cluster from copies, run `sierradb recover DIR --new-quorum` on one of them, with `--with DIR` for each of the others, and then empty the others. Or use `sierradb restore` with a backup", dir = dir.display()
    )]
    ClusterName { dir: PathBuf, configured: String, actual: String },
    #[error(
        "NO_DATABASE: data directory {dir} holds no database, and storage.allow_create is false. Check that the disk is mounted. If the data is lost, restore a backup. To create a new database, run `sierradb create` as the server's user and with its --dir and --config", dir = dir.display()
    )]
    NoDatabase { dir: PathBuf },
    #[error(
        "partition.key_rule is {configured} but the data directory was created with {stored}; it cannot be changed"
    )]
    KeyRule { configured: &'static str, stored: &'static str },
    #[error("failed to record the key rule in the log: {cause}")]
    KeyRuleUnrecorded { cause: String },
    #[error("startup was interrupted")]
    Interrupted,
}

impl StartError {
    /// Whether the error can only be fixed by changing the settings. Transient errors, such as a port in use, do not
    /// count.
    pub(crate) fn is_config_error(&self) -> bool {
        match self {
            Self::Config { .. }
            | Self::Member { .. }
            | Self::Founder { .. }
            | Self::ClusterName { .. }
            | Self::NoDatabase { .. }
            | Self::KeyRule { .. } => true,
            Self::Join(
                JoinError::StaleCopy { .. }
                | JoinError::NothingToReplace { .. }
                | JoinError::NameTaken { .. }
                | JoinError::OtherKeyRule { .. },
            ) => true,
            Self::Open(error) => matches!(
                error,
                OpenError::Options { .. }
                    | OpenError::Fixed { .. }
                    | OpenError::Clustered { .. }
                    | OpenError::OtherMembers { .. }
            ),
            // Disk errors may be transient: the certificate may not have been provisioned yet.
            Self::Tls(error) => !matches!(error, TlsError::Disk(_)),
            Self::Users(error) => !matches!(error, UsersError::Disk(_)),
            Self::Join(_)
            | Self::Identity { .. }
            | Self::Listen { .. }
            | Self::OpenFiles { .. }
            | Self::Links { .. }
            | Self::NotAdmitted { .. }
            | Self::KeyRuleUnrecorded { .. }
            | Self::Interrupted => false,
        }
    }
}

impl From<sierradb_cluster::StartError> for StartError {
    fn from(error: sierradb_cluster::StartError) -> Self {
        match error {
            sierradb_cluster::StartError::Open(error) => Self::Open(error),
            sierradb_cluster::StartError::Join(error) => Self::Join(error),
        }
    }
}

pub(crate) async fn resolve_address(io: &Io, address: &str) -> Result<SocketAddr, StartError> {
    let invalid = || StartError::Config { text: format!("invalid address: {address}") };
    let (host, port) = split_address(address).ok_or_else(invalid)?;
    let found = io.net().resolve(host, port).await;
    let found =
        found.map_err(|source| StartError::Listen { address: address.to_owned(), source })?;
    found.first().copied().ok_or_else(invalid)
}
