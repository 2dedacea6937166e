//! The command line of `sierradb group`.

use clap::{Args, Subcommand};
use sierradb_protocol::{GroupName, StreamId};

use crate::cli::tool::ServerArgs;

/// Arguments of `group`.
#[derive(Debug, Clone, Args)]
pub struct GroupArgs {
    /// The action to perform
    #[command(subcommand)]
    pub action: GroupAction,
}

/// The subcommands of `group`.
#[derive(Debug, Clone, Subcommand)]
pub enum GroupAction {
    /// List the groups with their lag in events and their number of parked streams
    List(ServerArgs),
    /// Show the definition of a group and its progress in each partition
    Info(NameArgs),
    /// List the parked streams of a group, and the reason for each
    Parked(NameArgs),
    /// Deliver the waiting events of all parked streams, or of one; does not wait for the workers
    Retry(RetryArgs),
}

/// Arguments of the subcommands that show one group.
#[derive(Debug, Clone, Args)]
pub struct NameArgs {
    /// Name of the group
    #[arg(value_name = "GROUP", value_parser = |name: &str| GroupName::new(name))]
    pub group: GroupName,
    /// The server to connect to
    #[command(flatten)]
    pub server: ServerArgs,
}

/// Arguments of `group retry`.
#[derive(Debug, Clone, Args)]
pub struct RetryArgs {
    /// The group and the server to connect to
    #[command(flatten)]
    pub target: NameArgs,
    /// Retry only this stream; fails if it is not parked
    #[arg(value_name = "STREAM", value_parser = |id: &str| StreamId::new(id))]
    pub stream: Option<StreamId>,
    /// Skip the waiting events before this stream version; the group will never deliver them
    #[arg(long, value_name = "VERSION", requires = "stream")]
    pub from: Option<u64>,
    /// Partition of the stream; needed only if streams with this id are parked in several partitions
    #[arg(long, value_name = "N", requires = "stream")]
    pub partition: Option<u16>,
}

impl GroupAction {
    /// The server to connect to.
    pub(crate) fn server(&mut self) -> &mut ServerArgs {
        match self {
            Self::List(it) => it,
            Self::Info(it) | Self::Parked(it) => &mut it.server,
            Self::Retry(it) => &mut it.target.server,
        }
    }
}
