//! Finds the leader of each bucket, transfers leaderships, and spreads them over the nodes.

mod balance;
mod handover;
mod leaders;
mod starvation;
