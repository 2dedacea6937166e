//! The part of the write path that comes before the disk: admission, validation and numbering of appends.
//!
//! # How it works
//! 1. `admission` is the entry point of a bucket. It checks the bucket's `health` and the limits on appends in flight, and
//!    queues appends that must wait for capacity or for a disk read.
//! 2. `planner` validates a transaction and assigns its versions, sequences and time. `idempotency` recognises retries, and
//!    `version_check` compares expected versions. The planner sees committed events through the index, and events in
//!    flight through its `overlay`. `claims` has what other buckets say about the ids of new streams.
//! 3. `frames` encodes the transaction into the next write batch, and `planned` keeps what is needed to commit it.
//! 4. `waiters` holds the caller's pending result, and `commits` wakes the caller when the entry is committed.
//!
//! # Invariants
//! - The planner does no I/O. It runs in the caller's task, under the admission lock, which is never held across an await.
//! - Appends to one partition are planned in arrival order, and entries are committed in log order.
//! - An entry leaves the overlay only after the index contains it, so a lookup in both never misses it.
//! - A rejection that depends on an uncommitted entry is held until that entry is decided.
//!
//! This layer writes nothing. `bucket`, or `replica` in a cluster, takes the planned entries, stores them and commits them.

pub(crate) mod admission;
pub(crate) mod claims;
pub(crate) mod commits;
pub(crate) mod frames;
pub(crate) mod health;
pub(crate) mod idempotency;
pub(crate) mod overlay;
pub(crate) mod planned;
pub(crate) mod planner;
#[cfg(feature = "recompute")]
mod recompute;
pub(crate) mod salts;
#[cfg(test)]
pub(crate) mod testing;
pub(crate) mod version_check;
pub(crate) mod waiters;
