//! The tasks that change which nodes exist, which buckets each one holds, and which [`features`] they have enabled.
//!
//! The node table is stored in the log of bucket 0 and changed through the [`table_manager`], which also makes the
//! [`zone_updates`] and the [`name_updates`]. The leader of a bucket moves its replicas toward the table's placement one
//! step at a time ([`reconcile`]), and each node creates and deletes its own replicas accordingly ([`replica_host`]).
//! [`disk_space`] deals with full disks.
//!
//! # Invariants
//!
//! - Only the log of a bucket defines its members. The table is a target and reports are hints, so stale copies of
//!   either can waste work but cannot lose data.
//! - Node numbers and replica ids are never reused.

mod disk_space;
mod features;
mod name_updates;
mod reconcile;
mod replica_host;
mod table_manager;
mod zone_updates;

pub use features::EnableError;
pub(crate) use features::FeatureFlags;
pub(crate) use reconcile::Reconciler;
pub(crate) use replica_host::ReplicaHost;
pub(crate) use table_manager::TableManager;
