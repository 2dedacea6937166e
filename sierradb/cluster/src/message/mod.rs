//! The wire format of messages between nodes.
//!
//! [`raft`] encodes messages between replicas. [`rpc`] wraps all other requests and replies, whose bodies are defined
//! there and in [`transactions`], [`read`], [`filter`] and [`report`].
//!
//! # Invariants
//!
//! - Lengths are checked before memory is allocated, and protobuf never decodes bytes from the network.
//! - A node works with the previous release: new fields go at the end of a message, and new kinds of message are sent
//!   only to peers whose greeting shows that they understand them. The greeting of an earlier release does not decode.

mod auth_settings;
mod filter;
pub(crate) mod greeting;
pub(crate) mod raft;
pub(crate) mod read;
mod report;
mod rpc;
pub(crate) mod transactions;
mod welcome;

pub(crate) use auth_settings::SecretUsers;
pub use auth_settings::{AnonymousAccess, AuthSource, AuthSummary, PeerAuth, UsersVersion};
pub(crate) use filter::{WireSearch, conditions_bytes};
pub(crate) use greeting::{
    Greeting, NODE_ID_TAKEN, NameTrailer, PROTOCOL, RELEASE_TOO_OLD, log_old_release,
    reachable_client_address, with_link_host,
};
pub(crate) use read::{ReadReply, ReadRequest};
pub use report::{CopyBytes, MoveProgress, MoveStage};
pub(crate) use report::{DiskProblems, LeaderReport, NodeReport, ReplicaReport};
pub(crate) use rpc::{
    AppendId, EntryParts, Envelope, EnvelopeError, LogSample, LogTail, RepairCall, RequiredRole,
    Rpc, WireAppendError, WireAppendResult,
};
pub(crate) use welcome::JoinDetails;
pub use welcome::{JoinInfo, VisitedNode};
