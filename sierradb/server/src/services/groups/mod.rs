//! Consumer groups, which deliver each event at least once, in the order of its stream.
//!
//! # How it works
//! - `definitions` follows the groups that exist. They are notes in bucket 0. `arguments` compares and measures them.
//! - The leader of a bucket coordinates its partitions. `lead` holds that state for one term, and `cursor` has the rules for
//!   one group in one partition: its position, its delivery and its parked streams.
//! - `progress` saves that state as notes in the bucket's own log, and replays them for the next leader.
//! - `offer` says where a worker can get a batch, `deliver` builds one, and `serve` runs the other requests on a leader.
//! - `route` finds the leaders for the node that a client has asked. `upkeep` has the background work and the handover.
//! - `holds` tells retention which events the groups still need.
//!
//! # Invariants
//! - A partition has at most one delivery per group, so a stream has at most one worker at a time.
//! - A saved position never passes an event that is neither done nor covered by a saved park.
//! - A leader commits a note before its first delivery of a group. A later leader that finds this note without a handover
//!   after it waits one lease, so it cannot overlap a delivery that it does not know.
//! - A reply leaves a leader only after a majority has confirmed that it still leads.

mod arguments;
mod cursor;
mod definitions;
mod deliver;
mod holds;
mod lead;
mod message;
mod offer;
mod progress;
mod route;
mod serve;
mod upkeep;

pub(crate) use definitions::Definition;
pub(crate) use holds::Holds;
pub(crate) use lead::Groups;
pub(crate) use route::{Route, announce, answer};
pub(crate) use upkeep::{Backlog, backlogs, prepare_transfer, start, stop};
