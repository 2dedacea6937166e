//! `sierradb cluster can-stop`: checks that every bucket still accepts appends without a given node or zone.

use super::error::ToolError;
use super::view::{Bucket, ClusterView, Voter};
use crate::base::messages;

/// Checks that `node` can be stopped safely, and returns its name for messages. Call `ClusterView::fetch_voter_status` first.
///
/// # Errors
/// Fails if stopping the node could leave a bucket without a caught-up majority that has disk space, or if
/// the node lacks the space to start again.
pub(super) fn check_node(view: &ClusterView, node: u64) -> Result<String, ToolError> {
    let Some(member) = view.node(node) else {
        return Err(ToolError::NoSuchNode { node, flags: view.flags.clone() });
    };
    check_nodes(view, &[node], member.label())
}

/// Like [`check_node`], but for all nodes of `zone` together.
pub(super) fn check_zone(view: &ClusterView, zone: &str) -> Result<String, ToolError> {
    let nodes_in =
        |zone| view.nodes.iter().filter(move |it| it.running_zone() == zone).map(|it| it.id);
    let (nodes, subject) = (Vec::from_iter(nodes_in(Some(zone))), format!("zone {zone}"));
    if nodes.is_empty() {
        return Err(ToolError::NoSuchZone { zone: zone.to_owned(), flags: view.flags.clone() });
    }
    if let Some(node) = nodes_in(None).find(|it| view.is_up(*it) && view.has_replica(*it)) {
        let reason =
            format!("node {node} has no zone, so it may stop too. Start it with node.zone");
        return Err(ToolError::Unsafe { subject, reason });
    }
    check_nodes(view, &nodes, subject)
}

fn check_nodes(view: &ClusterView, nodes: &[u64], subject: String) -> Result<String, ToolError> {
    let needed = |reason| Err(ToolError::Unsafe { subject: subject.clone(), reason });
    if view.is_single {
        return needed(
            "it is a single-node server, so no other node can serve its clients".to_owned(),
        );
    }
    // Refuse if any bucket is unavailable, because the voter list of a bucket without a leader may be out of date.
    if let Some(outage) = view.outages().into_iter().next() {
        return needed(outage);
    }
    // Refuse while replicas are moving: the move's next step can make this node a voter, or remove another voter.
    if let Some(running) = view.moves.iter().find(|it| it.is_running()) {
        let (bucket, flags) = (running.bucket, &view.flags);
        return needed(format!(
            "bucket {bucket} is changing its replicas. Run `sierradb cluster wait{flags}` first"
        ));
    }
    let is_missing =
        |it: &Voter| !view.is_up(it.node) || it.is_behind || view.is_disk_full(it.node);
    for bucket in view.buckets.iter().filter(|bucket| nodes.iter().any(|it| bucket.has_voter(*it)))
    {
        let others = |is_it: &dyn Fn(&Voter) -> bool| -> Vec<u64> {
            let voters = bucket.voters.iter().filter(|it| !nodes.contains(&it.node) && is_it(it));
            voters.map(|it| it.node).collect()
        };
        let missing = others(&is_missing);
        let (voters, left) = (bucket.voters.len(), others(&|it| !is_missing(it)).len());
        if 2 * left <= voters {
            return needed(explain_quorum_loss(view, bucket, &missing));
        }
    }
    if let Some(node) = nodes.iter().find(|it| view.is_disk_full(**it)) {
        return needed(format!(
            "the other nodes have a majority, but the disk of node {node} is nearly full, so it may not start again until it has space"
        ));
    }
    Ok(subject)
}

/// `missing` lists the bucket's other voters that are down, lagging or out of space.
fn explain_quorum_loss(view: &ClusterView, bucket: &Bucket, missing: &[u64]) -> String {
    let (behind, down): (Vec<u64>, Vec<u64>) = missing.iter().partition(|node| view.is_up(**node));
    let (full, behind): (Vec<u64>, Vec<u64>) =
        behind.iter().partition(|it| view.is_disk_full(**it));
    let cause = match bucket.voters.len() {
        1 => "the node is its only voter".to_owned(),
        2 => "it has only two voters".to_owned(),
        _ if missing.is_empty() => "at least half of its voters are in that zone".to_owned(),
        _ if down.is_empty() && behind.is_empty() => {
            format!("{} nearly out of disk space", messages::nodes_with_verb(&full))
        }
        _ if down.is_empty() => format!("{} not caught up", messages::nodes_with_verb(&behind)),
        _ => format!("{} down", messages::nodes_with_verb(&down)),
    };
    format!("bucket {} would have no majority, because {cause}", bucket.id)
}
