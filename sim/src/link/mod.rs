//! Simulated links between nodes.

pub mod addresses;
pub mod filter;
pub mod queue;
