//! Carries appends from the node that received them to the leader of their bucket.
//!
//! Appends that start together for one bucket form a [`batch`]. Batches wait in the bucket's [`queue`], and [`forward`]
//! sends each one and retries it until its deadline. Before a retry, [`retry_check`] asks the leader which appends are
//! already stored.
//!
//! # Invariants
//!
//! - The appends of one bucket take effect in the order in which they started on this node, across leader changes.
//! - A retry never stores an append twice.

mod batch;
mod forward;

mod queue;
mod retry_check;

pub(crate) use forward::AppendRouter;
