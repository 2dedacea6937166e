//! Lets the server keep state on the leader of each bucket, as consumer groups and retention do.
//!
//! The node says in which term it leads, confirms that with a majority, carries opaque requests to other nodes, and tells
//! the [`Coordinator`] before a planned change of leader.
//!
//! # Invariant
//!
//! Requests go only to peers that understand them: their feature is enabled, or the peer has said that it supports it.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use sierradb::Feature;
use sierradb_io::{Fut, NodeId, mutant, site};

use crate::base::ids::index_of;
use crate::base::limits::{CALL_TIMEOUT, PREPARE_TRANSFER_TIMEOUT};
use crate::membership::features::EnableError;
use crate::message::rpc::Content;
use crate::node::handle::{Node, Shared};
use crate::peers::calls::CallId;
use crate::read::large::SMALL_REPLY_BYTES;
use crate::replication::handle::ReplicaHandle;
use crate::topology::table::Row;

/// The server component that keeps state, such as consumer groups, for the buckets that this node leads.
pub trait Coordinator: Send + Sync {
    /// Answers the request of another node. The future is dropped after two seconds.
    fn answer(self: Arc<Self>, request: Bytes) -> Fut<'static, Bytes>;

    /// Returns a future, if any, to run before the bucket's leadership is transferred to another node. The future is
    /// dropped if it takes too long.
    fn prepare_transfer(self: Arc<Self>, bucket_id: u16) -> Option<Fut<'static, ()>>;
}

impl Node {
    /// Sets the coordinator of this node.
    pub fn set_coordinator(&self, coordinator: Weak<dyn Coordinator>) {
        *self.shared.coordinator_slot() = Some(coordinator);
    }

    /// Returns the term in which this node accepts appends to a bucket as its leader. The node may have been deposed
    /// without knowing it.
    pub fn leading_term(&self, bucket_id: u16) -> Option<u64> {
        self.shared.replicas.active(bucket_id)?.status().planning
    }

    /// Whether a majority confirms, after this call has begun, that this node leads a bucket in `term`.
    pub async fn confirm_leading(&self, bucket_id: u16, term: u64) -> bool {
        let Some(handle) = self.shared.replicas.active(bucket_id) else { return false };
        let is_confirmed = self.shared.io.timeout(CALL_TIMEOUT, handle.committed()).await;
        self.shared.io.chaos(site!("leader.confirmed")).await;
        is_confirmed == Some(true) && handle.status().planning == Some(term)
    }

    /// Returns the node that probably leads a bucket. If `is_in_doubt` is set and there is no local replica, first asks
    /// the nodes that have a replica.
    pub async fn find_leader(&self, bucket_id: u16, is_in_doubt: bool) -> Option<NodeId> {
        let shared = &self.shared;
        if is_in_doubt {
            shared.leader_for_sure(bucket_id).await;
        }
        shared.who_plans(bucket_id).map(|(node, _)| node)
    }

    /// Returns the other nodes that are connected and trusted.
    pub fn connected_peers(&self) -> Vec<NodeId> {
        self.shared.greetings().keys().copied().collect()
    }

    /// Returns all nodes in the cluster's node table, including nodes that are down, joining or leaving.
    pub fn members(&self) -> Vec<NodeId> {
        self.shared.layout().table.rows.iter().map(Row::node).collect()
    }

    /// Whether another node is connected and runs a release with `feature`.
    pub fn is_supported_by(&self, peer: NodeId, feature: Feature) -> bool {
        self.shared.greetings().get(&peer).is_some_and(|it| it.supports(feature.into()))
    }

    /// Checks that all connected nodes run a release that supports `feature`, without enabling the feature.
    ///
    /// # Errors
    /// Fails with [`EnableError::Unsupported`], which names a node that lacks the feature.
    pub fn check_support(&self, feature: Feature) -> Result<(), EnableError> {
        let greetings = self.shared.greetings();
        let older = greetings.iter().find(|(_, it)| !it.supports(feature.into()));
        older.map_or(Ok(()), |(peer, _)| Err(EnableError::Unsupported(index_of(*peer))))
    }

    /// Returns the index of a connected node whose inter-node protocol version is below `protocol`.
    pub fn find_peer_before(&self, protocol: u32) -> Option<u32> {
        let greetings = self.shared.greetings();
        greetings.iter().find(|(_, it)| it.protocol() < protocol).map(|(peer, _)| index_of(*peer))
    }

    /// Sends a request to the coordinator of another node. Returns `None` if no reply arrives, in which case the
    /// request may still have been executed.
    pub async fn ask_coordinator(&self, peer: NodeId, request: Bytes) -> Option<Bytes> {
        let asked = self.shared.calls.ask(peer, Content::Coordinate(request)).ok()?;
        let factor = if mutant!(self.shared.io, call_without_timeout) { 1_000 } else { 1 };
        match self.shared.io.timeout(factor * CALL_TIMEOUT, asked).await?.ok()? {
            Content::Coordinated(reply) => reply,
            _ => None,
        }
    }
}

impl Shared {
    fn coordinator(&self) -> Option<Arc<dyn Coordinator>> {
        self.coordinator_slot().as_ref()?.upgrade()
    }

    /// Transfers the leadership of a bucket to the replica `heir`, once the coordinator has saved its state.
    pub(crate) fn transfer_to(&self, bucket_id: u16, heir: u64) {
        let Some(handle) = self.replicas.handle(bucket_id) else { return };
        let transfer = move |handle: &ReplicaHandle| handle.put(|it| it.transfer = Some(heir));
        let Some(work) = self.coordinator().and_then(|it| it.prepare_transfer(bucket_id)) else {
            return transfer(&handle);
        };
        let io = self.io.clone();
        self.mind("transfer", bucket_id.into(), async move {
            // Transfer even after a timeout. If the coordinator's state was not saved, the next leader recovers as it
            // would after a crash.
            io.timeout(PREPARE_TRANSFER_TIMEOUT, work).await;
            if handle.leads() {
                transfer(&handle);
            }
        });
    }
}

/// Passes the request of another node to the coordinator.
pub(crate) fn answer(shared: &Arc<Shared>, id: CallId, request: Bytes) {
    let node = Arc::clone(shared);
    shared.serve("coordinate", id.peer, async move {
        let reply = match node.coordinator() {
            Some(coordinator) => Some(coordinator.answer(request).await),
            None => None,
        };
        // A full batch of ordinary events is below this size. A larger reply that has no slot counts as lost, so the
        // caller repeats its request.
        let is_large = reply.as_ref().is_some_and(|it| it.len() > 4 * SMALL_REPLY_BYTES);
        let slot = is_large
            .then(|| node.read_permits.large_batches(id.peer).try_acquire_owned().ok())
            .flatten();
        let reply = reply.filter(|_| !is_large || slot.is_some());
        node.calls.answer_holding(id, Content::Coordinated(reply), slot);
    });
}
