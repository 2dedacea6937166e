//! Batches a leader's append messages to one follower that the quorum does not need.
//!
//! Each replication round costs every participating node an fsync and several thread switches, but only a quorum is
//! needed to commit. Under load, [`pacing`](crate::replication::pacing) therefore picks one follower to defer. This module
//! merges consecutive appends to that follower, and flushes them after [`OWED_ROUNDS`] rounds, after [`MAX_DEFERRAL`], or when
//! the message grows large.
//!
//! Nothing is deferred while two followers are slow.
//!
//! # Invariants
//!
//! - The merged message is one that Raft could have sent itself, so Raft sees only a delay.
//! - Heartbeats are never delayed. Any other message to that follower, such as a read confirmation or a leadership
//!   transfer, is sent after the deferred entries.

#[cfg(feature = "recompute")]
mod recompute;

use raft::eraftpb::MessageType;
use sierradb_io::Mono;

use crate::base::knobs::{MAX_MESSAGE_BYTES, OWED_ROUNDS};
use crate::base::limits::MAX_DEFERRAL;
use crate::replica::Message;

#[derive(Debug, Default)]
pub(crate) struct DeferredAppends {
    to: Option<u64>,
    /// The merged message with consecutive entries.
    message: Option<Message>,
    bytes: u64,
    rounds: usize,
    /// The deadline for flushing the message.
    due: Option<Mono>,
}

impl DeferredAppends {
    /// Defers appends to `replica` from now on. If that is a different follower, returns the message deferred for the
    /// previous one.
    pub(crate) fn set_follower(&mut self, replica: Option<u64>) -> Option<Message> {
        if self.to == replica {
            return None;
        }
        self.to = replica;
        self.flush()
    }

    /// Takes an outgoing message, which may be deferred, and returns the messages to send now, in order.
    pub(crate) fn send_or_defer(
        &mut self,
        now: Mono,
        message: Message,
    ) -> impl Iterator<Item = Message> {
        let mut leaving = [None, None];
        if self.to != Some(message.to) || message.get_msg_type() == MessageType::MsgHeartbeat {
            leaving = [Some(message), None];
        } else if message.get_msg_type() == MessageType::MsgAppend && !message.entries.is_empty() {
            let bytes = entries_bytes(&message);
            if !self.is_continued_by(&message) || self.bytes + bytes > MAX_MESSAGE_BYTES.get() {
                leaving = [self.flush(), None];
            }
            self.merge(now, message, bytes);
            if self.rounds >= OWED_ROUNDS.get() || self.bytes > MAX_MESSAGE_BYTES.get() / 2 {
                leaving = [leaving[0].take(), self.flush()];
            }
        } else {
            leaving = [self.flush(), Some(message)];
        }
        leaving.into_iter().flatten()
    }

    pub(crate) fn flush(&mut self) -> Option<Message> {
        (self.bytes, self.rounds, self.due) = (0, 0, None);
        self.message.take()
    }

    pub(crate) fn flush_deadline(&self) -> Option<Mono> {
        self.due
    }

    fn is_continued_by(&self, next: &Message) -> bool {
        self.message.as_ref().is_none_or(|deferred| {
            let last = deferred.entries.last().map_or(0, |last| last.index);
            (deferred.term, last) == (next.term, next.index)
        })
    }

    fn merge(&mut self, now: Mono, message: Message, bytes: u64) {
        self.bytes += bytes;
        self.rounds += 1;
        match &mut self.message {
            Some(deferred) => {
                deferred.entries.extend(message.entries);
                deferred.commit = message.commit;
            }
            none => {
                *none = Some(message);
                self.due = Some(now + MAX_DEFERRAL);
            }
        }
    }
}

fn entries_bytes(message: &Message) -> u64 {
    let lens = message.entries.iter().map(|entry| entry.data.len());
    lens.map(|len| u64::try_from(len).unwrap_or(u64::MAX)).sum()
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    const NOW: Mono = Mono(5_000_000_000);

    /// Builds an append message to replica `to` with the entries `first..=last`, of `len` bytes each.
    fn round(to: u64, first: u64, last: u64, len: usize) -> Message {
        let entry = |index| Entry { index, term: 3, data: vec![7; len].into(), ..Entry::default() };
        let entries: Vec<Entry> = (first..=last).map(entry).collect();
        let msg_type = MessageType::MsgAppend;
        let (index, commit) = (first - 1, first - 1);
        Message {
            msg_type,
            to,
            term: 3,
            index,
            commit,
            entries: entries.into(),
            ..Message::default()
        }
    }

    fn pass(deferred: &mut DeferredAppends, message: Message) -> Vec<(u64, u64, usize, u64)> {
        let seen = |it: Message| (it.to, it.index, it.entries.len(), it.commit);
        deferred.send_or_defer(NOW, message).map(seen).collect()
    }

    #[test]
    fn consecutive_appends_deferred_for_a_follower_are_merged_into_one_message() {
        let mut deferred = DeferredAppends::default();
        assert_eq!(pass(&mut deferred, round(2, 1, 9, 1)), [(2, 0, 9, 0)], "nobody is spared yet");
        assert!(deferred.set_follower(Some(2)).is_none());
        assert_eq!(pass(&mut deferred, round(3, 10, 20, 1)), [(3, 9, 11, 9)]);
        assert_eq!(pass(&mut deferred, round(2, 10, 20, 1)), []);
        assert_eq!(deferred.flush_deadline(), Some(NOW + MAX_DEFERRAL));
        assert_eq!(pass(&mut deferred, round(2, 21, 40, 1)), []);
        assert_eq!(pass(&mut deferred, round(2, 41, 45, 1)), []);
        assert_eq!(pass(&mut deferred, round(2, 46, 60, 1)), [(2, 9, 51, 45)]);
        assert_eq!((deferred.flush_deadline(), deferred.flush()), (None, None));
    }

    #[test]
    fn messages_other_than_heartbeats_flush_deferred_appends_first() {
        let mut deferred = DeferredAppends::default();
        deferred.set_follower(Some(2));
        pass(&mut deferred, round(2, 10, 20, 1));
        let word = |msg_type| Message { msg_type, to: 2, ..Message::default() };
        assert_eq!(pass(&mut deferred, word(MessageType::MsgHeartbeat)), [(2, 0, 0, 0)]);
        let may_read = word(MessageType::MsgReadIndexResp);
        assert_eq!(pass(&mut deferred, may_read), [(2, 9, 11, 9), (2, 0, 0, 0)]);
    }

    #[test]
    fn a_non_consecutive_or_large_append_causes_a_flush() {
        let mut deferred = DeferredAppends::default();
        deferred.set_follower(Some(2));
        pass(&mut deferred, round(2, 10, 20, 1));
        assert_eq!(pass(&mut deferred, round(2, 10, 30, 1)), [(2, 9, 11, 9)], "sent again");
        let half = usize::try_from(MAX_MESSAGE_BYTES.get() / 2).unwrap();
        assert_eq!(pass(&mut deferred, round(2, 31, 32, half)), [(2, 9, 21, 9), (2, 30, 2, 30)]);
        pass(&mut deferred, round(2, 33, 50, 1));
        let paid = deferred.set_follower(Some(3)).map(|it| it.index);
        assert_eq!(paid, Some(32), "another one is spared");
    }
}
