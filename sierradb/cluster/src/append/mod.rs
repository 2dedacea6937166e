//! Carries appends from the node that received them to the leader of their bucket.
//!
//! Appends that start together for one bucket form a [`batch`]. Batches wait in the bucket's [`queue`], and [`forward`]
//! sends each one and retries it until its deadline. Before a retry, [`look_back`] asks the leader which appends are
//! already stored. [`gate`] holds new appends briefly while a backup takes its snapshot.
//!
//! # Invariants
//!
//! - The appends of one bucket take effect in the order in which they started on this node, across leader changes.
//! - A retry never stores an append twice.

mod batch;
pub(crate) mod forward;
pub(crate) mod gate;
mod look_back;
mod queue;
