//! Finds the leader of each bucket, transfers leaderships, and spreads them over the nodes.

mod balance;
mod lookup;
mod starvation;
mod transfer;

pub(crate) use lookup::Leaders;
pub use transfer::Coordinator;
