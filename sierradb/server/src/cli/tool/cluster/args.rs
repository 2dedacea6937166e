//! The command line of `sierradb cluster`.

use clap::{Args, Subcommand};

use crate::cli::tool::ServerArgs;

/// Arguments of `cluster`.
#[derive(Debug, Clone, Args)]
pub struct ClusterArgs {
    /// What is to be done
    #[command(subcommand)]
    pub action: ClusterAction,
}

/// What `cluster` does.
#[derive(Debug, Clone, Subcommand)]
pub enum ClusterAction {
    /// Show the nodes and the moves; fail if a bucket has no leader
    Status(ServerArgs),
    /// Wait until all nodes are up and caught up, and all buckets are where they should be
    Wait(WaitArgs),
    /// Check that every bucket keeps a caught-up majority without a node
    CanStop(CanStopArgs),
    /// Move all replicas away from a node
    Drain(NodeArgs),
    /// Move all replicas away from a node and forget it; it stops then
    Remove(NodeArgs),
    /// Give a node that was drained its share again
    Keep(NodeArgs),
    /// Let the empty directory that waits under a node's number take its place
    Replace(NodeArgs),
    /// Let all replicas stay where they are
    Pause(ServerArgs),
    /// Let replicas move again
    Resume(ServerArgs),
}

/// Arguments of the subcommands that wait.
#[derive(Debug, Clone, Args)]
pub struct WaitArgs {
    /// Give up after this long without progress
    #[arg(short, long, value_name = "SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub timeout: u64,
    /// Which server is asked
    #[command(flatten)]
    pub server: ServerArgs,
}

/// Arguments of `cluster can-stop`.
#[derive(Debug, Clone, Args)]
pub struct CanStopArgs {
    /// The number of the node, from 0
    #[arg(value_name = "NODE")]
    pub node: u16,
    /// Which server is asked
    #[command(flatten)]
    pub server: ServerArgs,
}

/// Arguments of the subcommands that change one node.
#[derive(Debug, Clone, Args)]
pub struct NodeArgs {
    /// The number of the node, from 0
    #[arg(value_name = "NODE")]
    pub node: u16,
    /// Do not wait until the buckets have moved
    #[arg(long)]
    pub no_wait: bool,
    /// How long it waits, and which server is asked
    #[command(flatten)]
    pub wait: WaitArgs,
}

impl ClusterAction {
    /// Which server is asked.
    pub(crate) fn server(&mut self) -> &mut ServerArgs {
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
