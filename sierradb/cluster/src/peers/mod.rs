//! Requests and replies between nodes, and the dispatch of everything that arrives on a link.
//!
//! [`listen`] is the only task that receives from the links. It checks greetings, and routes Raft messages to replicas
//! and requests to their handlers. [`calls`] numbers outgoing requests and matches their replies. [`outbox`] packs the
//! Raft messages for one node into shared frames.
//!
//! # Invariants
//!
//! - Only greetings are accepted from a peer until it is trusted on its current link.
//! - Any request or reply may be lost, so callers wait with a timeout.

pub(crate) mod calls;
pub(crate) mod cluster_file;
pub(crate) mod reports;
pub(crate) mod state;
pub(crate) mod trust;
