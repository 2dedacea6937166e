//! One replica of one bucket: consensus without clock, chance, disk or network.

mod change;
mod deferred_appends;
mod effect;
mod election;
mod library_log;
mod step;

pub(crate) use change::{Progress, Proposal};
pub(crate) use deferred_appends::DeferredAppends;
pub(crate) use effect::{Effect, Input, is_heartbeat, is_vote, rests_on_log};
pub use election::ElectionSlots;
pub(crate) use raft::eraftpb::Message;
#[cfg(test)]
pub(crate) use raft::eraftpb::MessageType;
pub(crate) use step::{Bugs, Leadership, Replica};

#[cfg(test)]
mod tests;
