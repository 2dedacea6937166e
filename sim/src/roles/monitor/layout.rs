//! Predicts an idle cluster's reports about its nodes and buckets, and the results of the command-line tools.
//!
//! The voters and leaders are read from one node, and are then checked against the disks and the running nodes. All
//! other expected values are derived from the voters and leaders.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use super::compare::{
    ensure, ensure_eq, ensure_fields, ensure_json_eq, field, items, number, text,
};
use super::disk_contents::DiskContents;
use super::stats::Stats;
use crate::violation::CheckResult;

#[derive(Debug)]
pub(super) struct Member {
    pub(super) machine: usize,
    pub(super) address: String,
    pub(super) is_up: bool,
    pub(super) contents: DiskContents,
}

#[derive(Debug)]
pub(super) struct Bucket {
    pub(super) id: u16,
    pub(super) leader: Option<u64>,
    term: Json,
    pub(super) voters: Vec<u64>,
    pub(super) learners: Vec<u64>,
}

#[derive(Debug, Default)]
pub(super) struct ClusterLayout {
    /// The members by node number.
    pub(super) members: BTreeMap<u64, Member>,
    /// The disks of the nodes that have died. A disk with bit rot is `None`, because its logs may be unreadable.
    pub(super) dead: BTreeMap<u64, Option<DiskContents>>,
    pub(super) buckets: Vec<Bucket>,
    pub(super) partitions: u16,
}

impl Bucket {
    /// Reads the reply to `ECLUSTER PARTITIONS`.
    pub(super) fn parse_all(reply: &Json) -> Vec<Self> {
        let nodes = |bucket, name| {
            items(field(bucket, name)).iter().map(|it| number(it, "node_id")).collect()
        };
        let bucket = |(id, it)| Self {
            id,
            leader: field(it, "leader").as_u64(),
            term: field(it, "term").clone(),
            voters: nodes(it, "replicas"),
            learners: nodes(it, "learners"),
        };
        (0..).zip(items(reply)).map(bucket).collect()
    }

    pub(super) fn replica_nodes(&self) -> impl Iterator<Item = u64> {
        self.voters.iter().chain(&self.learners).copied()
    }
}

impl ClusterLayout {
    pub(super) fn is_up(&self, node: u64) -> bool {
        self.members.get(&node).is_some_and(|it| it.is_up)
    }

    /// Whether a majority of a bucket's voters is up, not counting the node `without`.
    pub(super) fn has_majority(&self, bucket: &Bucket, without: Option<u64>) -> bool {
        let up = bucket.voters.iter().filter(|node| self.is_up(**node) && Some(**node) != without);
        2 * up.count() > bucket.voters.len()
    }

    pub(super) fn unavailable_buckets(&self) -> Vec<&Bucket> {
        self.buckets.iter().filter(|it| !self.has_majority(it, None)).collect()
    }

    /// Returns the error text that names the unavailable voters of these buckets.
    pub(super) fn no_majority_text(&self, buckets: &[&Bucket]) -> String {
        let is_missing =
            |node: &u64| !self.is_up(*node) && buckets.iter().any(|it| it.voters.contains(node));
        let down: Vec<String> = (0..64).filter(is_missing).map(|node| node.to_string()).collect();
        match down.split_last() {
            Some((last, others @ [_, ..])) => {
                format!("no majority: nodes {} and {last} are down", others.join(", "))
            }
            _ => format!("no majority: node {} is down", down.concat()),
        }
    }

    fn last_index(&self, node: u64, bucket: &Bucket) -> Option<u64> {
        Some(self.members.get(&node)?.contents.last_index(bucket.id))
    }

    /// Returns the lowest and highest index that the leader may know `node` to have stored. A dead node may not have
    /// acknowledged its entries to this leader.
    fn match_index_range(&self, node: u64, bucket: &Bucket) -> (u64, u64) {
        match self.dead.get(&node) {
            Some(disk) => (0, disk.as_ref().map_or(u64::MAX, |it| it.last_index(bucket.id))),
            None => self.last_index(node, bucket).map_or((0, 0), |it| (it, it)),
        }
    }

    fn buckets_led_by(&self, node: u64) -> impl Iterator<Item = &Bucket> {
        self.buckets.iter().filter(move |it| it.leader == Some(node))
    }

    fn voter_bucket_count(&self, node: u64) -> u64 {
        self.buckets.iter().filter(|it| it.voters.contains(&node)).count() as u64
    }

    /// Checks that a bucket has a leader if and only if a majority of its voters is up, and that the leader is one of
    /// those voters.
    pub(super) fn check_leaders(&self) -> CheckResult {
        self.buckets.iter().try_for_each(|bucket| {
            let is_right = match bucket.leader {
                Some(leader) => {
                    self.has_majority(bucket, None)
                        && self.is_up(leader)
                        && bucket.voters.contains(&leader)
                }
                None => !self.has_majority(bucket, None),
            };
            let up: Vec<&u64> = self.members.keys().filter(|it| self.is_up(**it)).collect();
            ensure(is_right, "cluster/leader", || {
                format!("nodes {up:?} are up, and a node reports {bucket:?}")
            })
        })
    }

    /// Returns the expected reply to `ECLUSTER LEADERS`.
    pub(super) fn expected_leaders(&self) -> Json {
        let address = |it: &Bucket| {
            it.leader.and_then(|node| self.members.get(&node)).map_or("", |it| &it.address)
        };
        self.buckets
            .iter()
            .map(
                |it| json!({ "bucket": it.id, "leader": it.leader, "client_address": address(it) }),
            )
            .collect()
    }

    /// Checks a bucket in node `own`'s reply to `ECLUSTER PARTITIONS <partition>`, while all members are up. A node that has
    /// died can still be a voter.
    pub(super) fn check_bucket(&self, own: u64, bucket: &Bucket, found: &Json) -> CheckResult {
        let matched = |node: u64| {
            let lists = items(found)
                .iter()
                .flat_map(|it| ["replicas", "learners"].map(|name| field(it, name)));
            let listed = lists.flat_map(items).find(|it| number(it, "node_id") == node);
            let (low, high) = self.match_index_range(node, bucket);
            listed.map(|it| number(it, "match").clamp(low, high))
        };
        let replica = |node: &u64| {
            json!({
                "node_id": node,
                "state": if bucket.leader == Some(*node) { "leader" } else { "follower" },
                "match": matched(*node).filter(|_| bucket.leader == Some(own)),
                "caught_up": bucket.voters.contains(node).then(|| self.is_up(*node)),
            })
        };
        let commit =
            self.last_index(own, bucket).filter(|_| bucket.replica_nodes().any(|it| it == own));
        let expected = json!([{
            "bucket": bucket.id,
            "partitions": (bucket.id..self.partitions).step_by(self.buckets.len()).collect::<Json>(),
            "term": bucket.term,
            "leader": bucket.leader,
            "commit": commit.unwrap_or(0),
            "replicas": bucket.voters.iter().map(replica).collect::<Json>(),
            "learners": bucket.learners.iter().map(replica).collect::<Json>(),
        }]);
        ensure_json_eq("cluster/partitions", &format!("a bucket on node {own}"), found, &expected)
    }

    pub(super) fn check_nodes(&self, nodes: &Json) -> CheckResult {
        let listed = |id: &u64| items(nodes).iter().any(|it| number(it, "node_id") == *id);
        ensure(self.members.keys().all(listed), "cluster/nodes", || {
            format!("a member is missing in {nodes}")
        })?;
        for node in items(nodes) {
            let id = number(node, "node_id");
            let Some(member) = self.members.get(&id) else { continue };
            let expected = json!({
                "client_address": member.address, "status": if member.is_up { "up" } else { "down" },
                "reason": "", "waiting": false, "leaders": self.buckets_led_by(id).count(), "replicas": self.voter_bucket_count(id),
            });
            ensure_fields("cluster/nodes", node, &expected)?;
        }
        Ok(())
    }

    /// Checks node `own`'s reply to `ECLUSTER STATUS`, given its replies to `ECLUSTER NODES` and `ECLUSTER MOVES`.
    pub(super) fn check_status(&self, own: u64, [status, nodes, moves]: [&Json; 3]) -> CheckResult {
        let expected = json!({
            "node_id": own,
            "nodes_up": self.members.values().filter(|it| it.is_up).count(),
            "nodes_total": items(nodes).len(),
            "buckets": self.buckets.len(),
            "without_leader": self.unavailable_buckets().len(),
            "quarantined": 0,
            "ready": self.unavailable_buckets().is_empty(),
            "voters": self.buckets.iter().map(|it| it.voters.len()).min(),
            "moving": items(moves).len(),
        });
        ensure_fields("cluster/status", status, &expected)?;
        let id = text(field(status, "cluster_id"));
        ensure(id.len() == 16 && id != "0000000000000000", "cluster/status", || {
            format!("the cluster has the id {id}")
        })
    }

    /// Returns the reason that `INFO`, `/readyz` and `ping` must report for the first bucket that refuses appends.
    pub(super) fn unready_reason(&self) -> Option<String> {
        self.unavailable_buckets()
            .first()
            .map(|it| format!("bucket {} has no leader: {}", it.id, self.no_majority_text(&[it])))
    }

    /// Checks the cluster statistics in the `INFO` and metrics of node `own`.
    pub(super) fn check_stats(
        &self,
        own: u64,
        nodes: &Json,
        info: &Stats,
        metrics: &Stats,
    ) -> CheckResult {
        let (led, lost) =
            (self.buckets_led_by(own).count() as u64, self.unavailable_buckets().len() as u64);
        let up = self.members.values().filter(|it| it.is_up).count() as u64;
        let held = self.voter_bucket_count(own) * u64::from(self.partitions);
        info.expect_all(&[
            ("consensus.node_index", own),
            ("consensus.node_count", items(nodes).len() as u64),
            ("consensus.peers_connected", up - 1),
            ("consensus.leader_buckets", led),
            ("consensus.unavailable_buckets", lost),
            ("persistence.append_refusing_buckets", lost),
            ("partitions.held", held / self.buckets.len() as u64),
        ])?;
        let cause = info.get("persistence.append_refusing_cause");
        ensure_eq("cluster/cause", "the cause", cause, self.unready_reason().as_deref())?;
        metrics.expect_value("sierradb_buckets_led", led)?;
        for node in items(nodes).iter().map(|it| number(it, "node_id")) {
            let name = format!("sierradb_node_up{{node=\"{node}\"}}");
            metrics.expect_value(&name, u64::from(self.is_up(node)))?;
        }
        let mut samples = 0;
        for bucket in self.buckets_led_by(own) {
            for node in bucket.replica_nodes() {
                let name = format!(
                    "sierradb_replication_lag_entries{{bucket=\"{}\",node=\"{node}\"}}",
                    bucket.id
                );
                // The lag metric may be absent for a replica that has been down since the leader was elected.
                if self.is_up(node) || metrics.get(&name).is_some() {
                    let ahead = self.last_index(own, bucket).unwrap_or(0);
                    let (low, high) = self.match_index_range(node, bucket);
                    let [least, most] = [high, low].map(|it| ahead.saturating_sub(it));
                    metrics.expect_between(&name, least, most)?;
                    samples += 1;
                }
            }
        }
        let lags = metrics.with_prefix("sierradb_replication_lag_entries").len();
        ensure_eq("cluster/lag", "the number of lags", lags, samples)
    }
}
