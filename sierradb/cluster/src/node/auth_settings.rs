//! The methods of [`Node`] that exchange [authentication settings](crate::message::auth_settings) with its peers.

use std::sync::Arc;

use sierradb_io::NodeId;

use super::Node;
use crate::message::{AuthSource, AuthSummary, PeerAuth};

impl Node {
    /// Publishes this node's authentication settings to its peers, now and in later greetings. The server calls it
    /// again after a change.
    pub fn publish_auth(&self, source: Arc<dyn AuthSource>) {
        self.parts.peers.publish_auth(source);
    }

    /// Returns the summary of the authentication settings of `node`, if it is known. `node` may be the local node.
    pub fn auth_summary_of(&self, node: NodeId) -> Option<AuthSummary> {
        if node == self.id() {
            return self.parts.peers.auth_source().map(|source| source.summary());
        }
        self.parts.peers.greetings().get(&node)?.access
    }

    /// Returns each peer's authentication settings, as far as this node knows them.
    pub fn peer_auth(&self) -> Vec<(NodeId, PeerAuth)> {
        let parts = &self.parts;
        let peers: Vec<NodeId> =
            parts.peers.node_views().keys().copied().filter(|it| *it != parts.cx.id).collect();
        peers.into_iter().map(|peer| (peer, parts.peers.auth_of(peer))).collect()
    }

    /// Returns the user definitions received from a peer. If none have arrived yet, requests them and returns `None`.
    pub fn users_of(&self, peer: NodeId) -> Option<String> {
        self.parts.peers.users_of(peer)
    }

    /// Returns true if this node's data directory is new and [`Node::mark_auth_checked`] has never been called for it.
    pub fn is_auth_unchecked(&self) -> bool {
        self.parts.is_auth_unchecked && !self.parts.auth_checked.is_cancelled()
    }

    /// Records that the server has compared its authentication settings with its peers' settings.
    pub fn mark_auth_checked(&self) {
        self.parts.auth_checked.cancel();
    }

    /// Returns true if this node, with its current data directory, was one of the nodes that created the cluster.
    pub fn is_founder(&self) -> bool {
        self.parts.peers.topology().table.row(self.parts.cx.id).is_some_and(|row| row.is_founder)
    }
}
