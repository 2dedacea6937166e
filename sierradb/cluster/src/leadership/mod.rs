//! Finds the leader of each bucket, transfers leaderships, and spreads them over the nodes.

mod balance;
pub(crate) mod lookup;
mod starvation;
pub(crate) mod transfer;
