//! ECLUSTER: the cluster as this node sees it. A single-node server appears as a cluster of one.

mod warnings;

use std::collections::BTreeMap;

use sierradb::DamagedPlace;
use sierradb::internal::Engine;
use sierradb_cluster::{
    AnonymousAccess, AuthSummary, BucketView, MoveProgress, Node, NodeName, NodeState, NodeView,
    TableError, Zone,
};
use sierradb_io::NodeId;
use sierradb_net::{is_same_machine, multiaddr};
use sierradb_protocol::command::ECluster;
use sierradb_protocol::{PartitionId, PartitionSelector, Refusal, Value};

use super::diagnostics::number;
use crate::data::member::to_node_id;
use crate::data::store::{Store, no_leader_reason};
use crate::serve::handler::Caller;
use crate::serve::session::{Reply, Work};
use crate::serve::shared::Shared;

struct ClusterSnapshot<'a> {
    shared: &'a Shared,
    nodes: Vec<NodeView>,
    buckets: Vec<BucketView>,
}

pub(crate) fn run(caller: &Caller<'_>, query: ECluster) -> Work {
    let shared = caller.shared;
    let cluster = ClusterSnapshot::new(shared);
    Work::Done(match query {
        ECluster::Status => Reply::Value(cluster.status()),
        ECluster::Nodes => Reply::Value(cluster.nodes()),
        ECluster::Leaders => Reply::Value(cluster.leaders()),
        ECluster::Partitions(None) => {
            let describe =
                |it: &BucketView| describe_bucket(&shared.database, it, &BTreeMap::new());
            let buckets = cluster.buckets.iter().map(describe);
            Reply::Value(Value::Array(buckets.collect()))
        }
        ECluster::Partitions(Some(selected)) => match cluster.find_partition(selected) {
            Ok((_, bucket)) => return check_bucket(shared.database.clone(), bucket.clone()),
            Err(refusal) => refusal.into(),
        },
        ECluster::Where(selected) => match cluster.find_partition(selected) {
            Ok((partition, bucket)) => Reply::Value(cluster.describe_partition(partition, bucket)),
            Err(refusal) => refusal.into(),
        },
        ECluster::Transfer { bucket, node } => return transfer_leadership(shared, bucket, node),
        ECluster::Scrub => Reply::Value(scrub_status(shared.database.local())),
        ECluster::ScrubNow => {
            shared.database.local().scrub_now();
            Reply::OK
        }
        ECluster::Moves => {
            let moves = shared.database.node().map(Node::moves).unwrap_or_default();
            Reply::Value(Value::Array(
                moves.into_iter().map(|it| cluster.describe_move(it)).collect(),
            ))
        }
        ECluster::Join { .. }
        | ECluster::Replace(_)
        | ECluster::Drain(_)
        | ECluster::Keep(_)
        | ECluster::Remove(_)
        | ECluster::MovesPause
        | ECluster::MovesResume => return change_membership(caller, query),
        ECluster::Help => Reply::Help("ECLUSTER"),
    })
}

fn transfer_leadership(shared: &Shared, bucket: u16, node: u16) -> Work {
    let count = shared.database.bucket_count();
    let refused = |rule: String| Work::Done(Refusal::Invalid { rule }.into());
    if bucket >= count {
        return refused(format!(
            "bucket {bucket} does not exist: valid buckets are 0 to {}",
            count - 1
        ));
    }
    let Some(member) = shared.database.node().cloned() else {
        return match node {
            0 => Work::Done(Reply::OK),
            _ => refused(format!("node {node} does not exist: this is a single-node server")),
        };
    };
    if !member.voters(bucket).contains(&to_node_id(node)) {
        return refused(format!("node {node} does not hold bucket {bucket}"));
    }
    let future = Box::pin(async move {
        match member.transfer_leadership(bucket, to_node_id(node)).await {
            true => Reply::OK,
            false => Refusal::ChangeUnconfirmed.into(),
        }
    });
    Work::Read { future, partition: None }
}

fn change_membership(caller: &Caller<'_>, query: ECluster) -> Work {
    let Some(member) = caller.shared.database.node().cloned() else {
        let rule = "this is a single-node server; restart it with --allow-join and --cluster-address to let other nodes join";
        return Work::Done(Refusal::Invalid { rule: rule.to_owned() }.into());
    };
    if needs_secret(caller, &query) {
        let rule = "this cluster has no cluster.secret, so it admits new nodes only while all nodes are on one machine. Give all nodes the same cluster.secret, or set it to `none`";
        return Work::Done(Refusal::Invalid { rule: rule.to_owned() }.into());
    }
    let future = Box::pin(async move {
        apply_member_change(&member, query).await.unwrap_or_else(|error| match error {
            TableError::NoLeader => Refusal::ChangeUnconfirmed.into(),
            error => Refusal::Invalid { rule: error.to_string() }.into(),
        })
    });
    Work::Read { future, partition: None }
}

/// Whether `query` would admit a directory to which some member gives no link.
fn needs_secret(Caller { shared, client, .. }: &Caller<'_>, query: &ECluster) -> bool {
    let cluster = shared.config.cluster.as_ref().filter(|_| shared.config.cluster_secret.is_none());
    let Some(admission) = cluster.map(|it| &it.admission).filter(|it| !it.is_open) else {
        return false;
    };
    match query {
        // The new node sends this request itself.
        ECluster::Join { .. } if !is_same_machine(client.laddr.ip(), client.addr.ip()) => true,
        ECluster::Join { .. } | ECluster::Replace(_) => admission.has_remote_member(),
        _ => false,
    }
}

async fn apply_member_change(member: &Node, query: ECluster) -> Result<Reply, TableError> {
    match query {
        ECluster::Join { incarnation, node } => {
            let welcome = match node {
                Some(node) => member.admit_replacement(to_node_id(node), incarnation)?,
                None => member.admit_node(incarnation).await?,
            };
            let address = member.listen_address().map(multiaddr).unwrap_or_default();
            return Ok(Reply::Value(map([
                ("node_id", node_index(welcome.node())),
                ("cluster_address", simple_string(&address)),
                ("ticket", Value::Bulk(welcome.encode().into())),
            ])));
        }
        ECluster::Replace(node) => member.replace(to_node_id(node)).await?,
        ECluster::Drain(node) => member.drain(to_node_id(node)).await?,
        ECluster::Keep(node) => member.cancel_drain(to_node_id(node)).await?,
        ECluster::Remove(node) => member.remove(to_node_id(node)).await?,
        ECluster::MovesPause => member.pause_moves().await?,
        ECluster::MovesResume => member.resume_moves().await?,
        _ => {} // the other subcommands do not change the membership
    }
    Ok(Reply::OK)
}

/// Describes one bucket, after asking its voters whether they are caught up.
fn check_bucket(store: Store, view: BucketView) -> Work {
    let future = Box::pin(async move {
        let caught_up = match store.node() {
            Some(node) => node.caught_up_voters(view.bucket).await,
            None => BTreeMap::from([(to_node_id(0), true)]),
        };
        Reply::Value(Value::Array(vec![describe_bucket(&store, &view, &caught_up)]))
    });
    Work::Read { future, partition: None }
}

fn describe_bucket(
    store: &Store,
    bucket: &BucketView,
    caught_up: &BTreeMap<NodeId, bool>,
) -> Value {
    let partitions = store.partitions_of(bucket.bucket).map(|it| number(it.get())).collect();
    let replica = |(node, matched): &(NodeId, Option<u64>)| {
        let is_leader = bucket.leader.is_some_and(|(leader, _)| leader == *node);
        map([
            ("node_id", node_index(*node)),
            ("state", simple_string(if is_leader { "leader" } else { "follower" })),
            ("match", matched.map_or(Value::Null, number)),
            ("caught_up", caught_up.get(node).map_or(Value::Null, |it| Value::Boolean(*it))),
        ])
    };
    map([
        ("bucket", number(bucket.bucket)),
        ("partitions", Value::Array(partitions)),
        ("term", bucket.leader.map_or(Value::Null, |(_, term)| number(term))),
        ("leader", bucket.leader.map_or(Value::Null, |(leader, _)| node_index(leader))),
        ("commit", number(bucket.applied)),
        ("replicas", Value::Array(bucket.replicas.iter().map(replica).collect())),
        ("learners", Value::Array(bucket.learners.iter().map(replica).collect())),
    ])
}

fn scrub_status(database: &Engine) -> Value {
    let stats = database.scrub_stats();
    let place = |(bucket, place): (u16, DamagedPlace)| {
        map([
            ("bucket", number(bucket)),
            ("segment", number(place.segment)),
            ("offset", number(place.offset)),
            ("cause", Value::Bulk(place.cause.into())),
        ])
    };
    map([
        ("segments", number(stats.segments)),
        ("segments_read", number(stats.segments_read)),
        ("hurried", Value::Boolean(stats.is_hurried)),
        ("passes", number(stats.passes)),
        ("read_bytes", number(stats.read_bytes)),
        ("damaged", Value::Array(database.damaged_places().into_iter().map(place).collect())),
    ])
}

/// Returns the recorded name of `node`, or else the one that it was started with, unless that is another node's.
fn name_of(member: &Node, node: NodeId) -> Option<NodeName> {
    let configured =
        || member.configured_name_of(node).filter(|it| member.node_named(it).is_none());
    member.name_of(node).or_else(configured)
}

fn simple_string(name: &str) -> Value {
    Value::Simple(name.to_owned())
}

fn map<const N: usize>(entries: [(&str, Value); N]) -> Value {
    Value::Map(entries.into_iter().map(|(name, value)| (simple_string(name), value)).collect())
}

/// Converts a node id to the zero-based index that replies and the configuration use.
fn node_index(node: NodeId) -> Value {
    number(node.0.saturating_sub(1))
}

impl<'a> ClusterSnapshot<'a> {
    fn new(shared: &'a Shared) -> Self {
        let member = shared.database.node();
        let alone = || NodeView {
            is_up: true,
            client_address: shared.config.network.client_address.clone(),
            boot: 1,
            ..NodeView::disconnected(to_node_id(0), NodeState::Active)
        };
        let own_bucket = |bucket| BucketView {
            bucket,
            leader: Some((to_node_id(0), 1)),
            applied: 0,
            replicas: vec![(to_node_id(0), None)],
            learners: Vec::new(),
            takes_part: true,
        };
        let count = shared.database.bucket_count();
        Self {
            shared,
            nodes: member.map_or_else(|| vec![alone()], Node::nodes),
            buckets: member.map_or_else(|| (0..count).map(own_bucket).collect(), Node::buckets),
        }
    }

    fn status(&self) -> Value {
        let count = |is_it: fn(&BucketView) -> bool| {
            number(self.buckets.iter().filter(|bucket| is_it(bucket)).count())
        };
        let up = self.nodes.iter().filter(|node| node.is_up).count();
        let database = &self.shared.database;
        let is_ready = database.refusal_reasons(&database.local().stats()).is_empty();
        let member = database.node();
        let name = self.shared.config.cluster.as_ref().map_or("sierradb", |it| it.name.as_str());
        let copies = self.buckets.iter().map(|bucket| bucket.replicas.len()).min().unwrap_or(1);
        let moves = member.map(Node::moves).unwrap_or_default();
        let warnings =
            member.map(|it| warnings::collect(it, &self.nodes, &self.buckets)).unwrap_or_default();
        map([
            ("cluster_id", simple_string(&format!("{:016x}", member.map_or(0, Node::cluster_id)))),
            ("name", simple_string(name)),
            ("node_id", node_index(member.map_or(to_node_id(0), Node::id))),
            ("nodes_up", number(up)),
            ("nodes_total", number(self.nodes.len())),
            ("factor", number(member.map_or(1, |it| it.cluster_spec().factor))),
            ("buckets", number(self.buckets.len())),
            ("without_leader", count(|bucket| bucket.leader.is_none())),
            ("quarantined", count(|bucket| !bucket.takes_part)),
            ("ready", Value::Boolean(is_ready)),
            ("voters", number(copies)),
            ("moving", number(moves.len())),
            ("paused", Value::Boolean(member.is_some_and(Node::are_moves_paused))),
            ("warnings", Value::Array(warnings.into_iter().map(Value::Simple).collect())),
        ])
    }

    fn nodes(&self) -> Value {
        let led_by = |node: NodeId| {
            let is_led = |it: &&BucketView| it.leader.is_some_and(|(leader, _)| leader == node);
            self.buckets.iter().filter(is_led).count()
        };
        let held_by = |node: NodeId| {
            let is_held = |it: &&BucketView| it.replicas.iter().any(|(holder, _)| *holder == node);
            self.buckets.iter().filter(is_held).count()
        };
        let member = self.shared.database.node();
        let zone = |zone: Option<Zone>| zone.map_or(Value::Null, |it| simple_string(it.as_str()));
        let one = |node: &NodeView| {
            let access = member.and_then(|member| member.auth_summary_of(node.node));
            let anonymous = |access: AuthSummary| match access.anonymous {
                AnonymousAccess::Unlimited => simple_string("unlimited"),
                AnonymousAccess::Limited => simple_string("limited"),
                AnonymousAccess::Refused => simple_string("refused"),
            };
            let stuck = member.map(|it| it.stuck_buckets(node.node)).unwrap_or_default();
            let name = member.and_then(|it| name_of(it, node.node));
            let address = member.map(|it| it.reachable_address_of(node));
            let status = match (node.refused, node.is_up) {
                (Some(_), _) => "refused",
                (None, true) => "up",
                (None, false) => "down",
            };
            map([
                ("node_id", node_index(node.node)),
                ("client_address", simple_string(&node.client_address)),
                ("status", simple_string(status)),
                ("reason", simple_string(node.refused.unwrap_or_default())),
                ("boot", number(node.boot)),
                ("leaders", number(led_by(node.node))),
                ("replicas", number(held_by(node.node))),
                ("state", simple_string(node.state.name())),
                ("waiting", Value::Boolean(node.waiting.is_some())),
                ("anonymous", access.map_or(Value::Null, anonymous)),
                ("users_digest", access.map_or(Value::Null, |it| number(it.users_digest))),
                ("stuck", Value::Array(stuck.into_iter().map(number).collect())),
                ("zone", zone(member.and_then(|it| it.zone_of(node.node)))),
                ("configured_zone", zone(member.and_then(|it| it.configured_zone_of(node.node)))),
                ("name", name.map_or(Value::Null, |it| simple_string(it.as_str()))),
                (
                    "reachable_address",
                    simple_string(address.as_ref().unwrap_or(&node.client_address)),
                ),
                ("disk_full", Value::Boolean(member.is_some_and(|it| it.is_disk_full(node.node)))),
            ])
        };
        Value::Array(self.nodes.iter().map(one).collect())
    }

    fn leaders(&self) -> Value {
        let one = |bucket: &BucketView| {
            let leader = bucket.leader.map(|(leader, _)| leader);
            map([
                ("bucket", number(bucket.bucket)),
                ("leader", leader.map_or(Value::Null, node_index)),
                ("client_address", simple_string(&self.address_of(leader))),
            ])
        };
        Value::Array(self.buckets.iter().map(one).collect())
    }

    fn address_of(&self, node: Option<NodeId>) -> String {
        let found = self.nodes.iter().find(|it| Some(it.node) == node);
        found.map(|it| it.client_address.clone()).unwrap_or_default()
    }

    fn describe_move(&self, (bucket, it): (u16, MoveProgress)) -> Value {
        let blockage =
            self.shared.database.node().and_then(|node| node.blocked_move_reason(bucket, it.stage));
        let (step, reason) = blockage.as_deref().map_or(it.stage.describe(), |it| ("blocked", it));
        let leaderless = self.buckets.get(usize::from(bucket)).filter(|view| view.leader.is_none());
        let reason =
            leaderless.map_or(reason.to_owned(), |view| no_leader_reason(view, &self.nodes));
        map([
            ("bucket", number(bucket)),
            ("step", simple_string(step)),
            ("node", if it.node == 0 { Value::Null } else { node_index(NodeId(it.node)) }),
            ("reason", simple_string(&reason)),
            ("entries", number(it.entries)),
            ("entries_left", number(it.entries_left)),
            ("bytes_per_second", number(it.bytes_per_second)),
            ("bytes", it.bytes.map_or(Value::Null, |bytes| number(bytes.total))),
            ("bytes_left", it.bytes.map_or(Value::Null, |bytes| number(bytes.left))),
        ])
    }

    fn describe_partition(&self, partition: PartitionId, bucket: &BucketView) -> Value {
        let replicas = bucket.replicas.iter().map(|(node, _)| node_index(*node)).collect();
        map([
            ("partition", number(partition.get())),
            ("bucket", number(bucket.bucket)),
            ("leader", bucket.leader.map_or(Value::Null, |(leader, _)| node_index(leader))),
            ("replicas", Value::Array(replicas)),
        ])
    }

    fn find_partition(
        &self,
        selected: PartitionSelector,
    ) -> Result<(PartitionId, &BucketView), Refusal> {
        let database = &self.shared.database;
        let partition = selected.resolve(database.partition_count())?;
        let number = partition.get() % database.bucket_count();
        let found = self.buckets.iter().find(|bucket| bucket.bucket == number);
        Ok((partition, found.expect("every partition has a bucket")))
    }
}
