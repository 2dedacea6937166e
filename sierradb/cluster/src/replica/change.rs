//! Membership changes of a replica. They happen one at a time, and each takes effect when it is applied.
//!
//! That is safe under three rules:
//! 1. A leader appends a change only when it has applied its whole log, the first entry of its term included. It plans
//!    nothing from before that until the change is applied, so every append is committed by the voters before it in the log.
//! 2. Nobody stands for election with a committed change that it has not applied. The library sees to that, by the types that
//!    [storage](crate::replication::log_storage) gives its entries.
//! 3. Who stores a change has durably noted the members before it, as the writer of the log does.
//!
//! The library never sees a change as its own kind when it is proposed: it would want it as protobuf.

use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry};
use raft::{INVALID_ID, StateRole};
use sierradb::replica::{Membership, ReplicaEntry};

use super::effect::Effect;
use super::step::Replica;
use crate::limits::{LEARNER_INFLIGHT_MESSAGES, MAX_INFLIGHT_MESSAGES, SILENT_TICKS};
use crate::replication::log_storage::from_raft;

/// A change that the leader of `term` wants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Proposal {
    pub(crate) term: u64,
    /// With the index of the members that they replace.
    pub(crate) next: Membership,
    /// The next table of nodes, if that is what changes.
    pub(crate) table: Option<Vec<u8>>,
}

/// What a leader knows of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) id: u64,
    /// The last entry that it is known to have.
    pub(crate) matched: u64,
    /// Nothing was heard of it for a second.
    pub(crate) is_silent: bool,
    /// It is heard of, has the last change, and lacks only entries that the leader has in memory.
    pub(crate) is_level: bool,
}

impl Replica {
    /// While it leads: how all replicas stand, by id.
    pub(crate) fn progress(&self) -> Vec<Progress> {
        if self.node.raft.state != StateRole::Leader {
            return Vec::new();
        }
        let least = self.node.store().last_on_disk_only().max(self.members.index);
        let progress = |id| {
            let is_silent = self.is_silent(id);
            let matched = self.matched(id);
            Progress { id, matched, is_silent, is_level: !is_silent && matched >= least }
        };
        self.members.replicas().map(progress).collect()
    }

    /// Whether entries from `index` on are wanted by learners alone.
    pub(crate) fn is_for_learners(&self, index: u64) -> bool {
        let wants = |id: &u64| self.node.raft.prs().get(*id).is_some_and(|it| it.next_idx == index);
        self.members.learners.iter().any(wants) && !self.members.voters.iter().any(wants)
    }

    /// Whether it leads, and plans nothing only since its members are changing.
    pub(crate) fn is_changing(&self) -> bool {
        self.planning.is_none() && self.is_leading()
    }

    fn is_silent(&self, id: u64) -> bool {
        self.silent_ticks.get(&id).is_some_and(|ticks| *ticks >= SILENT_TICKS)
    }

    /// A tick has passed.
    pub(super) fn count_silence(&mut self) {
        let raft = &self.node.raft;
        let others = self.members.replicas().filter(|id| *id != raft.id);
        let others = others.filter(|_| raft.state == StateRole::Leader);
        let before = |id| self.silent_ticks.get(&id).copied().unwrap_or(0);
        self.silent_ticks = others.map(|id| (id, before(id).saturating_add(1))).collect();
    }

    /// Whether a voter would take the lead: appends wait for a second if it does not. It refuses while it has not applied the
    /// last change.
    pub(super) fn may_succeed(&self, id: u64) -> bool {
        let told = self.node.raft.prs().get(id).map_or(0, |it| it.committed_index);
        self.members.voters.contains(&id)
            && !self.is_silent(id)
            && (self.members.number == 0 || told >= self.members.index)
    }

    /// Takes a wish, unless it was made for other members or another term, or one is under way.
    pub(super) fn want(&mut self, proposal: Proposal) {
        if self.planning == Some(proposal.term) && proposal.next.index == self.members.index {
            self.proposal = Some(proposal);
        }
    }

    /// Appends the change that is wanted, once that is safe; whether it did.
    pub(super) fn append_change(&mut self) -> bool {
        let (term, is_leading) = (self.node.raft.term, self.is_leading());
        self.proposal.take_if(|proposal| proposal.term != term || !is_leading);
        let is_applied = self.is_applied();
        let Some(Proposal { mut next, table, .. }) = self.proposal.take_if(|_| is_applied) else {
            return false;
        };
        next.index = self.node.raft.raft_log.last_index() + 1;
        next.table_index = if table.is_some() { next.index } else { next.table_index };
        self.append(vec![ReplicaEntry::change(term, &next, &table.unwrap_or_default())]);
        true
    }

    /// Puts the members in force that a committed entry names, if it does and they are not known yet.
    pub(super) fn apply_change(&mut self, entry: &Entry, effects: &mut Vec<Effect>) {
        if entry.index <= self.members.index || !ReplicaEntry::is_change(&entry.data) {
            return;
        }
        let (next, _) = from_raft(entry).members().expect("an entry is checked when it comes");
        let raft = &self.node.raft;
        // The library panics at the next commit of a leader that is no member.
        if raft.state == StateRole::Leader
            && !next.voters.contains(&raft.id)
            && !self.bugs.leads_removed.is_on()
        {
            self.tell_commit(effects);
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, INVALID_ID);
        }
        for change in differences(&self.members, &next) {
            let change = ConfChangeV2 { changes: vec![change].into(), ..ConfChangeV2::default() };
            let applied = self.node.apply_conf_change(&change);
            assert!(applied.is_ok(), "from {:?} to {next:?}: {applied:?}", self.members);
        }
        self.told_commits.retain(|id, _| next.replicas().any(|it| it == *id));
        self.members = next.clone();
        self.limit_inflight();
        effects.push(Effect::Members(next));
    }

    /// Heartbeats wait behind the entries on their way to a node, and a learner always has more to get.
    pub(super) fn limit_inflight(&mut self) {
        let (raft, most) = (&mut self.node.raft, MAX_INFLIGHT_MESSAGES);
        for id in self.members.replicas() {
            let is_learner = self.members.learners.contains(&id);
            raft.adjust_max_inflight_msgs(
                id,
                if is_learner { LEARNER_INFLIGHT_MESSAGES } else { most },
            );
        }
    }
}

/// What the library must do to get from one set of members to the next.
fn differences(before: &Membership, next: &Membership) -> Vec<ConfChangeSingle> {
    let change = |change_type| {
        move |node_id| ConfChangeSingle { change_type, node_id, ..ConfChangeSingle::default() }
    };
    let voters = next.voters.iter().copied().filter(|id| !before.voters.contains(id));
    let learners = next.learners.iter().copied().filter(|id| !before.learners.contains(id));
    let removed = before.replicas().filter(|id| next.replicas().all(|it| it != *id));
    (voters.map(change(ConfChangeType::AddNode)))
        .chain(learners.map(change(ConfChangeType::AddLearnerNode)))
        .chain(removed.map(change(ConfChangeType::RemoveNode)))
        .collect()
}
