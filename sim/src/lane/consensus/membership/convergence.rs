//! Checks that a cluster has converged: all nodes agree, and every bucket is on its assigned nodes.

use std::collections::BTreeMap;

use sierradb_cluster::{MoveStage, Node, NodeState};
use sierradb_io::NodeId;
use sierradb_io::sim::SimHost;

use super::operator::FailureStage;
use super::scenario::OperatorCommand;
use super::simulation::MembershipRun;
use crate::lane::consensus::DIR;
use crate::lane::consensus::checks::check_final_logs;
use crate::oracle::members::machine_of;
use crate::oracle::quorum::ReplicaLogs;
use crate::violation::{CheckResult, Violation, require};

/// One node's view of the cluster.
#[derive(Debug, Clone)]
pub(super) struct ClusterView {
    pub(super) states: BTreeMap<NodeId, NodeState>,
    /// For each bucket, the nodes that are assigned to store it.
    wish: Vec<Vec<NodeId>>,
    /// The bucket moves in progress.
    moves: Vec<(u16, MoveStage, u32)>,
    /// The next sequence that the node's subscriber expects in each partition.
    followed: Vec<u64>,
}

impl ClusterView {
    pub(super) fn from_node(node: &Node, followed: Vec<u64>) -> Self {
        let states: BTreeMap<_, _> = node.nodes().iter().map(|it| (it.node, it.state)).collect();
        let wish =
            (0..node.database().bucket_count()).map(|bucket| node.target_nodes(bucket)).collect();
        let moves = node.moves().into_iter().map(|(bucket, it)| (bucket, it.stage, it.node));
        Self { states, wish, moves: moves.collect(), followed }
    }
}

impl MembershipRun {
    /// Checks that the cluster has converged, and returns the view that all nodes share.
    pub(super) fn require_converged(&self) -> CheckResult<ClusterView> {
        let (views, operator) = (self.views.borrow(), self.operator.borrow());
        self.check_views(&views)?;
        require(operator.is_done(self.scenario.commands.len()), "liveness", "orders-left", || {
            format!("the operator's commands did not complete: {views:?}")
        })?;
        let view = views.values().next().cloned();
        view.ok_or_else(|| Violation::new("liveness", "no-node", "no node is running"))
    }

    fn check_views(&self, views: &BTreeMap<NodeId, ClusterView>) -> CheckResult {
        let Some(first) = views.values().next() else { return Ok(()) };
        let dead = self
            .victim()
            .filter(|_| matches!(self.operator.borrow().failure_stage, FailureStage::Dead));
        let is_final = |(node, state): (&NodeId, &NodeState)| match state {
            NodeState::Active => views.contains_key(node),
            NodeState::Draining => views.contains_key(node) || dead == Some(*node),
            NodeState::Gone => dead == Some(*node),
            // A node may stay `Joining` if it died, or if a late join retry allocated a node number that no machine
            // uses. The simulation is too short for such entries to expire.
            NodeState::Joining => dead == Some(*node) || node.0 > self.scenario.spec.nodes.into(),
            NodeState::Leaving => false,
        };
        let rests = |view: &ClusterView| {
            (&view.states, &view.wish) == (&first.states, &first.wish)
                && view.moves.iter().all(|it| it.1 == MoveStage::Learning)
        };
        let is_at_rest = first.states.iter().all(is_final) && views.values().all(rests);
        require(is_at_rest, "members", "no-rest", || format!("{views:?}"))?;
        let is_active = |node: &NodeId| first.states.get(node) == Some(&NodeState::Active);
        let active = first.states.keys().filter(|it| is_active(it)).count();
        let copies = active.min(self.scenario.sizes.factor.into());
        let is_whole = first.wish.iter().all(|it| it.len() == copies && it.iter().all(is_active));
        require(is_whole, "members", "wish", || format!("{first:?}"))?;
        let is_meant_to_go =
            |node| self.scenario.commands.iter().any(|it| it.1 == OperatorCommand::Remove(node));
        let mut all = (1..=self.scenario.spec.nodes).map(|it| NodeId(it.into()));
        let missing = all.find(|node| !first.states.contains_key(node) && !is_meant_to_go(node.0));
        require(missing.is_none(), "members", "node-lost", || format!("{missing:?} in {views:?}"))?;
        let mut buckets = (0..).zip(&first.wish);
        buckets.try_for_each(|(bucket, wish)| self.check_placement(bucket, wish, views))
    }

    /// Checks that, among the running nodes, exactly those in `wish` store the bucket, and that each of them lists
    /// `wish` as the bucket's members.
    fn check_placement(
        &self,
        bucket: u16,
        wish: &[NodeId],
        views: &BTreeMap<NodeId, ClusterView>,
    ) -> CheckResult {
        let observed = self.observed.borrow();
        let Some(members) = &observed.members else { return Ok(()) };
        // With an even number of replicas, one is a learner, unless the configured replication factor is even.
        let is_even = wish.len().is_multiple_of(2) && self.scenario.sizes.factor % 2 == 1;
        let machine = |node: &NodeId| machine_of(node.0.into());
        views.keys().try_for_each(|node| {
            let held = members.latest_on(machine(node), bucket);
            let is_right = match &held {
                None => !wish.contains(node),
                Some(it) => {
                    let mut holders: Vec<_> =
                        it.voters.iter().chain(&it.learners).map(|id| machine_of(*id)).collect();
                    holders.sort_unstable();
                    let is_as_wished =
                        wish.iter().map(machine).eq(holders) && it.changed_voter == 0;
                    wish.contains(node) && is_as_wished && it.learners.len() == usize::from(is_even)
                }
            };
            let is_rotten =
                observed.bit_rot.is_some_and(|(it, _)| it == machine(node)) && wish.contains(node);
            require(is_right || is_rotten, "members", "misplaced", || {
                format!("bucket {bucket} should be on {wish:?}, but {node:?} has {held:x?}")
            })
        })
    }

    /// Checks at the end of a simulation that the cluster has converged, and that all replicas and subscribers have
    /// every acknowledged event.
    pub(super) fn check_final_state(&self, machines: &[SimHost]) -> CheckResult {
        self.check_disks(machines);
        self.observed.borrow().violation.clone().map_or(Ok(()), Err)?;
        let ClusterView { wish, .. } = self.require_converged()?;
        let machines_of =
            |nodes: &Vec<NodeId>| nodes.iter().map(|it| machine_of(it.0.into())).collect();
        let (observed, holders) =
            (self.observed.borrow(), (0..).zip(wish.iter().map(machines_of)).collect());
        check_final_logs(&ReplicaLogs::new(machines, DIR, holders), &observed)?;
        let views = self.views.borrow();
        let lacks = |view: &ClusterView| {
            observed.acked.values().find(|(partition, sequence)| {
                view.followed.get(usize::from(*partition)) <= Some(sequence)
            })
        };
        let behind = views.iter().find_map(|(node, view)| Some((node, lacks(view)?)));
        require(behind.is_none(), "liveness", "not-followed", || {
            format!("a follower has not received {behind:?}: {views:?}")
        })
    }
}
