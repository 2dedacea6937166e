//! The inputs of a replica, and the effects that it can request.

use raft::eraftpb::{Message, MessageType};
use sierradb::replica::{Membership, Order, ReplicaEntry};

use super::change::Proposal;
use crate::replication::log_storage::Wanted;

/// What happened.
pub(crate) enum Input {
    /// Time went on by a tick.
    Tick,
    /// A message of another replica.
    Peer(Message),
    /// No messages reach this replica at the moment.
    Unreachable(u64),
    /// Entries planned here while leading.
    Planned(Vec<ReplicaEntry>),
    /// Somebody wants to read what is committed by now; told by [`Effect::Readable`], or never.
    Read(u64),
    /// Orders up to this ticket are durable.
    Stored(u64),
    /// What was to be read from disk; empty if it could not be.
    Fetched(Wanted, Vec<ReplicaEntry>),
    /// Another replica is to lead.
    Transfer(u64),
    /// The members are to change.
    Propose(Proposal),
}

/// What is to be done, in this order.
pub(crate) enum Effect {
    /// For the log's writer.
    Store(Order),
    /// For another replica, if it can be reached.
    Send(Message),
    /// Entries up to this one are committed.
    Commit(u64),
    /// This replica leads from now on, in this term: appends are planned here.
    Lead(u64),
    /// Others lead, or will soon.
    Follow,
    /// Whoever asked sees all that was committed when he asked, once entry `index` is applied.
    Readable {
        /// As given in [`Input::Read`].
        request: u64,
        /// The entry.
        index: u64,
    },
    /// These members are in force from now on.
    Members(Membership),
    /// To be read from disk.
    Fetch(Wanted),
    /// Another replica counts on entries that this one does not hold. It must have acknowledged them, and lost them.
    Lacking(u64),
}

/// Whether a leader's message takes for granted that the receiver's log has the leader's history.
pub(crate) fn rests_on_log(message: &Message) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgAppend | MessageType::MsgReadIndexResp)
}

pub(crate) fn is_heartbeat(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgHeartbeat
}

/// Whether a message gives somebody a vote.
pub(crate) fn is_vote(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgRequestVoteResponse && !message.reject
}
