//! Exchanges authentication settings between nodes, so that a new node never allows more access than the rest of its
//! cluster.
//!
//! Each node's settings can define users, which are opaque to this crate. The server publishes a summary of the
//! settings, which is sent in greetings. A trusted peer can request the full user definitions.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sierradb_io::{Class, NodeId};
use uuid::Uuid;

use super::welcome::reachable_client_address;
use crate::node::handle::{Node, Shared};
use crate::peers::trust::Greeting;

/// The access that a node grants to unauthenticated clients. The variants are ordered from most to least permissive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Anonymous {
    /// All commands and streams are allowed.
    Unlimited,
    /// Only some commands or streams are allowed.
    Limited,
    /// Clients must authenticate first.
    Refused,
}

/// A summary of a node's authentication settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// The access of unauthenticated clients.
    pub anonymous: Anonymous,
    /// A digest of the users and their permissions, for comparing them between nodes.
    pub users_digest: u64,
    /// The version of this node's copy of the user definitions that are replicated through the log.
    pub shared: SharedUsers,
}

/// The version of a node's copy of the user definitions that are replicated through the log. A new node must not serve
/// clients with an older version than its peers have.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SharedUsers {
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
pub trait AccessSource: Send + Sync {
    /// Returns a summary of the current authentication settings.
    fn access(&self) -> Access;

    /// Returns the current user definitions. They are sent only to trusted peers that request them.
    fn users(&self) -> String;
}

/// This node's knowledge of a peer's authentication settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerAccess {
    /// The peer is down, or has not published its settings yet.
    Unknown,
    /// The peer runs an older release that does not report its settings. Connecting to its client port shows whether it
    /// requires authentication.
    NotTold {
        /// The host and port on which the peer serves clients.
        client_address: String,
    },
    /// The settings that the peer has reported.
    Told(Access),
}

/// User definitions with password hashes. `Debug` hides them, so that they are never logged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Secret(String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl Node {
    /// Publishes this node's authentication settings to its peers, now and in later greetings. The server calls it
    /// again after a change.
    pub fn publish_access(&self, source: Arc<dyn AccessSource>) {
        let shared = &self.shared;
        shared.set_access(source);
        let peers: Vec<NodeId> = shared.greetings().keys().copied().collect();
        peers.into_iter().for_each(|peer| shared.greet(peer));
    }

    /// Returns the summary of the authentication settings of `node`, if it is known. `node` may be the local node.
    pub fn access_of(&self, node: NodeId) -> Option<Access> {
        if node == self.id() {
            return self.shared.access().map(|source| source.access());
        }
        self.shared.greetings().get(&node)?.extras.as_ref()?.access
    }

    /// Returns each peer's authentication settings, as far as this node knows them.
    pub fn peer_access(&self) -> Vec<(NodeId, PeerAccess)> {
        let shared = &self.shared;
        let peers: Vec<NodeId> =
            shared.peers().keys().copied().filter(|it| *it != shared.id()).collect();
        peers.into_iter().map(|peer| (peer, shared.access_of(peer))).collect()
    }

    /// Returns the user definitions received from a peer. If none have arrived yet, requests them and returns `None`.
    pub fn users_of(&self, peer: NodeId) -> Option<String> {
        let shared = &self.shared;
        let users = shared.greetings().get(&peer).and_then(|it| it.extras.as_ref()?.users.clone());
        if users.is_none() {
            let mut greeting = shared.own_greeting();
            greeting.extras.iter_mut().for_each(|extras| extras.wants_users = true);
            shared.link.try_send(peer, Class::Rpc, greeting.encode()).unwrap_or_default(); // the caller asks again
        }
        users.map(|Secret(users)| users)
    }

    /// Returns true if this node's data directory is new and [`Node::access_checked`] has never been called for it.
    pub fn is_access_unchecked(&self) -> bool {
        self.shared.is_access_unchecked && !self.shared.access_checked.is_cancelled()
    }

    /// Records that the server has compared its authentication settings with its peers' settings.
    pub fn access_checked(&self) {
        self.shared.access_checked.cancel();
    }

    /// Returns true if this node, with its current data directory, was one of the nodes that created the cluster.
    pub fn is_founder(&self) -> bool {
        self.shared.layout().table.row(self.shared.id()).is_some_and(|row| row.is_founder)
    }
}

impl Shared {
    /// Returns this node's greeting, which asks the recipient to reply with a greeting of its own.
    pub(crate) fn own_greeting(&self) -> Greeting {
        let access = self.access().map(|source| source.access());
        let mut greeting = self.greeting().clone();
        if let Some(extras) = &mut greeting.extras {
            extras.access = access;
            extras.order_clock_ns = self.database.order_clock_ns();
            extras.enabled = self.database.features().names().map(str::to_owned).collect();
        }
        if sierradb_io::mutant!(self.io, greeting_drops_zones) {
            greeting.zones.iter_mut().for_each(|zones| zones.table = None);
        }
        greeting
    }

    /// Builds the reply to a peer's greeting. `trusted` is the peer's greeting, or `None` if the peer is not trusted.
    pub(crate) fn greeting_back(&self, trusted: Option<&Greeting>) -> Greeting {
        let mut greeting = Greeting { asks_back: false, ..self.own_greeting() };
        if trusted.and_then(|it| it.extras.as_ref()).is_some_and(|extras| extras.wants_users)
            && let Some(extras) = &mut greeting.extras
        {
            extras.users = self.access().map(|source| Secret(source.users()));
        }
        greeting
    }

    fn access_of(&self, peer: NodeId) -> PeerAccess {
        let link_address = self.link.address_of(peer);
        match self.greetings().get(&peer) {
            None => PeerAccess::Unknown,
            Some(Greeting { extras: Some(extras), .. }) => {
                extras.access.map_or(PeerAccess::Unknown, PeerAccess::Told)
            }
            Some(greeting) => PeerAccess::NotTold {
                client_address: reachable_client_address(greeting, link_address),
            },
        }
    }
}
