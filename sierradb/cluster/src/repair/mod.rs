//! Repairs replicas from other copies, and detects replicas that cannot be trusted.
//!
//! | Module | Job |
//! |---|---|
//! | [`entry_repair`] | rewrites corrupt committed entries while the replica keeps serving |
//! | [`startup`] | keeps a replica suspended until one of the next two has repaired the corruption that startup found |
//! | [`hole_repair`] | restores the original bytes from any replica, without a leader |
//! | [`tail_repair`] | replaces the log from the corruption on with the leader's |
//! | [`blocked_copies`] | reports corruption that stops a bucket from being copied |
//! | [`rollback`] | lets a replica catch up after its disk was rolled back |
//! | [`divergence`], [`compare_logs`] | find a replica with a different history, and set it aside |
//! | [`quorum_recovery`], [`recovery_input`], [`integrity`] | `sierradb recover`: build a single server from the surviving directories |
//! | [`history_file`] | passes the file `history` on to nodes that join such a server |
//!
//! # Invariants
//!
//! - A replica that finds the end of its log corrupt at startup neither votes nor acknowledges until it is repaired.
//! - Corrupt and diverged data is copied or moved aside before it is replaced.

mod blocked_copies;
mod compare_logs;
mod divergence;
mod entry_repair;
mod history_file;
mod hole_repair;
mod integrity;
mod quorum_recovery;
mod recovery_input;
mod rollback;
mod startup;
mod tail_repair;
mod tasks;

pub use integrity::{Corruption, IntegrityReport, RecoveryProgress};
pub use quorum_recovery::{BucketRecovery, QuorumRecovery, RecoveryError};
pub(crate) use tasks::Repairer;
