//! The local replicas, and the members and leader of each bucket as far as this node knows.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use sierradb::internal::replica::Membership;
use sierradb_io::NodeId;
use tokio::sync::Notify;

use super::ReplicaHandle;
use crate::base::{is_removed, lock, node_of};

/// The buckets of a cluster as one of its nodes sees them.
pub(crate) struct Replicas {
    own: NodeId,
    /// Indexed by bucket id.
    buckets: Vec<BucketState>,
    /// The last known leader and term of buckets without an active local replica.
    hints: Mutex<BTreeMap<u16, (NodeId, u64)>>,
}

struct BucketState {
    handle: Mutex<Option<Arc<ReplicaHandle>>>,
    /// The newest membership of the bucket that any node has reported. While its `index` is 0, it is only a guess based
    /// on the target placement.
    known: Mutex<Membership>,
    /// The nodes that currently claim to lead the bucket, each with its term. A claim is removed when its node denies
    /// leading or does not reply. This differs from `Replicas::hints`, which only routes requests and is never cleared.
    claims: Mutex<BTreeMap<NodeId, u64>>,
    /// The id of the local replica while it is reopened. The node still reports it, so that it does not count as lost.
    reopening: Mutex<Option<u64>>,
    /// Notified when a local replica is added.
    added: Notify,
    /// Notified when the hint of the bucket changes.
    hinted: Notify,
}

impl Replicas {
    /// Creates the state with no local replicas and the `known` membership of each bucket.
    pub(crate) fn new(own: NodeId, known: impl Iterator<Item = Membership>) -> Self {
        let slot = |it| BucketState {
            handle: Mutex::default(),
            known: Mutex::new(it),
            claims: Mutex::default(),
            reopening: Mutex::default(),
            added: Notify::new(),
            hinted: Notify::new(),
        };
        Self { own, buckets: known.map(slot).collect(), hints: Mutex::default() }
    }

    fn bucket(&self, bucket_id: u16) -> Option<&BucketState> {
        self.buckets.get(usize::from(bucket_id))
    }

    pub(crate) fn handle(&self, bucket_id: u16) -> Option<Arc<ReplicaHandle>> {
        lock(&self.bucket(bucket_id)?.handle).clone()
    }

    /// Returns the local replica if it is a serving voter. Otherwise reads and subscriptions go through other nodes.
    pub(crate) fn active(&self, bucket_id: u16) -> Option<Arc<ReplicaHandle>> {
        self.handle(bucket_id).filter(|handle| handle.status().can_serve())
    }

    /// Returns all local replicas, in bucket order.
    pub(crate) fn all(&self) -> Vec<Arc<ReplicaHandle>> {
        self.buckets.iter().filter_map(|slot| lock(&slot.handle).clone()).collect()
    }

    pub(crate) fn add(&self, handle: Arc<ReplicaHandle>) {
        let (bucket_id, members) = (handle.log.bucket_id(), handle.members());
        let Some(slot) = self.bucket(bucket_id) else { return };
        *lock(&slot.handle) = Some(handle);
        self.record_members(bucket_id, &members);
        slot.added.notify_waiters();
    }

    pub(crate) async fn wait_for_replica(&self, bucket_id: u16) -> Arc<ReplicaHandle> {
        let Some(slot) = self.bucket(bucket_id) else { return std::future::pending().await };
        loop {
            let added = slot.added.notified();
            if let Some(handle) = self.handle(bucket_id) {
                return handle;
            }
            added.await;
        }
    }

    pub(crate) fn reopening(&self, bucket_id: u16) -> Option<u64> {
        *lock(&self.bucket(bucket_id)?.reopening)
    }

    pub(crate) fn set_reopening(&self, bucket_id: u16, id: Option<u64>) {
        if let Some(slot) = self.bucket(bucket_id) {
            *lock(&slot.reopening) = id;
        }
    }

    /// Stops the local replica of a bucket, if there is one.
    pub(crate) fn retire(&self, bucket_id: u16) {
        if let Some(handle) = self.bucket(bucket_id).and_then(|slot| lock(&slot.handle).take()) {
            self.record_members(bucket_id, &handle.members());
            handle.retired.cancel();
        }
    }

    /// Records a committed membership. If it removes the local replica, notifies that replica, which may never hear of
    /// the removal from its leader.
    pub(crate) fn record_members(&self, bucket_id: u16, members: &Membership) {
        let Some(slot) = self.bucket(bucket_id) else { return };
        let mut known = lock(&slot.known);
        if members.index > known.index {
            known.clone_from(members);
        }
        let handle = self.handle(bucket_id).filter(|it| is_removed(it.id, &known));
        if let Some(handle) = handle.filter(|handle| handle.status().can_serve()) {
            handle.with_inbox(|inbox| inbox.is_removed = true);
        }
    }

    /// Returns the newest membership of a bucket that this node knows, from its own replica or from other nodes'
    /// reports.
    pub(crate) fn members(&self, bucket_id: u16) -> Membership {
        let Some(slot) = self.bucket(bucket_id) else { return Membership::default() };
        let own = self.handle(bucket_id).map(|handle| handle.members());
        let known = lock(&slot.known);
        own.filter(|own| own.index >= known.index).unwrap_or_else(|| known.clone())
    }

    /// Records a recently seen leader and its term, unless a higher term is known.
    pub(crate) fn set_leader_hint(&self, bucket_id: u16, leader: (NodeId, u64)) {
        let mut hints = lock(&self.hints);
        if let Some(slot) = self.bucket(bucket_id)
            && hints.get(&bucket_id).is_none_or(|known| known.1 <= leader.1 && *known != leader)
        {
            hints.insert(bucket_id, leader);
            slot.hinted.notify_waiters();
        }
    }

    /// Waits until another node names a leader of the bucket in a term after `term`.
    pub(crate) async fn wait_for_newer_hint(&self, bucket_id: u16, term: u64) {
        let Some(slot) = self.bucket(bucket_id) else { return std::future::pending().await };
        loop {
            let hinted = slot.hinted.notified();
            if self.leader(bucket_id).is_some_and(|(_, known)| known > term) {
                return;
            }
            hinted.await;
        }
    }

    /// Returns the leader of a bucket and its term, as far as this node knows.
    pub(crate) fn leader(&self, bucket_id: u16) -> Option<(NodeId, u64)> {
        let Some(handle) = self.active(bucket_id) else {
            // Ignore a hint that names this node: without an active replica it cannot be the leader, even if peers
            // still think so.
            return lock(&self.hints).get(&bucket_id).copied().filter(|it| it.0 != self.own);
        };
        let leadership = handle.status().leadership;
        let is_known = leadership.leader != 0;
        is_known.then(|| (node_of(leadership.leader), leadership.term))
    }

    /// Records the term in which a peer says that it leads a bucket; `None` if it denies that or does not reply.
    pub(crate) fn record_leader_claim(&self, bucket_id: u16, peer: NodeId, term: Option<u64>) {
        let Some(slot) = self.bucket(bucket_id) else { return };
        match term {
            Some(term) => lock(&slot.claims).insert(peer, term),
            None => lock(&slot.claims).remove(&peer),
        };
    }

    /// Returns the leader of a bucket and its term, if the leader is reachable and still leads. Used for status output
    /// and health checks; requests are routed by [`leader`](Self::leader).
    pub(crate) fn reachable_leader(
        &self,
        bucket_id: u16,
        is_up: impl Fn(NodeId) -> bool,
    ) -> Option<(NodeId, u64)> {
        if self.active(bucket_id).is_none() {
            let claims = lock(&self.bucket(bucket_id)?.claims).clone();
            return claims.into_iter().filter(|it| is_up(it.0)).max_by_key(|it| it.1);
        }
        let voters = self.voters(bucket_id);
        // Count the reachable voters, because a Raft leader takes up to two election timeouts to notice that it has
        // lost its majority.
        let has_majority = 2 * voters.iter().filter(|it| is_up(**it)).count() > voters.len();
        let leader = self.leader(bucket_id);
        leader.filter(|(node, _)| if *node == self.own { has_majority } else { is_up(*node) })
    }

    /// Returns the nodes that have a voting replica of a bucket, in ascending order.
    pub(crate) fn voters(&self, bucket_id: u16) -> Vec<NodeId> {
        let mut holders: Vec<_> = self.members(bucket_id).voters.into_iter().map(node_of).collect();
        holders.sort_unstable();
        holders
    }

    pub(crate) fn other_voters(&self, bucket_id: u16) -> Vec<NodeId> {
        let mut holders = self.voters(bucket_id);
        holders.retain(|holder| *holder != self.own);
        holders
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_leader_is_reported_only_while_it_is_up_and_claims_leadership() {
        let replicas = Replicas::new(NodeId(4), [Membership::first(vec![1, 2, 3])].into_iter());
        replicas.set_leader_hint(0, (NodeId(1), 5));
        assert_eq!(replicas.reachable_leader(0, |_| true), None, "a hint is hearsay");
        replicas.record_leader_claim(0, NodeId(2), Some(6));
        replicas.record_leader_claim(0, NodeId(1), Some(5));
        assert_eq!(replicas.reachable_leader(0, |_| true), Some((NodeId(2), 6)));
        replicas.record_leader_claim(0, NodeId(1), None);
        assert_eq!(replicas.reachable_leader(0, |node| node != NodeId(2)), None);
        replicas.record_leader_claim(0, NodeId(2), None);
        assert_eq!(replicas.reachable_leader(0, |_| true), None);
    }
}
