//! A bucket's log as one replica in a cluster: the storage interface that the consensus layer uses.
//!
//! On a single node, a [`Database`](crate::Database) commits an entry as soon as it is synced. In a cluster, the consensus
//! layer gets a [`ReplicaLog`] for each bucket. It submits entries, learns when they are durable, and reports how far they
//! are committed.
//!
//! # How it works
//! - `log` is that interface. `start` describes what recovery found, and `members` lists the replicas of each bucket.
//! - `entry` is a log entry as it travels between nodes, which is the frame as it is stored.
//! - `writer` stores state changes, rollbacks and entries in the order of submission, and batches their syncs.
//! - `tail` holds the entries that are durable but not yet committed, and `commit` moves them into the index.
//! - `fetch` reads committed entries from disk for a replica that lags.
//! - `fingerprint` lets two replicas compare their logs, and `repair` restores corrupt entries from another node's copy.
//! - `holes` repairs the corruption that stopped recovery. `salvage` reads the copies, and `hole_proof` verifies them.
//!
//! # Invariants
//! - An entry is indexed and visible only once it is committed. Until then it can be replaced.
//! - A committed entry is never rolled back.
//! - All replicas store the same bytes at the same positions, so a repair changes no index.
//! - A crash during a rollback leaves a shorter log, and never an incorrect one.
//!
//! Elections, quorums and networking belong to the `sierradb-cluster` crate.

mod commit;
mod disk_space;
mod entry;
mod fetch;
mod fingerprint;
mod hole_proof;
mod holes;
pub(crate) mod log;
mod members;
#[cfg(feature = "recompute")]
mod recompute;
mod redaction;
mod repair;
mod salvage;
mod start;
pub(crate) mod tail;
mod writer;

pub use crate::base::membership::{MAX_CHANGED_MEMBERS, Membership};
pub use entry::{EntryError, ReplicaEntry};
pub use fingerprint::Fingerprint;
pub use hole_proof::EntrySource;
pub use log::{Order, ReplicaLog};
pub use members::Members;
pub use repair::{MendError, SegmentRepair};
pub use salvage::EntryPlace;
pub use start::{LogStart, Standing};
pub(crate) use writer::ReplicaWriter;

#[cfg(test)]
mod tests;
