//! Chooses the next step that moves the members of a bucket toward its placement. A pure function of the leader's view.
//!
//! No plan is stored, so there is nothing to resume or cancel: a new leader simply evaluates the rules again. Each step
//! changes one replica, and is taken only if a majority of the voters *after* it is caught up. The first matching rule
//! applies:
//!
//! | | If | Then |
//! |--:|---|---|
//! | 1 | a learner is not in the placement, or its node does not hold it | remove it |
//! | 2 | there are too many voters | remove one outside the placement, or else a follower; a leader hands over instead |
//! | 3 | a learner is caught up, and its own node has a lost voter | remove that voter, because a node has only one vote |
//! | 4 | a learner is caught up | promote it; the voter that it replaces leaves after that, by rule 2 |
//! | 5 | a node in the placement has no replica | add a learner |
//! | 6 | the voters have just changed | append them again, so that they are known at startup and a removed one can be deleted |
//!
//! A dead voter is replaced first. Until then, no live voter is removed and no successor of one is promoted.
//!
//! Even a silent voter leaves only after its successor's promotion. It may still return with its log, while a voter that
//! seems to be caught up may just have lost its disk. Removing it first would make that one loss cost the majority.
//!
//! The price of that order is that the bucket briefly needs the new voter as well.
//!
//! A replica is *caught up* if it has responded in the last second, has the last change, and lacks only entries that
//! the leader has in memory. It is *lost* if it is silent, and its node either does not hold it or is not active.
//!
//! An odd number of voters grows only once two learners are caught up. If there are too many voters but all are in the
//! placement and caught up, as after a drain that was cancelled late, a follower is removed and returns as a learner.
//!
//! If several voters are to leave, the one in the zone with the most voters goes first. A move within a zone passes
//! through four voters, two of them in that zone. Removing the old voter first would make the bucket depend on both
//! other zones instead.

#[cfg(feature = "recompute")]
mod recompute;

use std::cmp::Reverse;

use sierradb::internal::replica::{MAX_CHANGED_MEMBERS, Membership};
use sierradb_io::NodeId;

use super::Zones;
use crate::base::{node_of, replica_id};

/// A leader's view of its bucket.
pub(crate) struct MovePlanner<'a> {
    pub(crate) members: &'a Membership,
    /// The leader's replica.
    pub(crate) own: u64,
    /// The nodes that should hold the bucket.
    pub(crate) target: &'a [NodeId],
    /// The target number of voters.
    pub(crate) voter_count: usize,
    /// Replicas that have responded recently and are caught up.
    pub(crate) caught_up: Vec<u64>,
    /// Unresponsive replicas whose nodes no longer hold them or are not active.
    pub(crate) lost: Vec<u64>,
    /// Nodes that can be given a replica now.
    pub(crate) reachable: &'a [NodeId],
    pub(crate) zones: Option<&'a Zones>,
}

/// One step of moving a bucket's replicas: a membership change, or a leadership transfer that precedes a membership
/// change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    AddLearner(u64),
    Promote(u64),
    Remove(u64),
    /// Transfer leadership to this voter, which then removes the current leader.
    HandOver(u64),
    /// Append the unchanged membership to the log again, to confirm the previous change, which added or removed this
    /// voter.
    Confirm(u64),
}

/// The leader's next step, or the reason why there is none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    Take(Step),
    /// A learner has not caught up yet.
    Copying(u64),
    /// A required node is unreachable.
    AwaitsNode(NodeId),
    /// Too few voters are caught up for this step.
    AwaitsMajority(Step),
    /// This learner is caught up, but is not promoted until a second learner is, so that the number of voters stays
    /// odd.
    Learning(u64),
    /// The members match the target placement.
    Done,
}

impl Step {
    pub(crate) fn replica(self) -> u64 {
        let (Self::AddLearner(id)
        | Self::Promote(id)
        | Self::Remove(id)
        | Self::HandOver(id)
        | Self::Confirm(id)) = self;
        id
    }

    /// Returns the membership after this step. Its log index is not updated.
    pub(crate) fn applied_to(self, members: &Membership) -> Membership {
        let mut next = next_membership(members);
        match self {
            Self::AddLearner(id) => next.learners.push(id),
            Self::Promote(id) => {
                next.learners.retain(|it| *it != id);
                next.voters.push(id);
                next.changed_voter = id;
            }
            Self::Remove(id) => {
                next.changed_voter = if next.voters.contains(&id) { id } else { 0 };
                next.voters.retain(|it| *it != id);
                next.learners.retain(|it| *it != id);
            }
            Self::HandOver(_) | Self::Confirm(_) => {}
        }
        next.voters.sort_unstable();
        next.learners.sort_unstable();
        next
    }
}

/// Returns a copy of `members` with the next change number and the same replicas.
pub(crate) fn next_membership(members: &Membership) -> Membership {
    Membership { number: members.number + 1, changed_voter: 0, ..members.clone() }
}

impl MovePlanner<'_> {
    pub(crate) fn decide(&self) -> Decision {
        let steps = [
            self.unwanted_learner().map(Step::Remove),
            self.surplus_voter(),
            self.superseded_voter().map(Step::Remove),
            self.promotable_learner().map(Step::Promote),
            self.missing_nodes()
                .find(|it| self.reachable.contains(it))
                .and_then(|it| self.add_learner_step(it)),
            Some(self.members.changed_voter).filter(|id| *id != 0).map(Step::Confirm),
        ];
        let mut steps = steps.into_iter().flatten().peekable();
        let first = steps.peek().copied();
        if let Some(step) = steps.find(|step| self.has_majority(&step.applied_to(self.members))) {
            return Decision::Take(step);
        }
        let learners = &self.members.learners;
        let copying = learners.iter().find(|id| !self.caught_up.contains(id));
        let blocker = self.outgoing_voter().and(self.dead_voter());
        (first.map(Decision::AwaitsMajority))
            .or(copying.copied().map(Decision::Copying))
            .or(self.missing_nodes().next().map(Decision::AwaitsNode))
            .or(blocker.map(|id| Decision::AwaitsNode(node_of(id))))
            .or(learners.first().copied().map(Decision::Learning))
            .unwrap_or(Decision::Done)
    }

    fn has_majority(&self, members: &Membership) -> bool {
        let level = members.voters.iter().filter(|id| self.caught_up.contains(id));
        2 * level.count() > members.voters.len()
    }

    /// Whether a replica is in the target placement and not lost.
    fn should_keep(&self, id: u64) -> bool {
        self.target.contains(&node_of(id)) && !self.lost.contains(&id)
    }

    /// Whether a node has a voter that is not lost.
    fn has_voter(&self, node: NodeId) -> bool {
        self.members.voters.iter().any(|id| node_of(*id) == node && !self.lost.contains(id))
    }

    fn caught_up_learners(&self) -> impl Iterator<Item = u64> {
        let learners = self.members.learners.iter().copied();
        learners.filter(|id| self.caught_up.contains(id) && self.should_keep(*id))
    }

    /// Whether a replica is lost, or its node is down.
    fn is_dead(&self, id: u64) -> bool {
        let is_there = self.caught_up.contains(&id) || self.reachable.contains(&node_of(id));
        self.lost.contains(&id) || !is_there
    }

    fn dead_voter(&self) -> Option<u64> {
        self.members.voters.iter().copied().find(|id| self.is_dead(*id))
    }

    /// Returns the best voter to remove among those that are lost or outside the target placement. Prefers lost, then
    /// dead voters, then those in the zone with the most voters, then lagging ones, and picks the leader last.
    fn outgoing_voter(&self) -> Option<u64> {
        let in_zone = |id: u64| {
            let nodes: Vec<_> = self.members.voters.iter().copied().map(node_of).collect();
            self.zones.map(|zones| zones.count_in_zone_of(node_of(id), &nodes))
        };
        let outgoing = self.members.voters.iter().copied().filter(|id| !self.should_keep(*id));
        outgoing.min_by_key(|id| {
            let (is_lost, is_caught_up) = (self.lost.contains(id), self.caught_up.contains(id));
            (!is_lost, !self.is_dead(*id), Reverse(in_zone(*id)), is_caught_up, *id == self.own)
        })
    }

    /// Returns the voter to remove next. Returns `None` if that voter is alive while another voter is dead, because the
    /// dead voter must be replaced first.
    fn next_to_leave(&self) -> Option<u64> {
        self.outgoing_voter().filter(|id| self.is_dead(*id) || self.dead_voter().is_none())
    }

    /// Returns the nodes of the target placement that have no replica.
    fn missing_nodes(&self) -> impl Iterator<Item = NodeId> {
        let learns = |node| self.members.learners.iter().any(|id| node_of(*id) == node);
        self.target.iter().copied().filter(move |node| !self.has_voter(*node) && !learns(*node))
    }

    fn unwanted_learner(&self) -> Option<u64> {
        let mut learners = self.members.learners.iter().copied();
        learners.find(|id| !self.should_keep(*id) || self.has_voter(node_of(*id)))
    }

    fn surplus_voter(&self) -> Option<Step> {
        let voters = &self.members.voters;
        let is_surplus = voters.len() > self.voter_count;
        let id = self.next_to_leave().filter(|_| is_surplus);
        let id = id.or_else(|| self.surplus_follower().filter(|_| is_surplus))?;
        if id != self.own {
            return Some(Step::Remove(id));
        }
        let mut heirs = voters.iter().copied().filter(|id| self.should_keep(*id));
        heirs.find(|id| self.caught_up.contains(id)).map(Step::HandOver)
    }

    /// Returns a follower to remove if all voters are in the placement and caught up. This is needed when a drain is
    /// cancelled late and leaves one voter too many. The removed follower's node then gets a learner instead.
    fn surplus_follower(&self) -> Option<u64> {
        let voters = &self.members.voters;
        let is_at_rest =
            voters.iter().all(|id| self.should_keep(*id) && self.caught_up.contains(id));
        voters.iter().copied().rfind(|id| *id != self.own).filter(|_| is_at_rest)
    }

    /// Returns the caught-up learners whose nodes have no voter, not even a lost one.
    fn ready_learners(&self) -> impl Iterator<Item = u64> {
        let voters = &self.members.voters;
        self.caught_up_learners().filter(|id| voters.iter().all(|it| node_of(*it) != node_of(*id)))
    }

    /// Returns a lost voter whose node now holds a caught-up learner instead.
    fn superseded_voter(&self) -> Option<u64> {
        let voters = &self.members.voters;
        // Lost voters are replaced one at a time, so a missing voter is promoted before the next one is removed.
        let is_due = voters.len() >= self.voter_count || self.ready_learners().next().is_none();
        let is_superseded = |id: &u64| {
            self.lost.contains(id)
                && self.caught_up_learners().any(|it| node_of(it) == node_of(*id))
        };
        voters.iter().copied().find(is_superseded).filter(|_| is_due)
    }

    fn promotable_learner(&self) -> Option<u64> {
        let voters = &self.members.voters;
        let ready: Vec<u64> = self.ready_learners().collect();
        let is_successor = self.next_to_leave().is_some() && voters.len() <= self.voter_count;
        // Going from one odd number of voters to another requires two ready learners, so that the number does not stay
        // even.
        let wanted = self.voter_count.saturating_sub(voters.len());
        let needed = if voters.len() % 2 == 1 && self.voter_count % 2 == 1 { 2 } else { 1 };
        let is_growth = wanted > 0 && ready.len() >= needed;
        let is_due = is_successor || is_growth;
        ready.first().copied().filter(|_| is_due)
    }

    fn add_learner_step(&self, node: NodeId) -> Option<Step> {
        let id = replica_id(self.members.number + 1, node);
        (self.members.replicas().count() < MAX_CHANGED_MEMBERS).then_some(Step::AddLearner(id))
    }
}

#[cfg(test)]
mod tests;
