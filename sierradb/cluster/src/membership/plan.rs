//! Chooses the next step that moves the members of a bucket toward its placement. A pure function of the leader's view.
//!
//! Nothing is stored of a plan, so there is nothing to resume or to cancel: whoever leads next looks again. Each step changes
//! one replica, and is taken only if a majority of the voters *after* it is level. The first rule that applies:
//!
//! | | If | Then |
//! |--:|---|---|
//! | 1 | a learner is not wished, or its node does not hold it | remove it |
//! | 2 | there are more voters than wished | remove one that is not, or else a follower; a leader hands over instead |
//! | 3 | a voter is lost, and a learner is level | remove the voter: who is down leaves before the new one votes |
//! | 4 | a learner is level | let it vote: who works leaves after that, by rule 2 |
//! | 5 | a wished node has no replica | add a learner |
//! | 6 | the voters have just changed | name them once more: then every start knows them, and one that has left may go |
//!
//! While a voter is dead, no live voter leaves and no successor for one votes: the dead one is replaced first.

use sierradb::replica::{MAX_CHANGED_MEMBERS, Membership};
use sierradb_io::{MutantFlag, NodeId};

use super::ids::{node_of, replica_id};

/// What the leader of a bucket sees.
pub(crate) struct Situation<'a> {
    pub(crate) members: &'a Membership,
    /// The leader's replica.
    pub(crate) own: u64,
    /// The nodes that should hold the bucket.
    pub(crate) wish: &'a [NodeId],
    /// How many of them should vote.
    pub(crate) voter_count: usize,
    /// Replicas that were heard of lately and lack little.
    pub(crate) level: Vec<u64>,
    /// Replicas that are silent, and that their nodes do not hold or shall not hold any more.
    pub(crate) lost: Vec<u64>,
    /// Nodes that can be given a replica now.
    pub(crate) reachable: &'a [NodeId],
    pub(crate) bugs: Bugs,
}

/// Deliberate bugs in the rules; none without feature `mutants`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Bugs {
    /// A second node votes at once.
    pub(crate) leaves_two_voters: MutantFlag,
    /// A voter that works leaves before its successor votes.
    pub(crate) removes_first: MutantFlag,
    /// A replica gets the id that the first one of its node had.
    pub(crate) reuses_ids: MutantFlag,
}

/// A change of one replica, or what comes before one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    AddLearner(u64),
    Promote(u64),
    Remove(u64),
    /// Another voter shall lead, and remove this one.
    HandOver(u64),
    /// The same members once more, behind the change that added or removed this voter.
    Confirm(u64),
}

/// What a leader does now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Take(Step),
    /// A learner is not level yet.
    Copying(u64),
    /// A wished node cannot be reached.
    AwaitsNode(NodeId),
    /// Too few of the voters are level for this step.
    AwaitsMajority(Step),
    /// A learner is level, and votes once there is another one.
    Learning(u64),
    /// All is as wished.
    Rest,
}

impl Step {
    /// The replica that it is about.
    pub(crate) fn replica(self) -> u64 {
        let (Self::AddLearner(id)
        | Self::Promote(id)
        | Self::Remove(id)
        | Self::HandOver(id)
        | Self::Confirm(id)) = self;
        id
    }

    /// The members after it, without their index.
    pub(crate) fn applied_to(self, members: &Membership) -> Membership {
        let mut next = repeated(members);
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

/// The same replicas as the next change.
pub(crate) fn repeated(members: &Membership) -> Membership {
    Membership { number: members.number + 1, changed_voter: 0, ..members.clone() }
}

impl Situation<'_> {
    pub(crate) fn verdict(&self) -> Verdict {
        let steps = [
            self.stray_learner().map(Step::Remove),
            self.surplus_voter(),
            self.lost_voter().map(Step::Remove),
            self.ripe_learner().map(Step::Promote),
            self.missing()
                .find(|it| self.reachable.contains(it))
                .and_then(|it| self.learner_on(it)),
            Some(self.members.changed_voter).filter(|id| *id != 0).map(Step::Confirm),
        ];
        let mut steps = steps.into_iter().flatten().peekable();
        let first = steps.peek().copied();
        if let Some(step) = steps.find(|step| self.has_majority(&step.applied_to(self.members))) {
            return Verdict::Take(step);
        }
        let learners = &self.members.learners;
        let copying = learners.iter().find(|id| !self.level.contains(id));
        (first.map(Verdict::AwaitsMajority))
            .or(copying.copied().map(Verdict::Copying))
            .or(self.missing().next().map(Verdict::AwaitsNode))
            .or(self.outgoing().and(self.dead_voter()).map(|id| Verdict::AwaitsNode(node_of(id))))
            .or(learners.first().copied().map(Verdict::Learning))
            .unwrap_or(Verdict::Rest)
    }

    fn has_majority(&self, members: &Membership) -> bool {
        let level = members.voters.iter().filter(|id| self.level.contains(id));
        2 * level.count() > members.voters.len()
    }

    /// Whether a replica is where it should be.
    fn stays(&self, id: u64) -> bool {
        self.wish.contains(&node_of(id)) && !self.lost.contains(&id)
    }

    /// Whether a node has a voter that is not lost.
    fn has_voter(&self, node: NodeId) -> bool {
        self.members.voters.iter().any(|id| node_of(*id) == node && !self.lost.contains(id))
    }

    fn level_learners(&self) -> impl Iterator<Item = u64> {
        let learners = self.members.learners.iter().copied();
        learners.filter(|id| self.level.contains(id) && self.stays(*id))
    }

    /// Whether a replica is lost, or its node is down.
    fn is_dead(&self, id: u64) -> bool {
        let is_there = self.level.contains(&id) || self.reachable.contains(&node_of(id));
        self.lost.contains(&id) || !is_there
    }

    fn dead_voter(&self) -> Option<u64> {
        self.members.voters.iter().copied().find(|id| self.is_dead(*id))
    }

    /// Voters that shall leave, first those that are missed least.
    fn outgoing(&self) -> Option<u64> {
        let outgoing = self.members.voters.iter().copied().filter(|id| !self.stays(*id));
        outgoing.min_by_key(|id| {
            (!self.lost.contains(id), !self.is_dead(*id), self.level.contains(id), *id == self.own)
        })
    }

    /// The next of them, if it may leave now.
    fn next_to_leave(&self) -> Option<u64> {
        self.outgoing().filter(|id| self.is_dead(*id) || self.dead_voter().is_none())
    }

    /// Wished nodes without a replica.
    fn missing(&self) -> impl Iterator<Item = NodeId> {
        let learns = |node| self.members.learners.iter().any(|id| node_of(*id) == node);
        self.wish.iter().copied().filter(move |node| !self.has_voter(*node) && !learns(*node))
    }

    fn stray_learner(&self) -> Option<u64> {
        let mut learners = self.members.learners.iter().copied();
        learners.find(|id| !self.stays(*id) || self.has_voter(node_of(*id)))
    }

    fn surplus_voter(&self) -> Option<Step> {
        let voters = &self.members.voters;
        let is_early = self.bugs.removes_first.is_on()
            && voters.len() >= self.voter_count.max(2)
            && self.level_learners().next().is_some();
        let is_surplus = voters.len() > self.voter_count;
        let id = self.next_to_leave().filter(|_| is_surplus || is_early);
        let id = id.or_else(|| self.spare_follower().filter(|_| is_surplus))?;
        if id != self.own {
            return Some(Step::Remove(id));
        }
        let mut heirs = voters.iter().copied().filter(|id| self.stays(*id));
        heirs.find(|id| self.level.contains(id)).map(Step::HandOver)
    }

    /// A follower, if all voters are wished and caught up. A drain that is cancelled late leaves one too many. Once it is
    /// removed, its node gets a learner.
    fn spare_follower(&self) -> Option<u64> {
        let voters = &self.members.voters;
        let is_at_rest = voters.iter().all(|id| self.stays(*id) && self.level.contains(id))
            && !self.bugs.leaves_two_voters.is_on();
        voters.iter().copied().rfind(|id| *id != self.own).filter(|_| is_at_rest)
    }

    fn lost_voter(&self) -> Option<u64> {
        self.level_learners().next()?;
        let voters = &self.members.voters;
        // One at a time: its successor votes before the next one leaves, unless that needs its place.
        let is_in_the_way = |id: &&u64| {
            voters.len() >= self.voter_count
                || self.level_learners().all(|learner| node_of(learner) == node_of(**id))
        };
        voters.iter().filter(|id| self.lost.contains(id)).find(is_in_the_way).copied()
    }

    fn ripe_learner(&self) -> Option<u64> {
        let voters = &self.members.voters;
        let is_free = |id: &u64| voters.iter().all(|voter| node_of(*voter) != node_of(*id));
        let ripe: Vec<u64> = self.level_learners().filter(is_free).collect();
        let is_successor = self.next_to_leave().is_some() && voters.len() <= self.voter_count;
        // An odd number grows by two.
        let wanted = self.voter_count.saturating_sub(voters.len());
        let needed = if voters.len() % 2 == 1 && self.voter_count % 2 == 1 { 2 } else { 1 };
        let is_growth = wanted > 0 && ripe.len() >= needed;
        let is_due = is_successor || is_growth || self.bugs.leaves_two_voters.is_on();
        ripe.first().copied().filter(|_| is_due)
    }

    fn learner_on(&self, node: NodeId) -> Option<Step> {
        let first = replica_id(0, node);
        let is_reused =
            self.bugs.reuses_ids.is_on() && self.members.replicas().all(|it| it != first);
        let id = if is_reused { first } else { replica_id(self.members.number + 1, node) };
        (self.members.replicas().count() < MAX_CHANGED_MEMBERS).then_some(Step::AddLearner(id))
    }
}

#[cfg(test)]
mod tests;
