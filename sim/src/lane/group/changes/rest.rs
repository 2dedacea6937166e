//! Checks that a cluster has converged: all nodes agree, and every bucket is on its assigned nodes.

use std::collections::BTreeMap;

use sierradb_cluster::{Node, NodeState, Stage};
use sierradb_io::NodeId;
use sierradb_io::sim::SimHost;

use super::course::Course;
use super::operator::Fate;
use super::story::Wish;
use crate::lane::group::DIR;
use crate::lane::group::checks::check_end;
use crate::oracle::members::machine_of;
use crate::oracle::quorum::Logs;
use crate::violation::{Checked, Violation, require};

/// One node's view of the cluster.
#[derive(Debug, Clone)]
pub(super) struct View {
    pub(super) states: BTreeMap<NodeId, NodeState>,
    /// For each bucket, the nodes that are assigned to store it.
    wish: Vec<Vec<NodeId>>,
    /// The bucket moves in progress.
    moves: Vec<(u16, Stage, u32)>,
    /// The next sequence that the node's subscriber expects in each partition.
    followed: Vec<u64>,
}

impl View {
    pub(super) fn of(node: &Node, followed: Vec<u64>) -> Self {
        let states: BTreeMap<_, _> = node.nodes().iter().map(|it| (it.node, it.state)).collect();
        let wish = (0..node.database().bucket_count()).map(|bucket| node.wish(bucket)).collect();
        let moves = node.moves().into_iter().map(|(bucket, it)| (bucket, it.stage, it.node));
        Self { states, wish, moves: moves.collect(), followed }
    }
}

impl Course {
    /// Checks that the cluster has converged, and returns the view that all nodes share.
    pub(super) fn require_rest(&self) -> Checked<View> {
        let (views, operator) = (self.views.borrow(), self.operator.borrow());
        self.require_rest_of(&views)?;
        require(operator.is_done(self.story.wishes.len()), "liveness", "orders-left", || {
            format!("the operator's commands did not complete: {views:?}")
        })?;
        views
            .values()
            .next()
            .cloned()
            .ok_or_else(|| Violation::new("liveness", "no-node", "no node is running"))
    }

    fn require_rest_of(&self, views: &BTreeMap<NodeId, View>) -> Checked {
        let Some(first) = views.values().next() else { return Ok(()) };
        let dead = self.victim().filter(|_| matches!(self.operator.borrow().fate, Fate::Dead));
        let is_final = |(node, state): (&NodeId, &NodeState)| match state {
            NodeState::Active => views.contains_key(node),
            NodeState::Draining => views.contains_key(node) || dead == Some(*node),
            NodeState::Gone => dead == Some(*node),
            // A node may stay `Joining` if it died, or if a late join retry allocated a node number that no machine
            // uses. The simulation is too short for such entries to expire.
            NodeState::Joining => dead == Some(*node) || node.0 > self.story.spec.nodes.into(),
            NodeState::Leaving => false,
        };
        let rests = |view: &View| {
            (&view.states, &view.wish) == (&first.states, &first.wish)
                && view.moves.iter().all(|it| it.1 == Stage::Learning)
        };
        let is_at_rest = first.states.iter().all(is_final) && views.values().all(rests);
        require(is_at_rest, "members", "no-rest", || format!("{views:?}"))?;
        let is_active = |node: &NodeId| first.states.get(node) == Some(&NodeState::Active);
        let copies = first
            .states
            .keys()
            .filter(|it| is_active(it))
            .count()
            .min(self.story.sizes.factor.into());
        let is_whole = first.wish.iter().all(|it| it.len() == copies && it.iter().all(is_active));
        require(is_whole, "members", "wish", || format!("{first:?}"))?;
        let is_meant_to_go = |node| self.story.wishes.iter().any(|it| it.1 == Wish::Remove(node));
        let mut all = (1..=self.story.spec.nodes).map(|it| NodeId(it.into()));
        let missing = all.find(|node| !first.states.contains_key(node) && !is_meant_to_go(*node));
        require(missing.is_none(), "members", "node-lost", || format!("{missing:?} in {views:?}"))?;
        (0..)
            .zip(&first.wish)
            .try_for_each(|(bucket, wish)| self.require_placed(bucket, wish, views))
    }

    /// Checks that, among the running nodes, exactly those in `wish` store the bucket, and that each of them lists
    /// `wish` as the bucket's members.
    fn require_placed(
        &self,
        bucket: u16,
        wish: &[NodeId],
        views: &BTreeMap<NodeId, View>,
    ) -> Checked {
        let book = self.book.borrow();
        let Some(members) = &book.members else { return Ok(()) };
        // With an even number of replicas, one is a learner, unless the configured replication factor is even.
        let is_even = wish.len().is_multiple_of(2) && self.story.sizes.factor % 2 == 1;
        let machine = |node: &NodeId| machine_of(node.0.into());
        views.keys().try_for_each(|node| {
            let held = members.on(machine(node), bucket);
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
                book.rotten.is_some_and(|(it, _)| it == machine(node)) && wish.contains(node);
            require(is_right || is_rotten, "members", "misplaced", || {
                format!("bucket {bucket} should be on {wish:?}, but {node:?} has {held:x?}")
            })
        })
    }

    /// Checks at the end of a simulation that the cluster has converged, and that all replicas and subscribers have
    /// every acknowledged event.
    pub(super) fn check_rest(&self, machines: &[SimHost]) -> Checked {
        self.look(machines);
        self.book.borrow().violation.clone().map_or(Ok(()), Err)?;
        let View { wish, .. } = self.require_rest()?;
        let machines_of =
            |nodes: &Vec<NodeId>| nodes.iter().map(|it| machine_of(it.0.into())).collect();
        let (book, holders) =
            (self.book.borrow(), (0..).zip(wish.iter().map(machines_of)).collect());
        check_end(&Logs::new(machines, DIR, holders), &book)?;
        let views = self.views.borrow();
        let lacks = |view: &View| {
            book.acked.values().find(|(partition, sequence)| {
                view.followed.get(usize::from(*partition)) <= Some(sequence)
            })
        };
        let behind = views.iter().find_map(|(node, view)| Some((node, lacks(view)?)));
        require(behind.is_none(), "liveness", "not-followed", || {
            format!("a follower has not received {behind:?}: {views:?}")
        })
    }
}
