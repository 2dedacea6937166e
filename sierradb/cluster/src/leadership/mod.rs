//! Finds the leader of each bucket, transfers leaderships, and spreads them over the nodes.

mod balance;
pub(crate) mod handover;
pub(crate) mod leaders;
mod starvation;
