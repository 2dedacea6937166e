//! Linearizable reads on any node.
//!
//! A read first asks the leader for the commit index, and runs locally once the replica has applied that entry. If the
//! local replica is missing, suspended or lagging, [`router`] sends the read to another node, which replies in
//! [`chunks`]. For such buckets, [`watermarks`] polls other nodes so that local subscribers wake up. [`ordered`] has
//! the steps of a read in one order over all buckets, and [`filtered`] has filtered reads. [`removals`] keeps lagging
//! replicas from serving erased or trimmed events, and [`large_replies`] limits the memory of replies.
//!
//! # Invariant
//!
//! A read that goes through this module sees everything that was committed before it began, and nothing uncommitted.
//! Only [`local`] reads may lag.

mod chunks;
mod filtered;
mod large_replies;
mod local;
mod locate_events;
mod ordered;
mod permits;
mod reader_count;
mod removals;
mod router;
mod watermarks;

pub(crate) use large_replies::SMALL_REPLY_BYTES;
pub(crate) use local::ReadMode;
pub(crate) use reader_count::ReaderGuard;
pub(crate) use router::ReadRouter;
pub use watermarks::BucketWatch;
