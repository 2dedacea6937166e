//! Finds the leaders of buckets that have no active replica on this node.
//!
//! Every node [reports](crate::membership::reconcile) what it leads. This node asks only if a request has failed, or if a peer sends
//! no reports. The answers are hints: a wrong one delays a request but cannot change its result.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, Weak};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use sierradb_io::NodeId;

use super::Coordinator;
use crate::base::limits::{CALL_TIMEOUT, LEADER_POLL_INTERVAL, LEADER_WAIT};
use crate::base::{NodeContext, node_of};
use crate::message::Rpc;
use crate::peers::Peers;
use crate::replication::Replicas;

/// Finds the leaders of buckets, and transfers leaderships.
pub(crate) struct Leaders {
    pub(super) cx: Arc<NodeContext>,
    pub(super) peers: Arc<Peers>,
    pub(super) replicas: Arc<Replicas>,
    pub(crate) coordinator: Mutex<Option<Weak<dyn Coordinator>>>,
    /// Whether this process stalls so often that it should not lead.
    pub(super) is_starved: AtomicBool,
}

impl Leaders {
    pub(crate) fn new(
        cx: Arc<NodeContext>,
        peers: Arc<Peers>,
        replicas: Arc<Replicas>,
    ) -> Arc<Self> {
        let (coordinator, is_starved) = Default::default();
        Arc::new(Self { cx, peers, replicas, coordinator, is_starved })
    }

    /// Returns the leader of a bucket, asking other nodes if there is no active local replica.
    pub(crate) async fn discover_leader(&self, bucket_id: u16) -> Option<NodeId> {
        if self.replicas.active(bucket_id).is_some() {
            return self.replicas.leader(bucket_id).map(|(leader, _)| leader);
        }
        let others = self.replicas.other_voters(bucket_id);
        let mut replies: FuturesUnordered<_> =
            others.iter().map(|node| self.query_leader(*node, bucket_id)).collect();
        let mut leaders = Vec::new();
        while 2 * leaders.len() <= others.len()
            && let Some(leader) = replies.next().await
        {
            leaders.push(leader);
        }
        // A majority has answered. The remaining nodes may be frozen, so they get only a moment.
        while let Some(Some(leader)) = self.cx.io.timeout(LEADER_WAIT, replies.next()).await {
            leaders.push(leader);
        }
        leaders.into_iter().flatten().max_by_key(|(_, term)| *term).map(|(leader, _)| leader)
    }

    /// Asks one node for the leader of a bucket and its term, and records the answer.
    async fn query_leader(&self, node: NodeId, bucket_id: u16) -> Option<(NodeId, u64)> {
        let asked = self.peers.calls.request(node, Rpc::WhoLeads { bucket_id }).ok()?;
        let leader = match self.cx.io.timeout(CALL_TIMEOUT, asked).await {
            Some(Ok(Rpc::Leads { leader, term })) if leader != 0 => Some((node_of(leader), term)),
            _ => None,
        };
        let claim = leader.filter(|(leader, _)| *leader == node).map(|(_, term)| term);
        self.replicas.record_leader_claim(bucket_id, node, claim);
        leader.inspect(|leader| self.replicas.set_leader_hint(bucket_id, *leader))
    }

    /// Waits until the bucket has a leader in a term other than `term`.
    pub(crate) async fn wait_for_new_leader(&self, bucket_id: u16, term: u64) {
        match self.replicas.active(bucket_id) {
            Some(handle) => {
                handle
                    .wait_until(|it| it.leadership.leader != 0 && it.leadership.term != term)
                    .await;
            }
            None => self.replicas.wait_for_newer_hint(bucket_id, term).await,
        }
    }

    /// Asks the peers that send no reports for the leaders of their buckets. Never returns.
    pub(crate) async fn poll_leaders(self: Arc<Self>) {
        loop {
            self.cx.io.sleep(LEADER_POLL_INTERVAL).await;
            let reports = self.peers.reports();
            let mut silent = self.peers.connected();
            silent.retain(|node| reports.get(*node).is_none());
            if silent.is_empty() {
                continue;
            }
            let buckets = 0..self.cx.database.bucket_count();
            for bucket_id in buckets.filter(|it| self.replicas.active(*it).is_none()) {
                let voters = self.replicas.other_voters(bucket_id);
                for node in voters.into_iter().filter(|it| silent.contains(it)) {
                    // Each request has its own task, so that a frozen peer does not delay the next round.
                    let this = Arc::clone(&self);
                    self.cx.spawn_until_stop("leaders", node.0.into(), async move {
                        this.query_leader(node, bucket_id).await;
                    });
                }
            }
        }
    }

    /// Returns the leader that accepts appends for a bucket, as far as this node knows, and its term.
    pub(crate) fn active_leader(&self, bucket_id: u16) -> Option<(NodeId, u64)> {
        let planning = self.replicas.handle(bucket_id).and_then(|handle| handle.status().planning);
        match planning {
            Some(term) => Some((self.cx.id, term)),
            None => self.replicas.leader(bucket_id).filter(|(node, _)| *node != self.cx.id),
        }
    }
}
