//! Repairs replicas from other copies, and detects replicas that cannot be trusted.
//!
//! | Module | Job |
//! |---|---|
//! | [`entry_repair`] | rewrites corrupt committed entries while the replica keeps serving |
//! | [`log_recovery`] | refills a log whose end is corrupt, before its replica resumes |
//! | [`blockage`] | reports corruption that stops a bucket from being copied |
//! | [`rollback`] | lets a replica catch up after its disk was rolled back |
//! | [`divergence`], [`compare`] | find a replica with a different history, and set it aside |
//! | [`new_quorum`], [`inputs`], [`integrity`] | `sierradb recover`: build a single server from the surviving directories |
//! | [`history`] | passes the file `history` on to nodes that join such a server |
//!
//! # Invariants
//!
//! - A replica that finds the end of its log corrupt at startup neither votes nor acknowledges until it is repaired.
//! - Corrupt and diverged data is copied or moved aside before it is replaced.

mod blockage;
mod compare;
pub(crate) mod divergence;
mod entry_repair;
mod history;
mod inputs;
pub(crate) mod integrity;
mod log_recovery;
pub(crate) mod new_quorum;
mod rollback;
pub(crate) mod tasks;
