//! The warnings about nodes and placement in `ECLUSTER STATUS`, which `sierradb cluster status` and the console show.

use std::collections::{BTreeMap, BTreeSet};

use sierradb_cluster::{BucketView, ClusterSpec, Node, NodeState, NodeView, Zone};
use sierradb_io::NodeId;

use crate::base::messages::format_id_list;

pub(super) fn collect(member: &Node, nodes: &[NodeView], buckets: &[BucketView]) -> Vec<String> {
    let (charter, zone) =
        (member.cluster_spec(), |it: &NodeView| Some((it.node, member.zone_of(it.node)?)));
    let zones: BTreeMap<NodeId, Zone> = nodes.iter().filter_map(zone).collect();
    let active = nodes.iter().filter(|it| it.state == NodeState::Active);
    let active_zones: BTreeSet<_> = active.clone().filter_map(|it| zones.get(&it.node)).collect();
    let remedy = match (charter.factor, active_zones.len()) {
        (0..=2, _) | (4, 0..=3) => "use a replication factor of 3 or 5",
        (_, 0..=2) => "run active nodes in at least three zones",
        _ => "let the moves finish, or add nodes to the other zones",
    };
    let exposed = zone_dependent_buckets(&zones, buckets).into_iter().map(|(zone, buckets)| {
        format!(
            "the loss of zone {} would stop {}: {remedy}",
            zone.as_str(),
            format_id_list("bucket", &buckets)
        )
    });
    let foreign = member.foreign_members().into_iter().map(|address| {
        format!("the node at {address} belongs to another cluster, and its clients see another database: if it should be in this one, stop it and check its disk and settings, and otherwise correct cluster.seeds")
    });
    foreign
        .chain(nodes.iter().filter_map(|it| corruption_warning(member, it.node)))
        .chain(nodes.iter().filter_map(|it| taken_name_warning(member, it.node)))
        .chain(down_zone_warnings(nodes, &zones, buckets))
        .chain(exposed)
        .chain(missing_zone_warning(member, nodes, &zones))
        .chain(single_voter_warning(charter.factor, active.clone().count(), buckets))
        .chain(few_buckets_warning(&charter, active.count()))
        .collect()
}

fn corruption_warning(member: &Node, node: NodeId) -> Option<String> {
    let buckets: Vec<u64> = member.corrupt_buckets(node).into_iter().map(u64::from).collect();
    (!buckets.is_empty()).then(|| {
        format!(
            "node {} cannot repair its corrupt log of {}: start or reconnect all nodes, and finish any upgrade. If there is still no leader after a minute, stop all nodes and run `sierradb recover <dir> --with <other dir> --with <other dir>`, which shows what can be saved",
            node.0.saturating_sub(1),
            format_id_list("bucket", &buckets)
        )
    })
}

fn taken_name_warning(member: &Node, node: NodeId) -> Option<String> {
    let name = member.configured_name_of(node)?;
    let owner = member.node_named(&name).filter(|owner| *owner != node)?;
    Some(format!(
        "node {} was started with the name {name}, which node {} has: remove one of them, or restart it with another node.name",
        node.0.saturating_sub(1),
        owner.0.saturating_sub(1)
    ))
}

/// Returns a warning for each zone whose nodes are all down. Drained nodes do not count.
fn down_zone_warnings(
    nodes: &[NodeView],
    zones: &BTreeMap<NodeId, Zone>,
    buckets: &[BucketView],
) -> Vec<String> {
    let is_in_use = |it: &&NodeView| {
        matches!(it.state, NodeState::Active | NodeState::Gone)
            || buckets.iter().flat_map(|bucket| &bucket.replicas).any(|(node, _)| *node == it.node)
    };
    let warning = |zone: &Zone| {
        let members = nodes.iter().filter(|it| zones.get(&it.node) == Some(zone)).filter(is_in_use);
        let ids: Vec<u64> = members.clone().map(|it| it.node.0.saturating_sub(1).into()).collect();
        (!ids.is_empty() && members.clone().all(|it| !it.is_up)).then(|| {
            format!(
                "zone {} is down: start or reconnect {}, and stop no other node until then",
                zone.as_str(),
                format_id_list("node", &ids)
            )
        })
    };
    BTreeSet::from_iter(zones.values()).into_iter().filter_map(warning).collect()
}

/// Returns, for each zone, the buckets that have no majority without it.
fn zone_dependent_buckets<'a>(
    zones: &'a BTreeMap<NodeId, Zone>,
    buckets: &[BucketView],
) -> BTreeMap<&'a Zone, Vec<u64>> {
    let mut exposed = BTreeMap::<_, Vec<u64>>::new();
    for bucket in buckets {
        let used = || bucket.replicas.iter().filter_map(|(node, _)| zones.get(node));
        for zone in used().collect::<BTreeSet<_>>() {
            if 2 * used().filter(|it| *it == zone).count() >= bucket.replicas.len() {
                exposed.entry(zone).or_default().push(bucket.bucket.into());
            }
        }
    }
    exposed
}

/// Returns a warning if only some nodes have a zone.
fn missing_zone_warning(
    member: &Node,
    nodes: &[NodeView],
    zones: &BTreeMap<NodeId, Zone>,
) -> Option<String> {
    let lacks = |it: &&NodeView| {
        !zones.contains_key(&it.node) && member.configured_zone_of(it.node).is_none()
    };
    let missing: Vec<u64> =
        nodes.iter().filter(lacks).map(|it| it.node.0.saturating_sub(1).into()).collect();
    let effect = match zones.is_empty() {
        true => "so placement ignores all zones",
        false => "and a new node needs one to get replicas",
    };
    (1..nodes.len()).contains(&missing.len()).then(|| {
        format!(
            "no zone is known for {}, {effect}: start each node with node.zone",
            format_id_list("node", &missing)
        )
    })
}

/// Returns a warning if the second of two nodes does not vote, because a third is missing.
fn single_voter_warning(factor: u16, active: usize, buckets: &[BucketView]) -> Option<String> {
    (factor > 2 && active == 2 && buckets.iter().any(|it| it.replicas.len() == 1)).then(|| {
        "only one of the two nodes votes, so an acknowledged append may have only one copy: add a third node"
            .to_owned()
    })
}

/// Returns a warning if there are more active nodes than buckets, unless the replicas need that many nodes.
fn few_buckets_warning(charter: &ClusterSpec, active: usize) -> Option<String> {
    let buckets = charter.bucket_count;
    let remedy = match charter.partition_count > buckets {
        true => "restore a backup with `sierradb restore --buckets N`",
        false => "import the events into a database with more partitions and buckets",
    };
    (active > buckets.max(charter.factor).into()).then(|| {
        format!("there are more nodes ({active}) than buckets ({buckets}), so some nodes lead none: to use them all, {remedy}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bucket(bucket: u16, nodes: &[u32]) -> BucketView {
        BucketView {
            bucket,
            leader: None,
            applied: 0,
            replicas: nodes.iter().map(|it| (NodeId(*it), None)).collect(),
            learners: Vec::new(),
            takes_part: true,
        }
    }

    #[test]
    fn a_bucket_depends_on_a_zone_that_has_half_of_its_voters() {
        let zone = |name: char| Zone::try_from(name.to_string()).unwrap();
        let zones = (1..).map(NodeId).zip("aabc".chars().map(zone)).collect();
        let buckets = [bucket(0, &[1, 3, 4]), bucket(1, &[1, 2, 3]), bucket(2, &[1, 2, 3, 4])];
        assert_eq!(zone_dependent_buckets(&zones, &buckets), [(&zone('a'), vec![1, 2])].into());
    }

    #[test]
    fn two_nodes_get_a_warning_unless_both_vote() {
        let warns = |factor, voters| {
            single_voter_warning(factor, 2, &[bucket(0, &[1, 2][..voters])]).is_some()
        };
        assert_eq!(
            [warns(3, 1), warns(3, 2), warns(2, 1), warns(1, 1)],
            [true, false, false, false]
        );
    }
}
