//! The erased and the trimmed events of a bucket, as compressed bitmaps in memory.
//!
//! The bitmaps are derived from the [notes](crate::base::removal) in the log. Every read applies them after all caches, so
//! a stale copy of a frame never reaches a client. `sets` has the bitmaps that readers use, `state` applies the notes,
//! `shared` holds the state of a running bucket, and `file` saves it for the next startup.
//!
//! # Invariants
//! - Notes are applied in order, and only committed ones. All replicas with the same notes hide the same events.
//! - An erased event stays erased, and a final trim stays final.

pub(crate) mod file;
pub(crate) mod frames;
mod sets;
mod shared;
mod state;

pub(crate) use sets::{EventSet, Removed};
pub(crate) use shared::Removals;
pub(crate) use state::RemovalState;
