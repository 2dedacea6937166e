//! The Raft state machine of one replica of one bucket, built on the `raft` crate.
//!
//! [`Replica`] takes an [`Input`] and returns [`Effect`]s, which the [driver](crate::replication::driver) carries out.
//! [`step`] has the core and its rules, [`change`] changes members, [`election`] assigns election timeouts, and
//! [`deferred_appends`] batches messages to one follower.
//!
//! # Invariant
//!
//! Nothing here reads a clock, draws a random number, or touches a disk or a socket. The same inputs always give the
//! same effects.

mod change;
mod deferred_appends;
mod effect;
mod election;
mod library_log;
pub(crate) mod log_storage;
mod step;

pub(crate) use change::{Progress, Proposal};
pub(crate) use deferred_appends::DeferredAppends;
pub(crate) use effect::{Effect, Input, is_heartbeat, is_vote, rests_on_log};
pub use election::ElectionSlots;
pub(crate) use raft::eraftpb::Message;
#[cfg(test)]
pub(crate) use raft::eraftpb::MessageType;
pub(crate) use step::{Bugs, Leadership, OpenEntries, Replica};

#[cfg(test)]
mod tests;
