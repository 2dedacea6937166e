//! The wire format of messages between nodes.
//!
//! [`raft`] encodes messages between replicas. [`rpc`] wraps all other requests and replies, whose bodies are defined
//! there and in [`transactions`], [`read`], [`filter`] and [`report`].
//!
//! # Invariants
//!
//! - Lengths are checked before memory is allocated, and protobuf never decodes bytes from the network.
//! - Releases interoperate: new fields go at the end of a message, and new kinds of message are sent only to peers whose
//!   greeting shows that they understand them.

pub(crate) mod auth_settings;
pub(crate) mod filter;
pub(crate) mod greeting;
pub(crate) mod raft;
pub(crate) mod read;
pub(crate) mod report;
pub(crate) mod rpc;
pub(crate) mod transactions;
pub(crate) mod welcome;
