//! The command line of `sierradb cluster`.

use std::str::FromStr;

use clap::{Args, Subcommand};
use sierradb_cluster::NodeName;

use crate::cli::output::{EXIT_FAILED, EXIT_UNCHECKED};
use crate::cli::tool::ServerArgs;

/// Arguments of `cluster`.
#[derive(Debug, Clone, Args)]
pub struct ClusterArgs {
    /// The action to perform
    #[command(subcommand)]
    pub action: ClusterAction,
}

/// The subcommands of `cluster`.
#[derive(Debug, Clone, Subcommand)]
pub enum ClusterAction {
    /// Show the nodes and any replica moves; fails if a bucket has no leader
    Status(ServerArgs),
    /// Wait until all nodes are up and caught up, and all replica moves have finished
    Wait(WaitArgs),
    /// Check that a node or a zone can be stopped safely: every bucket must keep a caught-up majority without it
    CanStop(CanStopArgs),
    /// Move all replicas off a node, but keep it in the cluster
    Drain(NodeArgs),
    /// Move all replicas off a node and remove it from the cluster; the node then stops serving
    Remove(NodeArgs),
    /// Undo a drain: give the node its share of the replicas again
    Keep(NodeArgs),
    /// Replace a node that lost its data; first start it with an empty data directory
    Replace(NodeArgs),
    /// Pause replica moves
    Pause(ServerArgs),
    /// Resume replica moves
    Resume(ServerArgs),
}

/// Arguments of the subcommands that wait.
#[derive(Debug, Clone, Args)]
pub struct WaitArgs {
    /// Give up after this long without progress
    #[arg(short, long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub timeout: u64,
    /// The server to connect to
    #[command(flatten)]
    pub server: ServerArgs,
}

/// Arguments of `cluster can-stop`.
#[derive(Debug, Clone, Args)]
pub struct CanStopArgs {
    /// Number or name of the node, as listed by `sierradb cluster status`
    #[arg(value_name = "NODE", required_unless_present = "zone")]
    pub node: Option<NodeArg>,
    /// Check all nodes of this zone together, instead of one node
    #[arg(long, value_name = "ZONE", conflicts_with = "node")]
    pub zone: Option<String>,
    /// The server to connect to
    #[command(flatten)]
    pub server: ServerArgs,
}

/// Arguments of the subcommands that change one node.
#[derive(Debug, Clone, Args)]
pub struct NodeArgs {
    /// Number or name of the node, as listed by `sierradb cluster status`
    #[arg(value_name = "NODE")]
    pub node: NodeArg,
    /// Return at once, without waiting for the replicas to move
    #[arg(long)]
    pub no_wait: bool,
    /// The timeout and the server to connect to
    #[command(flatten)]
    pub wait: WaitArgs,
}

/// A node, as an operator refers to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeArg {
    /// Its number.
    Number(u16),
    /// Its name.
    Name(NodeName),
}

impl FromStr for NodeArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let by_name = |_| NodeName::try_from(text.to_owned()).map(Self::Name);
        let node = text.parse().map(Self::Number).or_else(by_name);
        node.map_err(|_| "expected a node number up to 65535, or a node name".to_owned())
    }
}

impl ClusterAction {
    /// Returns the exit code for errors such as invalid settings or a refused login.
    pub(crate) fn error_code(&self) -> u8 {
        if matches!(self, Self::CanStop(_)) { EXIT_UNCHECKED } else { EXIT_FAILED }
    }

    pub(crate) fn server_args(&mut self) -> &mut ServerArgs {
        match self {
            Self::Status(it) | Self::Pause(it) | Self::Resume(it) => it,
            Self::Wait(it) => &mut it.server,
            Self::CanStop(it) => &mut it.server,
            Self::Drain(it) | Self::Remove(it) | Self::Keep(it) | Self::Replace(it) => {
                &mut it.wait.server
            }
        }
    }
}
