//! Replication of SierraDB: nodes that keep one history of every bucket.
//!
//! Each bucket is a group of replicas that agree on its log. The pure parts ([`ElectionSlots`], [`place`], the replica
//! itself) know neither clock nor chance nor sockets, so a simulated run is repeated by its seed.

#![deny(clippy::float_arithmetic)]

mod append;
mod backup;
#[doc(hidden)]
pub mod codecs;
pub mod limits;
mod membership;
mod message;
mod node;
mod read;
mod repair;
mod replica;
mod replication;
mod rpc;
mod start;

pub use membership::access::{Access, AccessSource, Anonymous, PeerAccess};
pub use membership::bootstrap::JoinError;
pub use membership::overview::{BucketView, NodeView};
pub use membership::placement::{Move, Placement, PlacementNode, moves, place, score};
pub use membership::rebalance::{Holders, rebalance};
pub use membership::record::new_name;
pub use membership::rehearsal::{Rehearsal, rehearse};
pub use membership::table::{AmendError, Charter, NodeState};
pub use membership::welcome::Welcome;
pub use message::report::{CopyBytes, Movement, Stage};
pub use node::Node;
pub use repair::integrity::{Corruption, Integrity, RecoveryProgress};
pub use repair::new_quorum::{Recovery, RecoveryError, Salvage};
pub use replica::ElectionSlots;
pub use start::{Beginning, Belonging, NodeOptions, OpenNode, StartError};
