//! The state of the cluster, as reported by the node that the tool is connected to.

use std::collections::BTreeSet;

use sierradb_net::{RespClient, RespError};
use sierradb_protocol::command::ECluster;
use sierradb_protocol::{Command, PartitionId, PartitionSelector, Value};

use super::moves::ReplicaMove;
use crate::base::messages;
use crate::base::reply_fields::{boolean, field, items, number, numbers, text};

#[derive(Debug, Default)]
pub(super) struct ClusterView {
    /// The connection flags to include in suggested commands.
    pub(super) flags: String,
    /// The id of the node that the tool is connected to.
    pub(super) own_id: u64,
    /// Whether the connected node is a single-node server rather than a cluster member.
    pub(super) is_single: bool,
    pub(super) is_paused: bool,
    /// How many copies each event should have.
    pub(super) factor: u64,
    pub(super) nodes: Vec<Member>,
    pub(super) buckets: Vec<Bucket>,
    pub(super) moves: Vec<ReplicaMove>,
    /// The server's warnings about the placement of replicas.
    pub(super) warnings: Vec<String>,
}

/// A node, with the fields of `ECLUSTER NODES`.
#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) id: u64,
    pub(super) name: Option<String>,
    pub(super) status: String,
    pub(super) state: String,
    pub(super) address: String,
    pub(super) reason: String,
    pub(super) holds: u64,
    pub(super) leads: u64,
    /// Whether a node with an empty data directory is waiting to replace this one.
    pub(super) is_waiting: bool,
    /// The access that this node gives clients without a login; empty if unknown.
    pub(super) anonymous: String,
    /// A digest of the node's users, equal on nodes that have the same users.
    pub(super) users_digest: Option<u64>,
    /// The buckets in which this node's replica has stopped storing entries.
    pub(super) stuck: Vec<u64>,
    /// Whether its free space is below the reserve. Its replicas keep up only while their allocated space lasts.
    pub(super) is_disk_full: bool,
    /// The zone that placement uses for this node.
    pub(super) zone: Option<String>,
    /// The zone that this node was started with, if it is up.
    pub(super) configured_zone: Option<String>,
}

/// A bucket, with the fields of `ECLUSTER PARTITIONS`.
#[derive(Debug, Default)]
pub(super) struct Bucket {
    pub(super) id: u64,
    pub(super) leader: Option<u64>,
    pub(super) voters: Vec<Voter>,
    pub(super) learners: Vec<u64>,
}

#[derive(Debug)]
pub(super) struct Voter {
    pub(super) node: u64,
    /// Whether this voter may lack committed entries. False until [`ClusterView::fetch_voter_status`] has run.
    pub(super) is_behind: bool,
}

fn decode_replicas<'a>(bucket: &'a Value, name: &str) -> impl Iterator<Item = (u64, &'a Value)> {
    let all = field(bucket, name).map(items).unwrap_or_default();
    all.iter().filter_map(|replica| Some((number(replica, "node_id")?, replica)))
}

impl ClusterView {
    pub(super) async fn fetch(peer: &mut RespClient, flags: &str) -> Result<Self, RespError> {
        let mut ask = async |query| peer.request(&Command::ECluster(query)).await;
        let (status, nodes) = (ask(ECluster::Status).await?, ask(ECluster::Nodes).await?);
        let (buckets, moves) =
            (ask(ECluster::Partitions(None)).await?, ask(ECluster::Moves).await?);
        let warnings = field(&status, "warnings").map(items).unwrap_or_default();
        Ok(Self {
            flags: flags.to_owned(),
            own_id: number(&status, "node_id").unwrap_or(0),
            is_single: text(&status, "cluster_id").bytes().all(|digit| digit == b'0'),
            factor: number(&status, "factor").unwrap_or(1),
            is_paused: boolean(&status, "paused") == Some(true),
            nodes: items(&nodes).iter().map(Member::from_reply).collect(),
            buckets: items(&buckets).iter().map(Bucket::from_reply).collect(),
            moves: items(&moves).iter().map(ReplicaMove::from_reply).collect(),
            warnings: warnings.iter().filter_map(|it| it.text().ok()).map(str::to_owned).collect(),
        })
    }

    /// Fills in `is_behind` for all voters, by having the server query them.
    pub(super) async fn fetch_voter_status(
        &mut self,
        peer: &mut RespClient,
    ) -> Result<(), RespError> {
        // `ECLUSTER PARTITIONS` selects a bucket by one of its partitions. Partition n belongs to bucket n, so use the
        // bucket number as the partition id.
        let query = |(number, _)| {
            let partition = PartitionSelector::Id(PartitionId::new(number));
            Command::ECluster(ECluster::Partitions(Some(partition)))
        };
        let queries: Vec<_> = (0..=u16::MAX).zip(&self.buckets).map(query).collect();
        for (bucket, reply) in self.buckets.iter_mut().zip(peer.request_all(&queries).await?) {
            let checked = items(&reply).iter().flat_map(|it| decode_replicas(it, "replicas"));
            let voter = |(node, replica)| Voter {
                node,
                is_behind: boolean(replica, "caught_up") != Some(true),
            };
            bucket.voters = checked.map(voter).collect();
        }
        Ok(())
    }

    pub(super) fn node(&self, id: u64) -> Option<&Member> {
        self.nodes.iter().find(|node| node.id == id)
    }

    pub(super) fn is_up(&self, id: u64) -> bool {
        self.node(id).is_some_and(Member::is_up)
    }

    pub(super) fn is_disk_full(&self, id: u64) -> bool {
        self.node(id).is_some_and(|it| it.is_up() && it.is_disk_full)
    }

    /// Whether a node has a replica, voting or not.
    pub(super) fn has_replica(&self, id: u64) -> bool {
        self.buckets.iter().any(|it| it.has_voter(id) || it.learners.contains(&id))
    }

    /// Returns whether placement uses zones, or is about to because all nodes have one.
    pub(super) fn uses_zones(&self) -> bool {
        self.nodes.iter().any(|it| it.zone.is_some())
            || (self.nodes.len() > 1 && self.nodes.iter().all(|it| it.configured_zone.is_some()))
    }

    fn down_voters(&self, bucket: &Bucket) -> Vec<u64> {
        bucket.voters.iter().map(|voter| voter.node).filter(|node| !self.is_up(*node)).collect()
    }

    fn has_majority(&self, bucket: &Bucket) -> bool {
        2 * self.down_voters(bucket).len() < bucket.voters.len()
    }

    /// Returns whether a bucket accepts appends. A reported leader is not enough, because it may have just gone down
    /// or lost its majority.
    pub(super) fn is_available(&self, bucket: &Bucket) -> bool {
        self.has_majority(bucket) && bucket.leader.is_some_and(|leader| self.is_up(leader))
    }

    /// Returns warnings if any node's users differ from the connected node's, or if only some nodes require a login.
    pub(super) fn access_warnings(&self) -> Vec<String> {
        let ids = |is_it: &dyn Fn(&Member) -> bool| -> Vec<u64> {
            self.nodes.iter().filter(|node| is_it(node)).map(|node| node.id).collect()
        };
        let own = self.node(self.own_id).and_then(|node| node.users_digest);
        let differing = ids(&|node| own.zip(node.users_digest).is_some_and(|(own, it)| own != it));
        let open = ids(&|node| ["unlimited", "limited"].contains(&node.anonymous.as_str()));
        let closed = ids(&|node| node.anonymous == "refused");
        let mut warnings = Vec::new();
        if !differing.is_empty() {
            warnings.push(format!(
                "the users of {} differ from those of node {}: compare ACL LIST on each",
                messages::format_id_list("node", &differing),
                self.own_id
            ));
        }
        if !open.is_empty() && !closed.is_empty() {
            let [closed, open] = [closed, open].map(|ids| messages::format_id_list("node", &ids));
            warnings.push(format!("clients need a login on {closed}, but not on {open}"));
        }
        warnings
    }

    pub(super) fn stuck_warnings(&self) -> Vec<String> {
        let describe = |node: &Member| {
            format!(
                "node {} is stuck in {}: its disk is full or has failed. Free space on it, or check its log",
                node.id,
                messages::format_id_list("bucket", &node.stuck)
            )
        };
        self.nodes.iter().filter(|it| it.is_up() && !it.stuck.is_empty()).map(describe).collect()
    }

    /// Returns the reasons why buckets reject appends; empty if all are available.
    pub(super) fn outages(&self) -> Vec<String> {
        let unavailable = self.buckets.iter().filter(|it| !self.is_available(it));
        let (leaderless, lost): (Vec<_>, Vec<_>) =
            unavailable.partition(|it| self.has_majority(it));
        let down: BTreeSet<u64> = lost.iter().flat_map(|it| self.down_voters(it)).collect();
        let names = Vec::from_iter(down.iter().filter_map(|id| self.node(*id)?.name.as_deref()));
        let names =
            if names.is_empty() { String::new() } else { format!(": {}", names.join(", ")) };
        let causes = [
            (messages::no_majority_message(&Vec::from_iter(down)) + &names, lost),
            (format!("no leader: {}", messages::NO_ELECTED_LEADER), leaderless),
        ];
        let outage = |(cause, buckets): (String, Vec<&Bucket>)| {
            let ids: Vec<u64> = buckets.iter().map(|bucket| bucket.id).collect();
            format!("{cause} (no appends to {})", messages::format_id_list("bucket", &ids))
        };
        causes.into_iter().filter(|(_, buckets)| !buckets.is_empty()).map(outage).collect()
    }
}

impl Member {
    fn from_reply(node: &Value) -> Self {
        let [id, holds, leads] =
            ["node_id", "replicas", "leaders"].map(|name| number(node, name).unwrap_or(0));
        let [status, state, address, reason] =
            ["status", "state", "client_address", "reason"].map(|name| text(node, name));
        let optional = |name| Some(text(node, name)).filter(|it| !it.is_empty());
        Self {
            id,
            name: optional("name"),
            status,
            state,
            address: optional("reachable_address").unwrap_or(address),
            reason,
            holds,
            leads,
            is_waiting: boolean(node, "waiting") == Some(true),
            anonymous: text(node, "anonymous"),
            users_digest: number(node, "users_digest"),
            stuck: numbers(node, "stuck"),
            is_disk_full: boolean(node, "disk_full") == Some(true),
            zone: optional("zone"),
            configured_zone: optional("configured_zone"),
        }
    }

    /// Returns the zone that the node runs in, even if placement does not use it yet.
    pub(super) fn running_zone(&self) -> Option<&str> {
        self.configured_zone.as_deref().or(self.zone.as_deref())
    }

    pub(super) fn is_up(&self) -> bool {
        self.status == "up"
    }

    /// Why the node is not up, and what to do about it; `None` if it is up.
    pub(super) fn down_reason(&self, view: &ClusterView) -> Option<String> {
        let (id, reason, flags) = (self.id, &self.reason, &view.flags);
        let is_removable = self.state != "leaving" && view.nodes.len() as u64 > view.factor;
        let (label, argument) = (self.label(), self.name.clone().unwrap_or_else(|| id.to_string()));
        let replace = format!("run `sierradb cluster replace {argument}{flags}`");
        Some(match self.status.as_str() {
            "up" => return None,
            _ if self.is_waiting => format!(
                "{label} was started with an empty data directory: mount its disk, or if the data is lost, {replace}"
            ),
            "refused" => format!(
                "{label} is refused ({reason}): see the log of the node that this command connected to"
            ),
            _ if self.state == "joining" => format!(
                "{label} began to join but has never connected: check its log, cluster.secret and cluster address"
            ),
            _ if let Some(name) = self.name.as_ref().filter(|_| is_removable) => {
                format!(
                    "{label} is down. If a bucket has no majority, start it again. Otherwise, if it was stopped for good, as by scaling down, run `sierradb cluster remove {name}{flags}`"
                )
            }
            _ => format!("{label} is down"),
        })
    }

    /// Returns the node's number for a message, with its name if it has one.
    pub(super) fn label(&self) -> String {
        let name = self.name.as_ref().map(|it| format!(" ({it})")).unwrap_or_default();
        format!("node {}{name}", self.id)
    }
}

impl Bucket {
    fn from_reply(bucket: &Value) -> Self {
        let voter = |(node, _)| Voter { node, is_behind: false };
        Self {
            id: number(bucket, "bucket").unwrap_or(0),
            leader: number(bucket, "leader"),
            voters: decode_replicas(bucket, "replicas").map(voter).collect(),
            learners: decode_replicas(bucket, "learners").map(|(node, _)| node).collect(),
        }
    }

    pub(super) fn has_voter(&self, node: u64) -> bool {
        self.voters.iter().any(|voter| voter.node == node)
    }
}
