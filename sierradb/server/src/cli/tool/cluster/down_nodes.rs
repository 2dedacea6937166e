//! Explains how nodes that are down hold up replica moves, and which commands end the wait.
//!
//! The cluster counts such a node as a holder of replicas, so it accepts changes that cannot finish without it.

use super::view::{ClusterView, Member};
use crate::base::messages;

/// Returns the reason and the remedy if the running node `node` cannot be drained, because others are down.
pub(super) fn explain_blocked_drain(view: &ClusterView, node: u64) -> Option<String> {
    let (mut up, down) = up_and_down_nodes(view);
    up.retain(|it| *it != node);
    let replicas = replica_count(view);
    // The server itself refuses the change if the nodes would be too few even with those that are down.
    let needs_down_nodes = up.len() < replicas && replicas <= up.len() + down.len();
    let is_voter = view.buckets.iter().any(|it| it.has_voter(node));
    (needs_down_nodes && is_voter && view.is_up(node)).then(|| {
        format!(
            "too few nodes are up to take over the replicas of node {node}: {} down. {}",
            messages::nodes_with_verb(&down),
            suggest_commands(view, &down)
        )
    })
}

/// Returns the remedy if replica moves are waiting for nodes that are down.
pub(super) fn explain_stalled_moves(view: &ClusterView) -> Option<String> {
    let (_, mut down) = up_and_down_nodes(view);
    // `Member::down_reason` has the advice for a node that is waiting to be replaced.
    down.retain(|id| view.node(*id).is_some_and(|it| !it.is_waiting));
    let is_stalled = view.moves.iter().any(|it| {
        ["waiting", "copying"].contains(&it.step.as_str())
            && it.node.is_some_and(|node| down.contains(&node))
    });
    // During an outage, removing a node does not help.
    (is_stalled && view.outages().is_empty()).then(|| {
        let (nodes, remedy) = (messages::nodes_with_verb(&down), suggest_commands(view, &down));
        format!("the moves cannot finish while {nodes} down. {remedy}")
    })
}

fn suggest_commands(view: &ClusterView, down: &[u64]) -> String {
    let command = |verb, node| format!("`sierradb cluster {verb} {node}{}`", view.flags);
    let missing = replica_count(view).saturating_sub(up_and_down_nodes(view).0.len());
    let leaving = view.nodes.iter().find(|it| it.is_up() && is_leaving(it));
    let first = match (missing, leaving) {
        (0, _) => String::new(),
        (1, Some(node)) => format!("add a node or run {}, and then ", command("keep", node.id)),
        (1, None) => "add a node, and then ".to_owned(),
        _ => format!("add {missing} nodes, and then "),
    };
    match down {
        [node] => format!("Start it again. If it is lost, {first}run {}", command("remove", *node)),
        // One removal may be unable to finish before the others have begun.
        _ => format!(
            "Start them again. If they are lost, {first}run `sierradb cluster remove NODE --no-wait{}` for each",
            view.flags
        ),
    }
}

/// Returns the running nodes that can take replicas, and the nodes that are assigned replicas although they are down.
fn up_and_down_nodes(view: &ClusterView) -> (Vec<u64>, Vec<u64>) {
    let ids =
        |is_it: fn(&&Member) -> bool| view.nodes.iter().filter(is_it).map(|it| it.id).collect();
    (ids(|it| it.is_up() && !is_leaving(it)), ids(|it| !it.is_up() && it.state == "active"))
}

fn is_leaving(node: &Member) -> bool {
    ["draining", "leaving"].contains(&node.state.as_str())
}

/// Returns the number of voters that each bucket must keep. A bucket has one more during a step of a move.
fn replica_count(view: &ClusterView) -> usize {
    let voters = view.buckets.iter().map(|it| it.voters.len()).max().unwrap_or(0);
    voters.min(usize::try_from(view.factor).unwrap_or(usize::MAX))
}
