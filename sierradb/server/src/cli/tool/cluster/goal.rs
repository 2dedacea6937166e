//! The cluster states that subcommands wait for, and the obstacles to reaching them.

use super::down_nodes;
use super::error::ToolError;
use super::moves::ReplicaMove;
use super::view::{Bucket, ClusterView, Member};
use crate::base::messages::format_id_list;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    /// Every node that should hold replicas is up and caught up, and no replicas are being moved.
    Settled,
    /// The node is active and up, and has its share of the replicas.
    Kept(u64),
    /// The node is up, the cluster has accepted its new data directory, and its replicas are rebuilt.
    Replaced(u64),
    /// The node holds no replicas and is assigned no new ones.
    Drained(u64),
    /// The node is no longer a member of the cluster.
    Removed(u64),
}

/// The problems and unfinished replica moves that prevent the cluster from reaching a `Goal`. Both lists are empty once
/// the goal is reached.
#[derive(Debug, Default)]
pub(super) struct Obstacles<'a> {
    pub(super) problems: Vec<String>,
    pub(super) moves: Vec<&'a ReplicaMove>,
}

impl Obstacles<'_> {
    pub(super) fn len(&self) -> usize {
        self.problems.len() + self.moves.len()
    }

    /// Returns one line per obstacle, including the progress of each move.
    pub(super) fn lines(&self) -> Vec<String> {
        self.problems.iter().cloned().chain(self.moves.iter().map(ToString::to_string)).collect()
    }
}

impl Goal {
    /// Returns whether the cluster's node table already reflects the goal, even if replicas still have to move.
    pub(super) fn is_in_node_table(self, view: &ClusterView) -> bool {
        let state = |node| view.node(node).map(|it| it.state.as_str());
        match self {
            Self::Settled => true,
            Self::Kept(node) => matches!(state(node), Some("active" | "gone")),
            Self::Replaced(node) => view.is_up(node),
            Self::Drained(node) => state(node) == Some("draining"),
            // An unlisted node counts as removed only if the server is part of a cluster. A single-node server lists no
            // other nodes at all, which just means that the operator connected to the wrong server.
            Self::Removed(node) => !view.is_single && matches!(state(node), None | Some("leaving")),
        }
    }

    /// Returns whether the command for this goal would change the cluster and cause replicas to move.
    pub(super) fn would_move_replicas(self, view: &ClusterView) -> bool {
        !self.is_in_node_table(view)
            && match self {
                Self::Settled => false,
                Self::Drained(node) | Self::Removed(node) => view.has_replica(node),
                Self::Kept(node) => view.node(node).is_some() && !view.has_replica(node),
                Self::Replaced(node) => view.node(node).is_some(),
            }
    }

    /// Wraps an error that ended the wait, to explain that the requested change has already taken effect.
    pub(super) fn wrap_wait_error(self, cause: ToolError, flags: &str) -> ToolError {
        let undo = |node| format!("`sierradb cluster keep {node}{flags}` undoes the change");
        let wait = || format!("`sierradb cluster wait{flags}` waits for it");
        let (effect, next) = match (self, &cause) {
            (Self::Settled, _) | (_, ToolError::Output(_) | ToolError::Overridden { .. }) => {
                return cause;
            }
            (Self::Drained(node), _) => {
                (format!("Node {node} is draining, but may still hold replicas"), undo(node))
            }
            (Self::Removed(node), _) => {
                (format!("Node {node} is leaving, but may still be a member"), undo(node))
            }
            (Self::Kept(node), _) => {
                (format!("Node {node} is kept, but may still lack replicas"), wait())
            }
            (Self::Replaced(node), _) => (
                format!("The directory of node {node} is accepted, but may still lack replicas"),
                wait(),
            ),
        };
        ToolError::Unfinished { cause: Box::new(cause), effect, next }
    }

    /// Fails if waiting cannot reach the goal.
    pub(super) fn obstacles(self, view: &ClusterView) -> Result<Obstacles<'_>, ToolError> {
        self.check_node(view)?;
        let outages = view.outages();
        let has_left = match self {
            Self::Drained(node) => !view.has_replica(node) && outages.is_empty(),
            Self::Removed(node) => view.node(node).is_none(),
            Self::Settled | Self::Kept(_) | Self::Replaced(_) => false,
        };
        if has_left {
            // The node has no replicas left, but the replicas that replace them may not be voters yet, so wait for the
            // moves that are running. Moves that are not running involve only other nodes, so ignore them.
            let moves = view.moves.iter().filter(|it| it.is_running()).collect();
            return Ok(Obstacles { problems: Vec::new(), moves });
        }
        let moves: Vec<_> = view.moves.iter().filter(|it| it.is_unfinished()).collect();
        if let Some(blocked) = moves.iter().find(|it| it.step == "blocked") {
            return Err(ToolError::Blocked(blocked.describe_stage()));
        }
        if moves.iter().any(|it| it.step == "paused") {
            return Err(ToolError::Paused { flags: view.flags.clone() });
        }
        let concerns = |node: &&Member| match self {
            Self::Kept(id) | Self::Replaced(id) => node.id == id,
            Self::Settled | Self::Drained(_) | Self::Removed(_) => true,
        };
        let nodes = view.nodes.iter().filter(concerns);
        let mut problems: Vec<_> =
            nodes.filter_map(|node| self.node_obstacle(view, node)).collect();
        // If the cluster should be replicated but has only one node, other nodes have failed to join. They have no ids
        // yet, so the message cannot name them.
        if self == Self::Settled && view.nodes.len() == 1 && view.factor > 1 && !view.is_single {
            problems.push(format!(
                "no other node has joined node {}, so each event has only one copy: see the logs of the nodes that should join, or set replication.factor = 1 if none should",
                view.own_id
            ));
        }
        // Scripts for nodes without names can wait between two joins, so those only get the server's warning.
        let has_names = view.nodes.iter().any(|it| it.name.is_some());
        let has_one_voter = view.buckets.iter().any(|it| it.voters.len() == 1);
        if self == Self::Settled
            && has_names
            && has_one_voter
            && view.nodes.len() == 2
            && view.factor > 2
        {
            problems.push(
                "only one node votes until a third has joined: see the log of the node that should join".to_owned(),
            );
        }
        // During an outage, report only the outage: it is the reason why the moves are stalled.
        let moves = if outages.is_empty() { moves } else { Vec::new() };
        problems.extend(outages);
        problems.extend(down_nodes::explain_stalled_moves(view));
        Ok(Obstacles { problems, moves })
    }

    /// Fails if the target node's state no longer matches this goal, because another command changed it during the
    /// wait.
    fn check_node(self, view: &ClusterView) -> Result<(), ToolError> {
        let (Self::Kept(node) | Self::Replaced(node) | Self::Drained(node) | Self::Removed(node)) =
            self
        else {
            return Ok(());
        };
        let state = view.node(node).map(|it| it.state.as_str());
        // A node that was just replaced can be down briefly, so `Goal::Replaced` only requires that it is still a
        // member.
        if self.is_in_node_table(view) || (self == Self::Replaced(node) && state.is_some()) {
            return Ok(());
        }
        Err(ToolError::Overridden { node, state: state.unwrap_or("removed").to_owned() })
    }

    /// Returns the reason why `node` prevents the cluster from reaching this goal, or `None` if it does not.
    fn node_obstacle(self, view: &ClusterView, node: &Member) -> Option<String> {
        let (id, state) = (node.id, node.state.as_str());
        let has_replica = view.has_replica(id);
        let is_needed = has_replica
            || ["active", "joining"].contains(&state)
            || [Self::Kept(id), Self::Replaced(id)].contains(&self);
        let is_behind =
            |bucket: &&Bucket| bucket.voters.iter().any(|it| it.node == id && it.is_behind);
        let behind: Vec<u64> = view.buckets.iter().filter(is_behind).map(|it| it.id).collect();
        let label = node.label();
        match state {
            "draining" | "leaving" if has_replica => Some(format!("{label} still has replicas")),
            "leaving" => Some(format!("{label} is not removed yet")),
            _ if !node.is_up() => node.down_reason(view).filter(|_| is_needed),
            "joining" if node.running_zone().is_none() && view.uses_zones() => Some(format!(
                "node {id} gets no replicas without a zone: restart it with node.zone"
            )),
            _ if node.running_zone() != node.zone.as_deref() && view.uses_zones() => {
                Some(format!("the zone of node {id} is not recorded yet"))
            }
            "joining" | "gone" => Some(format!("node {id} has not been assigned its replicas yet")),
            _ if behind.is_empty() => None,
            _ => {
                Some(format!("node {id} is not caught up in {}", format_id_list("bucket", &behind)))
            }
        }
    }
}
