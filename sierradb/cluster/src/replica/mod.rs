//! The Raft state machine of one replica of one bucket, built on the `raft` crate.
//!
//! [`Replica`] takes an [`Input`] and returns [`Effect`]s, which the [driver](crate::replication::driver) carries out.
//! [`state_machine`] has the core and its rules, [`member_change`] changes members, [`election`] assigns election
//! timeouts, and [`deferred_appends`] batches messages to one follower. [`log_storage`] presents the log to the `raft`
//! crate.
//!
//! # Invariant
//!
//! Nothing here reads a clock, draws a random number, or touches a disk or a socket. The same inputs always give the
//! same effects.

mod deferred_appends;
mod effect;
mod election;
pub(crate) mod log_storage;
mod member_change;
mod raft_logger;
mod state_machine;

pub(crate) use deferred_appends::DeferredAppends;
pub(crate) use effect::{Effect, Input, is_heartbeat, is_vote, needs_matching_log};
pub use election::ElectionTimeouts;
pub(crate) use member_change::{ChangeProposal, Progress};
pub(crate) use raft::eraftpb::Message;
#[cfg(test)]
pub(crate) use raft::eraftpb::MessageType;
pub(crate) use state_machine::{Leadership, Replica, UnappliedEntries};

#[cfg(test)]
mod tests;
