//! Replication for SierraDB: several nodes keep one history of every bucket.
//!
//! Each bucket is a Raft group whose log is the bucket's segment log. A [`Node`] runs the local replicas, and accepts
//! appends and reads for every bucket, whichever node leads it.
//!
//! | Layer, from the lowest | Job |
//! |---|---|
//! | `base` | limits, knobs, ids, and the context that every part gets |
//! | `topology` | the node table, placement and plans for moves, without I/O |
//! | `replica` | the Raft state machine of one replica, without I/O |
//! | `message` | the wire format |
//! | `peers` | calls to other nodes, trust, and which nodes are up |
//! | `replication` | drives each local replica: its disk, its timers and its messages |
//! | `leadership` | finds, transfers and balances leaders |
//! | `append` | forwards appends to the leader |
//! | `repair` | repairs corrupt replicas, detects diverged ones, and recovers from a lost quorum |
//! | `read` | makes reads linearizable |
//! | `backup` | takes a consistent snapshot of all buckets through any node, and shares the times of the last backups |
//! | `membership` | changes the node table, moves replicas and enables features |
//! | `ids` | finds and claims stream ids in all buckets |
//! | `node` | startup, dispatch of messages, shutdown, and the public [`Node`] |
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
mod ids;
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
pub use ids::Recency;
pub use leadership::Coordinator;
pub use membership::EnableError;
pub use message::{
    AnonymousAccess, AuthSource, AuthSummary, CopyBytes, JoinInfo, MoveProgress, MoveStage,
    PeerAuth, UsersVersion, VisitedNode,
};
pub use node::{
    BootstrapMode, BucketView, JoinError, Node, NodeOptions, NotCaughtUp, OpenNode, StartError,
    StoredMembership,
};
pub use peers::{NodeView, random_id};
pub use read::BucketWatch;
pub use repair::{
    BucketRecovery, Corruption, IntegrityReport, QuorumRecovery, RecoveryError, RecoveryProgress,
};
pub use replica::ElectionTimeouts;
pub use topology::{
    ClusterSpec, InvalidNodeName, InvalidZone, NodeName, NodeState, Placement, TableError, Zone,
    rebalance, with_key_rule,
};
