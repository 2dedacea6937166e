//! Simulated links between nodes.

pub mod filter;
pub mod queue;
