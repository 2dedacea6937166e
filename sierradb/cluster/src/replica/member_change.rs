//! Membership changes of a replica. They happen one at a time, and each takes effect when it is applied.
//!
//! That is safe under three rules:
//! 1. A leader appends a change only when it has applied its whole log, including the first entry of its term. It plans
//!    no appends from the proposal until the change is applied, so every append is committed by the voters that precede
//!    it in the log.
//! 2. No replica campaigns while it has a committed change that it has not applied. The `raft` crate enforces this,
//!    based on the entry types that [storage](crate::replica::log_storage) assigns.
//! 3. The log writer makes the previous membership durable before it stores a change.
//!
//! Changes are proposed as normal entries, because the `raft` crate would otherwise expect protobuf.

use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2, Entry};
use raft::{INVALID_ID, StateRole};
use sierradb::internal::replica::{Membership, ReplicaEntry};

use super::effect::Effect;
use super::state_machine::Replica;
use crate::base::knobs::{LEARNER_INFLIGHT_MESSAGES, MAX_INFLIGHT_MESSAGES};
use crate::base::limits::SILENT_TICKS;
use crate::replica::log_storage::from_raft;

/// A membership change proposed by the leader of `term`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChangeProposal {
    pub(crate) term: u64,
    /// The new membership. Its `index` field still holds the log index of the current membership.
    pub(crate) next: Membership,
    /// The encoded new node table, if this proposal changes the table.
    pub(crate) table: Option<Vec<u8>>,
}

/// A leader's view of one replica's progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) id: u64,
    /// The last index that the replica is known to have.
    pub(crate) matched: u64,
    /// Whether the replica has sent nothing for a second.
    pub(crate) is_silent: bool,
    /// Whether the replica is caught up: it responds, has the last membership change, and lacks only entries that the
    /// leader has in memory.
    pub(crate) is_caught_up: bool,
}

impl Replica {
    /// Returns the progress of all replicas, or nothing if this one is not the leader.
    pub(crate) fn progress(&self) -> Vec<Progress> {
        if self.node.raft.state != StateRole::Leader {
            return Vec::new();
        }
        let least = self.node.store().last_evicted_index().max(self.members.index);
        let progress = |id| {
            let is_silent = self.is_silent(id);
            let matched = self.matched_index(id);
            Progress { id, matched, is_silent, is_caught_up: !is_silent && matched >= least }
        };
        self.members.replicas().map(progress).collect()
    }

    /// Whether only learners need the entries from `index` on.
    pub(crate) fn is_for_learners(&self, index: u64) -> bool {
        let wants = |id: &u64| self.node.raft.prs().get(*id).is_some_and(|it| it.next_idx == index);
        self.members.learners.iter().any(wants) && !self.members.voters.iter().any(wants)
    }

    /// Whether this replica leads, but has paused appends for a membership change.
    pub(crate) fn is_changing_members(&self) -> bool {
        self.planning.is_none() && self.is_leading()
    }

    fn is_silent(&self, id: u64) -> bool {
        self.silent_ticks.get(&id).is_some_and(|ticks| *ticks >= SILENT_TICKS)
    }

    /// Adds one to each follower's count of ticks since its last message.
    pub(super) fn count_silent_ticks(&mut self) {
        let raft = &self.node.raft;
        let others = self.members.replicas().filter(|id| *id != raft.id);
        let others = others.filter(|_| raft.state == StateRole::Leader);
        let before = |id| self.silent_ticks.get(&id).copied().unwrap_or(0);
        self.silent_ticks = others.map(|id| (id, before(id).saturating_add(1))).collect();
    }

    /// Returns true if voter `id` would accept a leadership transfer. A voter refuses until it has applied the last
    /// membership change. This is checked first, because a failed transfer stalls appends for a second.
    pub(super) fn can_take_leadership(&self, id: u64) -> bool {
        let told = self.node.raft.prs().get(id).map_or(0, |it| it.committed_index);
        self.members.voters.contains(&id)
            && !self.is_silent(id)
            && (self.members.number == 0 || told >= self.members.index)
    }

    /// Queues a proposed membership change. Ignores the proposal if it was made for another term or an outdated
    /// membership, or if another change is in progress.
    pub(super) fn queue_change(&mut self, proposal: ChangeProposal) {
        if self.planning == Some(proposal.term) && proposal.next.index == self.members.index {
            self.proposal = Some(proposal);
        }
    }

    /// Appends the proposed membership change if the leader has applied its whole log. Returns true if the change was
    /// appended.
    pub(super) fn append_change(&mut self) -> bool {
        let (term, is_leading) = (self.node.raft.term, self.is_leading());
        self.proposal.take_if(|proposal| proposal.term != term || !is_leading);
        let is_applied = self.is_log_applied();
        let Some(ChangeProposal { mut next, table, .. }) = self.proposal.take_if(|_| is_applied)
        else {
            return false;
        };
        next.index = self.node.raft.raft_log.last_index() + 1;
        next.table_index = if table.is_some() { next.index } else { next.table_index };
        self.append(vec![ReplicaEntry::change(term, &next, &table.unwrap_or_default())]);
        true
    }

    /// Applies a committed entry if it is a membership change newer than the current membership.
    pub(super) fn apply_change(&mut self, entry: &Entry, effects: &mut Vec<Effect>) {
        if entry.index <= self.members.index || !ReplicaEntry::is_change(&entry.data) {
            return;
        }
        let (next, _) = from_raft(entry).members().expect("entries are verified on arrival");
        let raft = &self.node.raft;
        // Step down first: the `raft` crate panics at the next commit of a leader that is not a member.
        if raft.state == StateRole::Leader && !next.voters.contains(&raft.id) {
            self.send_commit_index(effects);
            let term = self.node.raft.term;
            self.node.raft.become_follower(term, INVALID_ID);
        }
        for change in conf_changes(&self.members, &next) {
            let change = ConfChangeV2 { changes: vec![change].into(), ..ConfChangeV2::default() };
            let applied = self.node.apply_conf_change(&change);
            assert!(applied.is_ok(), "from {:?} to {next:?}: {applied:?}", self.members);
        }
        self.sent_commits.retain(|id, _| next.replicas().any(|it| it == *id));
        self.members = next.clone();
        self.limit_inflight();
        effects.push(Effect::Members(next));
    }

    /// Gives learners a lower limit of in-flight messages than voters. Learners always have a backlog, so with the full
    /// limit their heartbeats would queue behind many entries.
    pub(super) fn limit_inflight(&mut self) {
        let (raft, most) = (&mut self.node.raft, MAX_INFLIGHT_MESSAGES.get());
        for id in self.members.replicas() {
            let is_learner = self.members.learners.contains(&id);
            let limit = if is_learner { LEARNER_INFLIGHT_MESSAGES.get() } else { most };
            raft.adjust_max_inflight_msgs(id, limit);
        }
    }
}

/// Returns the Raft configuration changes that turn `before` into `next`.
fn conf_changes(before: &Membership, next: &Membership) -> Vec<ConfChangeSingle> {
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
