//! Linearizable reads on any node.
//!
//! A read first asks the leader for the commit index ([`committed`]), and runs locally once the replica has applied
//! that entry. If the local replica is missing, suspended or lagging, [`ask`] sends the read to another node, which
//! replies in [`pieces`]. For such buckets, [`watermarks`] polls other nodes so that local subscribers wake up.
//! [`ordered`] has the steps of a read in one order over all buckets, and [`search`] has filtered reads.
//! [`removed`] keeps lagging replicas from serving erased or trimmed events, and [`large`] limits the memory of replies.
//!
//! # Invariant
//!
//! A read that goes through this module sees everything that was committed before it began, and nothing uncommitted.
//! Only [`local`] reads may lag.

pub(crate) mod ask;
pub(crate) mod demand;
mod filtered;
pub(crate) mod large;
pub(crate) mod local;
mod ordered;
mod permits;
mod pieces;
mod removed;
mod same_id;
pub(crate) mod watermarks;
