//! Checks a replica's bookkeeping against the state of the `raft` crate in simulation.

use raft::StateRole;
use sierradb::internal::replica::Membership;

use super::Replica;

impl Replica {
    /// All effects must have been carried out, and the status published.
    pub(crate) fn recompute(&self, applied: u64, planning: Option<u64>) {
        let (raft, log) = (&self.node.raft, &self.node.raft.raft_log);
        assert!(!self.node.has_ready(), "recomputed replica: a `Ready` is left");
        assert_eq!(applied, log.committed.min(log.persisted), "recomputed applied index");
        let leads = raft.state == StateRole::Leader && raft.lead_transferee.is_none();
        let may_plan = (leads && self.proposal.is_none()).then_some(raft.term);
        if planning.is_some() || applied == log.last_index() {
            assert_eq!(planning, may_plan, "recomputed term in which appends are accepted");
        }
        let slot = self.timeouts.timeout_ticks(&self.members.voters, raft.id, raft.term);
        assert_eq!(raft.randomized_election_timeout() as u64, slot, "recomputed election timeout");
    }

    /// `ordered` and `stored` are the tickets of the last submitted and the last durable write.
    pub(crate) fn recompute_writes(&self, ordered: u64, stored: u64) {
        let (raft, log) = (&self.node.raft, &self.node.raft.raft_log);
        let last = self.unstored.back().map_or(stored, |(ticket, _)| *ticket);
        assert_eq!(last, ordered, "recomputed last write");
        let first = self.unstored.front().map_or(u64::MAX, |(ticket, _)| *ticket);
        assert!(first > stored, "recomputed pending writes: {first} is durable");
        let waiting = [self.held.front().map(|it| it.0), self.vote_tickets.front().map(|it| it.0)];
        let must_wait = waiting.iter().flatten().all(|ticket| *ticket >= first);
        assert!(must_wait, "recomputed held messages and votes: {waiting:?} precede {first}");
        let vote = self.vote_tickets.back().map_or(self.stored_vote, |(_, vote)| *vote);
        assert_eq!(vote, (raft.term, raft.vote), "recomputed vote");
        if ordered == stored {
            assert_eq!(log.persisted, log.last_index(), "recomputed durable index");
        }
    }

    /// Runs the checks that cost too much for every event.
    pub(crate) fn recompute_at_tick(&self, members: Membership) {
        let mut known = self.node.raft.prs().conf().to_conf_state();
        known.voters.sort_unstable();
        known.learners.sort_unstable();
        assert_eq!(members, self.members, "recomputed published membership");
        assert_eq!(members.voters, known.voters, "recomputed voters");
        assert_eq!(members.learners, known.learners, "recomputed learners");
        self.node.store().recompute(self.node.raft.raft_log.applied());
    }
}
