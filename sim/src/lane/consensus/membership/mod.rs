//! Simulates membership changes (`--lane members`). It uses the nodes, clients and faults of the replication
//! simulation, while an operator adds, drains and removes nodes, and replaces a lost disk. At the end, every bucket
//! must be on its assigned nodes and contain all acknowledged events.

mod convergence;
mod links;
mod operator;
mod scenario;
mod simulation;

pub use scenario::Scenario;
pub(in crate::lane) use simulation::run;
