//! Replication for SierraDB: several nodes keep one history of every bucket.
//!
//! Each bucket is a Raft group whose log is the bucket's segment log. A [`Node`] runs the local replicas, and accepts
//! appends and reads for every bucket, whichever node leads it.
//!
//! | Module | Job |
//! |---|---|
//! | `start`, `node` | open a data directory, and run the tasks of a node |
//! | `replica` | the Raft state machine of one replica, without I/O |
//! | `replication` | drives each replica: its disk, its timers and its messages |
//! | `append`, `read` | forward appends to the leader, and make reads linearizable |
//! | `membership` | the node table, trust, placement and moves |
//! | `repair` | repairs corrupt replicas, detects diverged ones, and recovers from a lost quorum |
//! | `message`, `rpc` | the wire format, and requests between nodes |
//! | `backup` | takes a consistent snapshot of all buckets through any node |
//!
//! # Invariants
//!
//! - An append is acknowledged only after a quorum of its bucket has synced it.
//! - Uncommitted entries are never visible in replies, pushes or errors.
//! - Time, randomness, disks and sockets are reached only through `sierradb_io`, so a seed reproduces a simulated run.

#![deny(clippy::float_arithmetic)]

mod append;
mod backup;
mod base;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod leadership;
mod membership;
mod message;
mod node;
mod peers;
mod read;
mod repair;
mod replica;
mod replication;
mod topology;

pub use base::limits;
pub use leadership::transfer::Coordinator;
pub use membership::features::EnableError;
pub use message::auth_settings::{Access, AccessSource, Anonymous, PeerAccess, SharedUsers};
pub use message::report::{CopyBytes, Movement, Stage};
pub use message::welcome::Welcome;
pub use node::bootstrap::JoinError;
pub use node::handle::Node;
pub use node::options::{Beginning, NodeOptions};
pub use node::start::{Belonging, OpenNode, StartError};
pub use node::status::BucketView;
pub use peers::cluster_file::new_name;
pub use peers::state::NodeView;
pub use read::watermarks::BucketWatch;
pub use repair::integrity::{Corruption, Integrity, RecoveryProgress};
pub use repair::quorum_recovery::{Recovery, RecoveryError, Salvage};
pub use replica::ElectionSlots;
pub use topology::key_rule::with_key_rule;
pub use topology::node_table::{AmendError, Charter, NodeState};
pub use topology::rebalance::{Holders, rebalance};
pub use topology::zone::{InvalidZone, Zone};
