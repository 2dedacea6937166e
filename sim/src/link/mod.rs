//! Simulated links between nodes.

pub mod queue;
