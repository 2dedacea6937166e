//! Holds back a new leader's entries until this replica has [compared](crate::repair::divergence) its log with the
//! leader's log.
//!
//! Raft assumes that entries with the same index and term are equal. That is false for data directories that ran in
//! separate copies of a cluster: the replica would append to the wrong history, and serve it. Heartbeats and votes are
//! not held back, so a comparison causes no election. A replica ignores a leader whose log differs, so a leader with
//! the wrong history loses its majority.

#[cfg(feature = "recompute")]
mod recompute;

use std::collections::BTreeSet;

use crate::base::knobs::MAX_UNCHECKED_MESSAGES;
use crate::replica::{Leadership, Message, is_heartbeat, needs_matching_log};

/// Whether a replica's log is known to match the log of its bucket's leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Verification {
    /// The replica has had no leader since startup.
    #[default]
    Pending,
    /// The replica was elected leader, or its log matched the log of its last leader.
    Passed,
    /// The local log differs from the log of replica `leader` at entry `index`.
    Disputed { leader: u64, index: u64 },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CheckResult {
    Passed,
    /// The entry with this index differs.
    Differs(u64),
    /// The other replica no longer leads, or its link is down.
    LeaderGone,
}

/// Filters a replica's incoming messages: holds back a new leader's entries until the two logs have been compared, and
/// ignores leaders whose logs differ.
#[derive(Default)]
pub(crate) struct LeaderCheck {
    pub(crate) verification: Verification,
    /// The leader whose messages are held back.
    pub(crate) unchecked: Option<Leadership>,
    held: Vec<Message>,
    passed: Leadership,
    /// The replicas whose messages are ignored because their logs differ from the local log.
    ignored: BTreeSet<u64>,
}

impl LeaderCheck {
    /// Returns the message if a replica in `term` may act on it now.
    pub(crate) fn filter_message(&mut self, message: Message, term: u64) -> Option<Message> {
        if self.ignored.contains(&message.from) {
            return None;
        }
        let sender = Leadership { term: message.term, leader: message.from };
        if sender == self.passed || sender.term < term {
            return Some(message);
        }
        // Let a heartbeat trigger the first log comparison. Readers wait for that comparison, and after a restart an
        // idle leader sends only heartbeats.
        let is_first = self.verification == Verification::Pending && is_heartbeat(&message);
        let is_due = is_first || needs_matching_log(&message);
        if is_due && self.unchecked.is_none_or(|unchecked| unchecked.term < sender.term) {
            self.unchecked = Some(sender);
            self.held.clear();
        }
        if !needs_matching_log(&message) {
            return Some(message);
        }
        if self.unchecked == Some(sender) && self.held.len() < MAX_UNCHECKED_MESSAGES.get() {
            self.held.push(message);
        }
        None
    }

    /// Takes the result of a comparison with `leader`, and returns the messages that the replica may act on now.
    pub(crate) fn finish(&mut self, leader: Leadership, checked: CheckResult) -> Vec<Message> {
        let was_awaited = self.unchecked.take_if(|unchecked| *unchecked == leader).is_some();
        let held = if was_awaited { std::mem::take(&mut self.held) } else { Vec::new() };
        match checked {
            CheckResult::Passed if was_awaited => {
                (self.passed, self.verification) = (leader, Verification::Passed);
                return held;
            }
            CheckResult::Differs(index) => {
                self.ignored.insert(leader.leader);
                self.passed = Leadership::default();
                self.verification = Verification::Disputed { leader: leader.leader, index };
            }
            CheckResult::Passed | CheckResult::LeaderGone => {}
        }
        Vec::new()
    }

    /// Cancels a pending check of a leader from before `term`, which may lack entries that are now committed.
    pub(crate) fn enter_term(&mut self, term: u64) {
        if self.unchecked.take_if(|unchecked| unchecked.term < term).is_some() {
            self.held.clear();
        }
    }

    /// Stops ignoring a replica whose link went down, because it may return with different data.
    pub(crate) fn stop_ignoring(&mut self, replica: u64) {
        self.ignored.remove(&replica);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::MessageType::{self, MsgAppend, MsgHeartbeat, MsgRequestVote};

    const LEADER: Leadership = Leadership { term: 5, leader: 2 };

    fn message(msg_type: MessageType, term: u64) -> Message {
        Message { msg_type, from: LEADER.leader, term, ..Message::default() }
    }

    #[test]
    fn a_new_leaders_appends_but_not_heartbeats_are_held_until_the_logs_are_compared() {
        let mut check = LeaderCheck::default();
        assert!(check.filter_message(message(MsgHeartbeat, 5), 4).is_some());
        assert_eq!(check.unchecked, Some(LEADER), "the first comparison needs no entry");
        assert!(check.filter_message(message(MsgAppend, 5), 5).is_none());
        assert_eq!(check.finish(LEADER, CheckResult::Passed).len(), 1);
        assert!(check.filter_message(message(MsgAppend, 5), 5).is_some());
        assert!(check.filter_message(message(MsgAppend, 6), 5).is_none());
        check.enter_term(7);
        assert_eq!(check.unchecked, None, "an old leader is not compared with newer commits");
    }

    #[test]
    fn a_leader_with_a_diverged_log_is_ignored_until_its_link_goes_down() {
        let mut check = LeaderCheck::default();
        assert!(check.filter_message(message(MsgAppend, 5), 5).is_none());
        assert!(check.finish(LEADER, CheckResult::Differs(9)).is_empty());
        assert_eq!(check.verification, Verification::Disputed { leader: 2, index: 9 });
        assert!(check.filter_message(message(MsgRequestVote, 6), 5).is_none());
        check.stop_ignoring(LEADER.leader);
        assert!(check.filter_message(message(MsgRequestVote, 6), 5).is_some());
        assert!(check.filter_message(message(MsgAppend, 5), 5).is_none());
    }
}
