//! A node's view of its cluster, as shown to operators.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use futures_util::future::join_all;
use sierradb::PartitionId;
use sierradb::backup::Fork;
use sierradb_io::NodeId;

use super::Node;
use crate::base::limits::CALL_TIMEOUT;
use crate::base::node_of;
use crate::message::{CopyBytes, MoveProgress, MoveStage, Rpc, with_link_host};
use crate::peers::{NodeView, ReportedLeader};
use crate::topology::{ClusterSpec, NodeName, Zone};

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
        self.parts.cx.id
    }

    /// Returns a 64-bit id of the cluster.
    pub fn cluster_id(&self) -> u64 {
        self.cluster_spec().seed()
    }

    /// Returns the settings that were fixed when the cluster was created.
    pub fn cluster_spec(&self) -> ClusterSpec {
        self.parts.peers.topology().table.charter.clone()
    }

    /// Returns the address on which this node listens for other nodes.
    pub fn listen_address(&self) -> Option<SocketAddr> {
        self.parts.peers.link.listens()
    }

    /// Returns the cluster addresses of members of other clusters that this node has recently met.
    pub fn foreign_members(&self) -> Vec<String> {
        self.parts.peers.link.foreign_members()
    }

    /// Returns the nodes that should hold a bucket according to the target placement, in ascending order.
    pub fn target_nodes(&self, bucket_id: u16) -> Vec<NodeId> {
        self.parts.peers.topology().target_nodes(bucket_id).to_vec()
    }

    /// Returns true if an operator has paused all moves of replicas between nodes.
    pub fn are_moves_paused(&self) -> bool {
        self.parts.peers.topology().table.is_paused
    }

    /// Returns the buckets whose replicas differ from the target placement, as reported by their leaders.
    pub fn moves(&self) -> Vec<(u16, MoveProgress)> {
        let parts = &self.parts;
        let (reports, version) = (parts.peers.reports(), parts.peers.topology().table.version);
        let leaders = reports.leaders();
        let is_missing = |bucket, id: u64| match node_of(id) == parts.cx.id {
            true => parts.replicas.handle(bucket).is_none_or(|handle| handle.id != id),
            false => reports.get(node_of(id)).is_some_and(|report| !report.has_replica(bucket, id)),
        };
        // Just after a disk is replaced, the bucket's leader still lists the lost replica as a voter and reports no
        // move. Such a report is outdated.
        let is_informed = |bucket, leader: &ReportedLeader<'_>| {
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
                Some(MoveProgress { bytes, ..movement })
            }
            None if version == 0 => None,
            Some(_) | None => Some(MoveProgress {
                stage: MoveStage::AwaitsLeader,
                node: 0,
                entries: 0,
                entries_left: 0,
                bytes_per_second: 0,
                bytes: None,
            }),
        };
        (0..parts.cx.database.bucket_count()).filter_map(|it| Some((it, movement(it)?))).collect()
    }

    /// Returns the status of every node, ordered by id.
    pub fn nodes(&self) -> Vec<NodeView> {
        self.parts.peers.node_views().values().cloned().collect()
    }

    /// Returns the leader and the replicas of every bucket.
    pub fn buckets(&self) -> Vec<BucketView> {
        (0..self.parts.cx.database.bucket_count()).map(|bucket| self.bucket_view(bucket)).collect()
    }

    /// Asks each voter of a bucket whether it has every entry committed so far. A voter that is down, suspended or too
    /// slow to reply is reported as not caught up.
    pub async fn caught_up_voters(&self, bucket_id: u16) -> BTreeMap<NodeId, bool> {
        let parts = &self.parts;
        let voters = parts.replicas.voters(bucket_id);
        let ask = async |node| {
            let reply = parts.cx.io.timeout(CALL_TIMEOUT, self.is_caught_up(bucket_id, node)).await;
            (node, reply == Some(true))
        };
        join_all(voters.into_iter().map(ask)).await.into_iter().collect()
    }

    /// Returns the name that the node table records for `node`.
    pub fn name_of(&self, node: NodeId) -> Option<NodeName> {
        self.parts.peers.topology().table.names.get(node).cloned()
    }

    /// Returns the node for which the node table records this name.
    pub fn node_named(&self, name: &NodeName) -> Option<NodeId> {
        self.parts.peers.topology().table.names.owner(name)
    }

    /// Returns the name that `node` was started with, or `None` if it has none or is down.
    pub fn configured_name_of(&self, node: NodeId) -> Option<NodeName> {
        self.parts.peers.configured_name_of(node)
    }

    /// Returns the client address of `node`. If it listens on all interfaces and is connected, the host is the one at
    /// which this node reaches it.
    pub fn reachable_address_of(&self, node: &NodeView) -> String {
        with_link_host(&node.client_address, self.parts.peers.link.address_of(node.node))
    }

    /// Returns the zone that the node table records for `node`, which is the one that placement uses.
    pub fn zone_of(&self, node: NodeId) -> Option<Zone> {
        self.parts.peers.topology().table.zone_of(node).cloned()
    }

    /// Returns the zone that `node` was started with, or `None` if it has none or is down.
    pub fn configured_zone_of(&self, node: NodeId) -> Option<Zone> {
        self.parts.peers.configured_zone_of(node)
    }

    /// If corruption in the leader's log blocks a bucket's move, returns a message with the location of the corruption
    /// and the remedy. `stage` is the current stage of the move.
    pub fn blocked_move_reason(&self, bucket_id: u16, stage: MoveStage) -> Option<String> {
        self.parts.repairs.blocked_move_reason(bucket_id, stage)
    }

    /// Returns the point at which this database forked from the one that it was restored or recovered from, or `None`
    /// if there is no such database. A node that has just joined asks the others.
    pub async fn fork_point(&self) -> Option<Fork> {
        self.parts.repairs.fork_point().await
    }

    /// Returns the buckets whose replica on `node` has stopped storing entries, according to that node's latest report.
    pub fn stuck_buckets(&self, node: NodeId) -> Vec<u16> {
        let reports = self.parts.peers.reports();
        reports.get(node).map(|it| it.disk.stuck.clone()).unwrap_or_default()
    }

    /// Returns whether the free space of `node` is below its reserve, according to that node's latest report.
    pub fn is_disk_full(&self, node: NodeId) -> bool {
        self.parts.peers.reports().get(node).is_some_and(|it| it.disk.shortage.is_some())
    }

    /// Returns the buckets whose log on `node` is corrupt and could not be repaired, according to its latest report.
    pub fn corrupt_buckets(&self, node: NodeId) -> Vec<u16> {
        let reports = self.parts.peers.reports();
        reports.get(node).map(|it| it.corrupt.clone()).unwrap_or_default()
    }

    async fn is_caught_up(&self, bucket_id: u16, node: NodeId) -> bool {
        let parts = &self.parts;
        if node == parts.cx.id {
            return parts.reads.await_read_index(PartitionId::new(bucket_id), true).await.is_ok();
        }
        // A successful `Count` proves that the replica is caught up: it replies only after applying every entry that
        // its leader confirms as committed.
        let send = || parts.peers.calls.request(node, Rpc::Count { bucket_id });
        let Some(Ok(reply)) = parts.peers.is_up(node).then(send) else { return false };
        matches!(reply.await, Ok(Rpc::Counted(Some(_))))
    }

    fn bucket_view(&self, bucket: u16) -> BucketView {
        let parts = &self.parts;
        let (handle, members) = (parts.replicas.handle(bucket), parts.replicas.members(bucket));
        let status = handle.as_ref().map(|handle| handle.status()).unwrap_or_default();
        let progress = handle.map(|handle| handle.progress()).unwrap_or_default();
        let list = |ids: &[u64]| {
            let matched = |id: &u64| progress.iter().find(|it| it.id == *id).map(|it| it.matched);
            let mut list: Vec<_> = ids.iter().map(|id| (node_of(*id), matched(id))).collect();
            list.sort_unstable();
            list
        };
        let replicas = list(&members.voters);
        let is_voter = replicas.iter().any(|it| it.0 == parts.cx.id);
        BucketView {
            bucket,
            leader: parts.replicas.reachable_leader(bucket, |node| parts.peers.is_up(node)),
            applied: status.applied,
            replicas,
            learners: list(&members.learners),
            takes_part: !is_voter || status.can_serve(),
        }
    }
}
