//! A node's view of its cluster, as shown to operators.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use futures_util::future::join_all;
use sierradb::PartitionId;
use sierradb_io::{NodeId, mutant};
use uuid::Uuid;

use crate::base::ids::node_of;
use crate::base::limits::CALL_TIMEOUT;
use crate::message::report::{CopyBytes, Movement, Stage};
use crate::message::rpc::Content;
use crate::node::handle::{Node, Shared};
use crate::peers::gossip::Leader;
use crate::topology::table::{Charter, NodeState};

/// The status of a cluster member, as seen by the local node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeView {
    /// The node's id.
    pub node: NodeId,
    /// Whether the node is connected and trusted. Always true for the local node.
    pub is_up: bool,
    /// The client address from the node's greeting; empty until one arrives.
    pub client_address: String,
    /// The number of times that the node has started.
    pub boot: u64,
    /// The reason why the node is refused, if it is.
    pub refused: Option<&'static str>,
    /// The node's state in the node table.
    pub state: NodeState,
    /// Whether the node's version is too old to support membership changes.
    pub is_outdated: bool,
    /// The id of an empty data directory that is waiting to replace the node's directory.
    pub waiting: Option<Uuid>,
}

impl NodeView {
    /// Creates the view of a node whose greeting has not arrived yet.
    pub fn unheard(node: NodeId, state: NodeState) -> Self {
        Self {
            node,
            is_up: false,
            client_address: String::new(),
            boot: 0,
            refused: None,
            state,
            is_outdated: false,
            waiting: None,
        }
    }
}

/// A bucket and its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BucketView {
    /// Number of the bucket.
    pub bucket: u16,
    /// The bucket's leader and its term; `None` if there is no leader, or if this node cannot reach the leader.
    pub leader: Option<(NodeId, u64)>,
    /// The last locally applied log index; 0 if there is no local replica.
    pub applied: u64,
    /// The voters, each with the last log index that it is known to have. Only the leader knows those indexes.
    pub replicas: Vec<(NodeId, Option<u64>)>,
    /// The learners, in the same form as `replicas`.
    pub learners: Vec<(NodeId, Option<u64>)>,
    /// False if this node is a voter of the bucket but its replica is not serving requests. True otherwise.
    pub takes_part: bool,
}

impl Node {
    /// Returns this node's id.
    pub fn id(&self) -> NodeId {
        self.shared.id()
    }

    /// Returns a 64-bit id of the cluster.
    pub fn cluster_id(&self) -> u64 {
        self.charter().seed()
    }

    /// Returns the settings that were fixed when the cluster was created.
    pub fn charter(&self) -> Charter {
        self.shared.layout().table.charter.clone()
    }

    /// Returns the address on which this node listens for other nodes.
    pub fn listens(&self) -> Option<SocketAddr> {
        self.shared.link.listens()
    }

    /// Returns the cluster addresses of members of other clusters that this node has recently met.
    pub fn foreign_members(&self) -> Vec<String> {
        self.shared.link.foreign_members()
    }

    /// Returns the nodes that should hold a bucket according to the target placement, in ascending order.
    pub fn wish(&self, bucket_id: u16) -> Vec<NodeId> {
        self.shared.layout().wish(bucket_id).to_vec()
    }

    /// Returns true if an operator has paused all moves of replicas between nodes.
    pub fn is_paused(&self) -> bool {
        self.shared.layout().table.is_paused
    }

    /// Returns the buckets whose replicas differ from the target placement, as reported by their leaders.
    pub fn moves(&self) -> Vec<(u16, Movement)> {
        let shared = &self.shared;
        let (reports, version) =
            (shared.gossip.fresh(shared.io.clock().now()), shared.layout().table.version);
        let leaders = reports.leaders();
        let is_missing = |bucket, id: u64| match node_of(id) == shared.id() {
            true => shared.replicas.handle(bucket).is_none_or(|handle| handle.id != id),
            false => reports.of(node_of(id)).is_some_and(|report| !report.holds(bucket, id)),
        };
        // Just after a disk is replaced, the bucket's leader still lists the lost replica as a voter and reports no
        // move. Such a report is outdated.
        let is_informed = |bucket, leader: &Leader<'_>| {
            let mut voters = leader.held.members.voters.iter();
            leader.lead.movement.is_some() || !voters.any(|id| is_missing(bucket, *id))
        };
        let movement = |bucket| match leaders.get(&bucket) {
            Some(leader) if leader.table_version >= version && is_informed(bucket, leader) => {
                let movement = leader.lead.movement.clone()?;
                // Report 0 bytes left once the learners have every entry. The log sizes may still differ under load,
                // because the nodes report them at different times.
                let is_copied = movement.entries_left == 0;
                let bytes = reports.copy_bytes(leader.held);
                let bytes =
                    bytes.map(|it| if is_copied { CopyBytes { left: 0, ..it } } else { it });
                Some(Movement { bytes, ..movement })
            }
            None if version == 0 => None,
            Some(_) | None => Some(Movement {
                stage: Stage::AwaitsLeader,
                node: 0,
                entries: 0,
                entries_left: 0,
                bytes_per_second: 0,
                bytes: None,
            }),
        };
        (0..shared.database.bucket_count()).filter_map(|it| Some((it, movement(it)?))).collect()
    }

    /// Returns the status of every node, ordered by id.
    pub fn nodes(&self) -> Vec<NodeView> {
        self.shared.peers().values().cloned().collect()
    }

    /// Returns the leader and the replicas of every bucket.
    pub fn buckets(&self) -> Vec<BucketView> {
        (0..self.shared.database.bucket_count()).map(|bucket| self.shared.bucket(bucket)).collect()
    }

    /// Asks each voter of a bucket whether it has every entry committed so far. A voter that is down, suspended or too
    /// slow to reply is reported as not caught up. Voters whose release is too old for the request are omitted.
    pub async fn caught_up_voters(&self, bucket_id: u16) -> BTreeMap<NodeId, bool> {
        let shared = &self.shared;
        let mut voters = shared.replicas.holders(bucket_id);
        voters
            .retain(|node| !shared.peers().get(node).is_some_and(|it| it.is_up && it.is_outdated));
        let ask = async |node| {
            let reply = shared.io.timeout(CALL_TIMEOUT, shared.is_caught_up(bucket_id, node)).await;
            (node, reply == Some(true))
        };
        join_all(voters.into_iter().map(ask)).await.into_iter().collect()
    }

    /// Transfers the leadership of a bucket to node `to`. Returns `true` once that node leads.
    pub async fn transfer(&self, bucket_id: u16, to: NodeId) -> bool {
        let shared = &self.shared;
        let deadline = shared.io.clock().now() + crate::base::limits::TRANSFER_TIMEOUT;
        loop {
            let leader = shared.leader_for_sure(bucket_id).await;
            if leader == Some(to) {
                return true;
            }
            if shared.io.clock().now() >= deadline
                || !shared.replicas.holders(bucket_id).contains(&to)
            {
                return false;
            }
            if let Some(leader) = leader {
                shared.ask_to_hand_over(bucket_id, leader, to);
                if sierradb_io::mutant!(shared.io, transfer_not_awaited) {
                    return true;
                }
            }
            shared.io.sleep(crate::base::limits::LEADER_WAIT).await;
        }
    }
}

impl Shared {
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.peers().get(&node).is_some_and(|peer| peer.is_up)
    }

    async fn is_caught_up(&self, bucket_id: u16, node: NodeId) -> bool {
        if node == self.id() {
            return self.caught_up(PartitionId::new(bucket_id), true).await.is_ok();
        }
        // A successful `Count` proves that the replica is caught up: it replies only after applying every entry that
        // its leader confirms as committed.
        let asked = self.is_up(node).then(|| self.calls.ask(node, Content::Count { bucket_id }));
        let Some(Ok(reply)) = asked else { return false };
        matches!(reply.await, Ok(Content::Counted(Some(_))))
    }

    fn bucket(&self, bucket: u16) -> BucketView {
        let (handle, members) = (self.replicas.handle(bucket), self.replicas.members(bucket));
        let status = handle.as_ref().map(|handle| handle.status()).unwrap_or_default();
        let progress = handle.map(|handle| handle.progress()).unwrap_or_default();
        let list = |ids: &[u64]| {
            let matched = |id: &u64| progress.iter().find(|it| it.id == *id).map(|it| it.matched);
            let mut list: Vec<_> = ids.iter().map(|id| (node_of(*id), matched(id))).collect();
            list.sort_unstable();
            list
        };
        let replicas = list(&members.voters);
        let is_voter = replicas.iter().any(|it| it.0 == self.id());
        BucketView {
            bucket,
            leader: self.replicas.reachable_leader(bucket, |node| {
                self.is_up(node) || mutant!(self.io, dead_leader_counts)
            }),
            applied: status.applied,
            replicas,
            learners: list(&members.learners),
            takes_part: !is_voter || status.serves(),
        }
    }
}
