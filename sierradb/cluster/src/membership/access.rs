//! Exchanges login settings between nodes, so that a new node is never more open than the rest of its cluster.
//!
//! The settings of each node can define users, and this crate does not look into them. The server publishes a summary, which travels in
//! greetings. A trusted peer can ask for the users themselves.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use sierradb_io::{Class, NodeId};
use uuid::Uuid;

use super::trust::Greeting;
use super::welcome::reachable_client_address;
use crate::node::{Node, Shared};

/// The access that a node grants to unauthenticated clients. The variants are ordered from open to closed.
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
    /// Equal on nodes with the same users and permissions.
    pub users_digest: u64,
    /// The node's version of the replicated users.
    pub shared: SharedUsers,
}

/// A node's version of the users that are replicated through the log. A new node must not serve with an older version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SharedUsers {
    /// The node does not share users.
    None,
    /// The database is new, and the log may not have the users of this node yet.
    Pending,
    /// The node has the users as of one note.
    Copy {
        /// The number of notes up to and including that one.
        version: u64,
        /// The event id of the note.
        id: Uuid,
        /// Rises whenever an operator replaces all users.
        epoch: u64,
    },
}

/// The users of a server. They are read for each greeting, so a peer never learns an outdated state.
pub trait AccessSource: Send + Sync {
    /// The summary as of now.
    fn access(&self) -> Access;

    /// The users as of now. They go only to trusted peers that ask for them.
    fn users(&self) -> String;
}

/// This node's knowledge of a peer's authentication settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerAccess {
    /// The peer is down, or has not published its settings yet.
    Unknown,
    /// The peer's version does not report its settings. Its client port shows whether it needs a login.
    NotTold {
        /// The host and port on which the peer serves clients.
        client_address: String,
    },
    /// The settings that the peer has reported.
    Told(Access),
}

/// Users with their password hashes, which no log may show.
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

    /// The summary of any node, this one included, if it is known.
    pub fn access_of(&self, node: NodeId) -> Option<Access> {
        if node == self.id() {
            return self.shared.access().map(|source| source.access());
        }
        self.shared.greetings().get(&node)?.extras.as_ref()?.access
    }

    /// Returns the known logins of each other node.
    pub fn peer_access(&self) -> Vec<(NodeId, PeerAccess)> {
        let shared = &self.shared;
        let peers: Vec<NodeId> =
            shared.peers().keys().copied().filter(|it| *it != shared.id()).collect();
        peers.into_iter().map(|peer| (peer, shared.access_of(peer))).collect()
    }

    /// The users of a peer, if they have arrived. Otherwise this asks the peer for them.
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

    /// Whether the directory is new, and [`Node::access_checked`] was never called for it.
    pub fn is_access_unchecked(&self) -> bool {
        self.shared.is_access_unchecked && !self.shared.access_checked.is_cancelled()
    }

    /// Records that the server has compared its logins with those of the other nodes.
    pub fn access_checked(&self) {
        self.shared.access_checked.cancel();
    }

    /// Whether the cluster began with this node's directory.
    pub fn is_founder(&self) -> bool {
        self.shared.layout().table.row(self.shared.id()).is_some_and(|row| row.is_founder)
    }
}

impl Shared {
    /// Returns this node's greeting. It asks for the other side's greeting.
    pub(crate) fn own_greeting(&self) -> Greeting {
        let access = self.access().map(|source| source.access());
        let mut greeting = self.greeting().clone();
        if let Some(extras) = &mut greeting.extras {
            extras.access = access;
            extras.order_clock_ns = self.database.order_clock_ns();
            extras.enabled = self.database.features().names().map(str::to_owned).collect();
        }
        greeting
    }

    /// Returns the reply to a greeting. `trusted` is that greeting if its sender is trusted.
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
