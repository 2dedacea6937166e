//! The checkers, which decide whether a run kept the [promises](crate::promises). Most files check one promise.
//!
//! They compare two sources. The [`ledger`] is the clients' view: everything that was submitted, acknowledged and read. The
//! [`disk_log`] is the disk's view: the events that the independent reader finds in the durable contents of the simulated disk.
//! [`quorum`] and [`members`] provide the disks' view for a cluster. A failed check returns a
//! [`Violation`](crate::violation::Violation) with a signature such as `acked/lost`.
//!
//! Call a new checker where replies arrive (`workload/checks.rs`) or where disks are read (`oracle/disk_log.rs`,
//! `lane/everything/audit.rs`, `lane/consensus/checks.rs`).
//!
//! Invariants:
//! - Checkers see replies, disk contents, disk operations and coverage marks, but never the store's internal state.
//! - A signature contains nothing specific to one run, because failures are grouped and shrunk by signature.
//! - For every promise, a deliberate bug shows that one of its checkers can fail.

pub mod acked;
pub mod acl;
pub mod atomic;
pub mod conditions;
pub mod corruption;
pub mod disk_log;
pub mod erased;
pub mod fallbacks;
pub mod filter;
pub mod full_disk;
pub mod gapless;
pub mod group;
pub mod idempotent;
pub mod ids;
pub mod index_scan;
pub mod ledger;
pub mod members;
pub mod notes;
pub mod order;
pub mod poison;
pub mod provenance;
pub mod quorum;
pub mod recovery;
pub mod removal_permits;
pub mod removals;
pub mod resources;
pub mod retention;
pub mod shared_users;
pub mod subscription;
pub(crate) mod sync_reports;
pub mod syncs;
pub mod times;
pub mod trimmed;
pub mod version_conflicts;
