//! Consumer groups, which deliver each event at least once, in the order of its stream.
//!
//! # How it works
//! - `definitions` caches the group definitions and their `settings`, which are internal records (notes) in bucket 0.
//!   `change` appends those notes. `arguments` compares definitions and estimates their size.
//!   `starts` finds the sequences at which a group begins, and `preview` counts the effect of a seek.
//! - The leader of a bucket coordinates deliveries from the bucket's partitions. `lead` keeps the leader's state for
//!   one term, and `state` that of one group. `cursor` is the state machine of one lane of a partition: its position,
//!   its lease and its parked streams. A group without `LANES` has one lane.
//! - `progress` saves the leader's state as notes in the bucket's own log, and replays them on the next leader.
//! - `offer` finds a bucket with events for a worker, `deliver` builds the batch, `finish` ends its delivery, and
//!   `serve` runs the other requests on a leader. `waiting` finds the event at which a lane waits, and skips it.
//! - `route` forwards a client's requests to the leaders. `upkeep` runs the background tasks and the leadership
//!   handover.
//! - `holds` reports to retention which events the groups still need.
//!
//! # Invariants
//! - A lane has at most one delivery, so a stream has at most one worker at a time.
//! - A saved position advances past an event only if the event is processed, or its stream is saved as parked.
//! - Before its first delivery to a group, a leader commits a note that says that leases may be active. If the next
//!   leader finds no handover after that note, it waits one lease duration, so that its deliveries cannot overlap
//!   unknown leases.
//! - A leader replies only after a majority has confirmed that it still leads.

mod arguments;
mod change;
mod cursor;
mod definitions;
mod deliver;
mod finish;
mod holds;
mod lead;
mod message;
mod offer;
mod preview;
mod progress;
mod route;
mod serve;
mod settings;
mod starts;
mod state;
mod upkeep;
mod waiting;

pub(crate) use definitions::Definition;
pub(crate) use holds::Holds;
pub(crate) use lead::Groups;
pub(crate) use progress::ProgressSplitter;
use route::announce;
pub(crate) use route::{Route, answer};
pub(crate) use upkeep::{Backlog, backlogs, prepare_transfer, start, stop};
