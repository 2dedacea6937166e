//! The methods of [`Node`] that exchange [authentication settings](crate::message::auth_settings) with its peers.

use std::sync::Arc;

use sierradb_io::NodeId;

use super::Node;
use crate::message::{Access, AccessSource, PeerAccess};

impl Node {
    /// Publishes this node's authentication settings to its peers, now and in later greetings. The server calls it
    /// again after a change.
    pub fn publish_access(&self, source: Arc<dyn AccessSource>) {
        self.parts.peers.publish_access(source);
    }

    /// Returns the summary of the authentication settings of `node`, if it is known. `node` may be the local node.
    pub fn access_of(&self, node: NodeId) -> Option<Access> {
        if node == self.id() {
            return self.parts.peers.access().map(|source| source.access());
        }
        self.parts.peers.greetings().get(&node)?.extras.as_ref()?.access
    }

    /// Returns each peer's authentication settings, as far as this node knows them.
    pub fn peer_access(&self) -> Vec<(NodeId, PeerAccess)> {
        let parts = &self.parts;
        let peers: Vec<NodeId> =
            parts.peers.views().keys().copied().filter(|it| *it != parts.cx.id).collect();
        peers.into_iter().map(|peer| (peer, parts.peers.access_of(peer))).collect()
    }

    /// Returns the user definitions received from a peer. If none have arrived yet, requests them and returns `None`.
    pub fn users_of(&self, peer: NodeId) -> Option<String> {
        self.parts.peers.users_of(peer)
    }

    /// Returns true if this node's data directory is new and [`Node::access_checked`] has never been called for it.
    pub fn is_access_unchecked(&self) -> bool {
        self.parts.is_access_unchecked && !self.parts.access_checked.is_cancelled()
    }

    /// Records that the server has compared its authentication settings with its peers' settings.
    pub fn access_checked(&self) {
        self.parts.access_checked.cancel();
    }

    /// Returns true if this node, with its current data directory, was one of the nodes that created the cluster.
    pub fn is_founder(&self) -> bool {
        self.parts.peers.layout().table.row(self.parts.cx.id).is_some_and(|row| row.is_founder)
    }
}
