//! Simulated links between nodes.
//!
//! The lane `everything` runs the product's links with the transport `tcp`. `replica` and `members` use queues.

pub mod addresses;
pub mod filter;
pub mod queue;
