//! Exchanges authentication settings between nodes, so that a new node never allows more access than the rest of its
//! cluster.
//!
//! Each node's settings can define users, which are opaque to this crate. The server publishes a summary of the
//! settings, which is sent in greetings. A trusted peer can request the full user definitions.

use std::fmt;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The access that a node grants to unauthenticated clients. The variants are ordered from most to least permissive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AnonymousAccess {
    /// All commands and streams are allowed.
    Unlimited,
    /// Only some commands or streams are allowed.
    Limited,
    /// Clients must authenticate first.
    Refused,
}

/// A summary of a node's authentication settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthSummary {
    /// The access of unauthenticated clients.
    pub anonymous: AnonymousAccess,
    /// A digest of the users and their permissions, for comparing them between nodes.
    pub users_digest: u64,
    /// The version of this node's copy of the user definitions that are replicated through the log.
    pub shared: UsersVersion,
}

/// The version of a node's copy of the user definitions that are replicated through the log. A new node must not serve
/// clients with an older version than its peers have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsersVersion {
    /// The node does not replicate its users through the log.
    None,
    /// The database is new, and the log may not have the users of this node yet.
    Pending,
    /// The node has a copy of the replicated user definitions, current up to a particular log record.
    Copy {
        /// The number of log records with user changes that the copy includes.
        version: u64,
        /// The event id of the last log record with user changes that the copy includes.
        id: Uuid,
        /// A counter that increases whenever an operator replaces all users.
        epoch: u64,
    },
}

/// Provides a server's authentication settings. It is queried for each greeting, so that peers never receive outdated
/// settings.
pub trait AuthSource: Send + Sync {
    /// Returns a summary of the current authentication settings.
    fn summary(&self) -> AuthSummary;

    /// Returns the current user definitions. They are sent only to trusted peers that request them.
    fn users(&self) -> String;
}

/// This node's knowledge of a peer's authentication settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerAuth {
    /// The peer is down, or has not published its settings yet.
    Unknown,
    /// The settings that the peer has reported.
    Reported(AuthSummary),
}

/// User definitions with password hashes. `Debug` hides them, so that they are never logged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SecretUsers(pub(crate) String);

impl fmt::Debug for SecretUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}
