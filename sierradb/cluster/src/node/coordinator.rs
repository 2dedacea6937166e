//! Lets the server keep state on the leader of each bucket, as consumer groups and retention do.
//!
//! The node says in which term it leads, confirms that with a majority, carries opaque requests to other nodes, and tells
//! the [`Coordinator`] before a planned change of leader.

use std::sync::Weak;

use bytes::Bytes;
use sierradb_io::{NodeId, site};

use super::Node;
use crate::base::limits::CALL_TIMEOUT;
use crate::base::lock;
use crate::leadership::Coordinator;
use crate::message::Rpc;
use crate::topology::NodeRow;

impl Node {
    /// Sets the coordinator of this node.
    pub fn set_coordinator(&self, coordinator: Weak<dyn Coordinator>) {
        *lock(&self.parts.leaders.coordinator) = Some(coordinator);
    }

    /// Returns the term in which this node accepts appends to a bucket as its leader. The node may have been deposed
    /// without knowing it.
    pub fn leading_term(&self, bucket_id: u16) -> Option<u64> {
        self.parts.replicas.active(bucket_id)?.status().planning
    }

    /// Whether a majority confirms, after this call has begun, that this node leads a bucket in `term`.
    pub async fn confirm_leading(&self, bucket_id: u16, term: u64) -> bool {
        let Some(handle) = self.parts.replicas.active(bucket_id) else { return false };
        let is_confirmed = self.parts.cx.io.timeout(CALL_TIMEOUT, handle.catch_up()).await;
        self.parts.cx.io.chaos(site!("leader.confirmed")).await;
        is_confirmed == Some(true) && handle.status().planning == Some(term)
    }

    /// Returns the node that probably leads a bucket. If `is_in_doubt` is set and there is no local replica, first asks
    /// the nodes that have a replica.
    pub async fn find_leader(&self, bucket_id: u16, is_in_doubt: bool) -> Option<NodeId> {
        let parts = &self.parts;
        if is_in_doubt {
            parts.leaders.discover_leader(bucket_id).await;
        }
        parts.leaders.active_leader(bucket_id).map(|(node, _)| node)
    }

    /// Returns the other nodes that are connected and trusted.
    pub fn connected_peers(&self) -> Vec<NodeId> {
        self.parts.peers.connected()
    }

    /// Returns all nodes in the cluster's node table, including nodes that are down, joining or leaving.
    pub fn members(&self) -> Vec<NodeId> {
        self.parts.peers.topology().table.rows.iter().map(NodeRow::node).collect()
    }

    /// Sends a request to the coordinator of another node. Returns `None` if no reply arrives, in which case the
    /// request may still have been executed.
    pub async fn call_coordinator(&self, peer: NodeId, request: Bytes) -> Option<Bytes> {
        let asked = self.parts.peers.calls.request(peer, Rpc::Coordinate(request)).ok()?;

        match self.parts.cx.io.timeout(CALL_TIMEOUT, asked).await?.ok()? {
            Rpc::Coordinated(reply) => reply,
            _ => None,
        }
    }
}
