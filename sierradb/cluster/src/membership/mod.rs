//! Cluster membership: which nodes exist, which are trusted, which buckets each one holds, and which one leads.
//!
//! The node [`table`] is stored in the log of bucket 0 and changed through the [`table_manager`]. Each node keeps a copy in
//! its [`record`], and checks the greetings of its peers against it ([`trust`]). A new directory becomes a member through
//! [`bootstrap`] or a [`welcome`]. The id of the cluster tells it the [`key_rule`].
//!
//! The table determines the target placement of each bucket ([`placement`], [`rebalance`]). The leader of a bucket moves
//! its replicas toward that target one step at a time ([`plan`], [`reconcile`]), and each node creates and deletes its
//! own replicas accordingly ([`replica_host`]). [`balance`] and [`handover`] spread leadership, and [`disk_space`] deals
//! with full disks. Once [`zone_updates`] has recorded the [`zone`] of each node, [`spread`] computes the placement.
//!
//! # Invariants
//!
//! - Only the log of a bucket defines its members. The table is a target and [`gossip`] is a hint, so stale copies of
//!   either can waste work but cannot lose data.
//! - Node numbers and replica [`ids`] are never reused.
//! - A node whose directory was emptied, or is detectably an older copy, is refused.

mod disk_space;
pub(crate) mod features;
pub(crate) mod reconcile;
pub(crate) mod replica_host;
pub(crate) mod table_manager;
mod zone_updates;
