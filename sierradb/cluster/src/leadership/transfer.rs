//! Transfers the leadership of a bucket, on an operator's request, at shutdown, or when this node is starved.

use std::sync::Arc;

use bytes::Bytes;
use sierradb_io::{Fut, NodeId};

use super::Leaders;
use crate::base::limits::{
    HANDOVER_TIMEOUT, LEADER_WAIT, PREPARE_TRANSFER_TIMEOUT, TRANSFER_TIMEOUT,
};
use crate::base::{lock, node_of};
use crate::message::Rpc;
use crate::replication::ReplicaHandle;

/// The server component that keeps state, such as consumer groups, for the buckets that this node leads.
pub trait Coordinator: Send + Sync {
    /// Answers the request of another node. The future is dropped after two seconds.
    fn handle_request(self: Arc<Self>, request: Bytes) -> Fut<'static, Bytes>;

    /// Returns a future, if any, to run before the bucket's leadership is transferred to another node. The future is
    /// dropped if it takes too long.
    fn prepare_transfer(self: Arc<Self>, bucket_id: u16) -> Option<Fut<'static, ()>>;
}

impl Leaders {
    pub(crate) fn request_transfer(&self, bucket_id: u16, leader: NodeId, to: NodeId) {
        if leader == self.cx.id {
            self.transfer_to_node(bucket_id, to);
        } else if let Err(error) =
            self.peers.calls.request(leader, Rpc::HandOver { bucket_id, to: to.0.into() })
        {
            tracing::debug!(%error, "failed to request a leadership transfer");
        }
    }

    pub(crate) fn transfer_to_node(&self, bucket_id: u16, to: NodeId) {
        if let Some(handle) = self.replicas.handle(bucket_id).filter(|handle| handle.is_leader()) {
            let heir = handle.members().voters.into_iter().find(|id| node_of(*id) == to);
            heir.into_iter().for_each(|heir| self.transfer_to_replica(bucket_id, heir));
        }
    }

    /// Returns the buckets that this node leads and could transfer, each with the best node to take it.
    pub(super) fn successors(&self) -> Vec<(u16, NodeId)> {
        let led = self.replicas.all().into_iter().filter(|handle| handle.is_leader());
        led.filter_map(|handle| {
            let voters = handle.members().voters;
            let others = handle.progress().into_iter().filter(|it| it.id != handle.id);
            let heirs =
                others.filter(|it| voters.contains(&it.id) && self.peers.is_up(node_of(it.id)));
            // The voter with the longest log can take over soonest.
            Some((handle.log.bucket_id(), node_of(heirs.max_by_key(|it| it.matched)?.id)))
        })
        .collect()
    }

    /// Transfers all of this node's leaderships to voters that are up. Returns false if that takes longer than
    /// `HANDOVER_TIMEOUT`.
    pub(crate) async fn transfer_all(&self) -> bool {
        let deadline = self.cx.io.clock().now() + HANDOVER_TIMEOUT;
        loop {
            let heirs = self.successors();
            heirs.iter().for_each(|(bucket_id, heir)| self.transfer_to_node(*bucket_id, *heir));
            if heirs.is_empty() || self.cx.io.clock().now() >= deadline {
                return heirs.is_empty();
            }
            self.cx.io.sleep(LEADER_WAIT / 10).await;
        }
    }

    pub(crate) fn coordinator(&self) -> Option<Arc<dyn Coordinator>> {
        lock(&self.coordinator).as_ref()?.upgrade()
    }

    /// Transfers the leadership of a bucket to the replica `heir`, once the coordinator has saved its state.
    pub(crate) fn transfer_to_replica(&self, bucket_id: u16, heir: u64) {
        let Some(handle) = self.replicas.handle(bucket_id) else { return };
        let transfer =
            move |handle: &ReplicaHandle| handle.with_inbox(|it| it.transfer = Some(heir));
        let Some(work) = self.coordinator().and_then(|it| it.prepare_transfer(bucket_id)) else {
            return transfer(&handle);
        };
        let io = self.cx.io.clone();
        self.cx.spawn_until_stop("transfer", bucket_id.into(), async move {
            // Transfer even after a timeout. If the coordinator's state was not saved, the next leader recovers as it
            // would after a crash.
            io.timeout(PREPARE_TRANSFER_TIMEOUT, work).await;
            if handle.is_leader() {
                transfer(&handle);
            }
        });
    }

    pub(crate) async fn transfer_and_wait(&self, bucket_id: u16, to: NodeId) -> bool {
        let deadline = self.cx.io.clock().now() + TRANSFER_TIMEOUT;
        loop {
            let leader = self.discover_leader(bucket_id).await;
            if leader == Some(to) {
                return true;
            }
            if self.cx.io.clock().now() >= deadline
                || !self.replicas.voters(bucket_id).contains(&to)
            {
                return false;
            }
            if let Some(leader) = leader {
                self.request_transfer(bucket_id, leader, to);
            }
            self.cx.io.sleep(LEADER_WAIT).await;
        }
    }
}
