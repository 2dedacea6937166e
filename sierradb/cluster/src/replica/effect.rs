//! The inputs of a replica, and the effects that it can request.

use raft::eraftpb::{Message, MessageType};
use sierradb::internal::replica::{Membership, Order, ReplicaEntry};

use super::member_change::ChangeProposal;
use crate::replica::log_storage::FetchRequest;

pub(crate) enum Input {
    Tick,
    Peer(Message),
    /// The replica with this id is currently unreachable.
    Unreachable(u64),
    /// New log entries that this leader has built from accepted appends, to be replicated.
    Planned(Vec<ReplicaEntry>),
    /// A read index request with this number. The answer, if any comes, is an [`Effect::Readable`].
    Read(u64),
    /// All log writes up to and including the write with this ticket (serial number) are durable.
    Stored(u64),
    /// The entries read for an `Effect::Fetch`; empty if the read failed.
    Fetched(FetchRequest, Vec<ReplicaEntry>),
    /// Transfer leadership to the replica with this id.
    Transfer(u64),
    Propose(ChangeProposal),
}

/// An action for the driver. Effects must be carried out in order.
pub(crate) enum Effect {
    /// Pass a write to the log's writer.
    Store(Order),
    /// Send a message to another replica, if it is reachable.
    Send(Message),
    /// The log entries up to and including this index are committed.
    Commit(u64),
    /// Start accepting appends as the leader of this term.
    Lead(u64),
    /// Stop accepting appends, because of a step-down, a leadership transfer or a membership change.
    Follow,
    /// The result of a read index request: the read is linearizable once entry `index` is applied.
    Readable {
        /// The request number from [`Input::Read`].
        request: u64,
        /// The read index.
        index: u64,
    },
    /// A membership change was applied, and this membership is now in effect.
    Members(Membership),
    /// Read entries from disk for a lagging replica.
    Fetch(FetchRequest),
    /// A message from the replica with this id refers to entries that the local log lacks. This replica must have
    /// acknowledged those entries and then lost them.
    LostEntries(u64),
}

/// Returns true if a leader's message is safe to process only when the receiver's log has the same history as the
/// leader's log.
pub(crate) fn needs_matching_log(message: &Message) -> bool {
    matches!(message.get_msg_type(), MessageType::MsgAppend | MessageType::MsgReadIndexResp)
}

pub(crate) fn is_heartbeat(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgHeartbeat
}

/// Whether a message grants a vote.
pub(crate) fn is_vote(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgRequestVoteResponse && !message.reject
}
