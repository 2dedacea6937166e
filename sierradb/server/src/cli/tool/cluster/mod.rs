//! `sierradb cluster`: shows a running cluster, changes its nodes, and waits for the result.
//!
//! The tool talks to one node only, through `ECLUSTER`. [`view`] fetches that node's view of the cluster, and the
//! subcommands evaluate it. Each exits with 0 only if the cluster ends up in the requested state.

mod args;
mod can_stop;
mod down_nodes;
mod error;
mod goal;
mod moves;
mod run;
mod status;
#[cfg(test)]
mod tests;
mod view;
mod wait;

pub use args::{ClusterAction, ClusterArgs, NodeArg, NodeArgs};
pub use run::{run_cluster, run_cluster_on};
