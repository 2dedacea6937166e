//! `sierradb cluster`: shows a running cluster, changes its nodes, and waits for the result.
//!
//! The tool talks to one node only, through `ECLUSTER`. [`view`] reads what that node knows, and the subcommands judge it.
//! Each of them exits with 0 only if the state that was asked for holds at its end.

mod args;
mod can_stop;
mod error;
mod fields;
mod goal;
mod moves;
mod run;
mod status;
#[cfg(test)]
mod tests;
mod view;
mod wait;

pub use args::{ClusterAction, ClusterArgs, NodeArgs};
pub(super) use fields::{field, text};
pub use run::{run_cluster, run_cluster_on};
