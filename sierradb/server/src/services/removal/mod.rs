//! Decides which events are erased, trimmed and restored. The store applies those decisions on every replica.
//!
//! # How it works
//! - The node that receives a command splits it into bounded steps. `route` sends each step to the leader of its
//!   bucket, and retries across leader changes. `message` defines the steps.
//! - A step reads the leader's replica and commits notes that list sequences. `lead` serialises the steps of a bucket.
//! - `erase` and `trim` implement their commands, both on the receiving node and on the leader. `pending` counts the
//!   nodes that still store erased content.
//! - `notice` announces erasures, and `namesakes` finds a stream id under other partition keys. `find` and `history`
//!   run `EERASURE`.
//! - `rules` stores the retention rules, `retention` applies them, and `expiry` finds the expired events. `clock`
//!   supplies the time for expiry, `pace` throttles retention, and `report` reports its lag.
//! - `unreadable` lets trims get past corrupt events. `grace` makes trims final. `upkeep` runs the background work.
//!
//! # Invariants
//! - A command is checked completely before it enables a feature or commits a note.
//! - Every step is safe to retry.
//! - The trimmed events of a stream are always its oldest events. So trims proceed from old to new, restores proceed
//!   from new to old, and both fail if another note was committed after they read the events.

mod clock;
pub(crate) mod erase;
mod expiry;
pub(crate) mod find;
mod grace;
pub(crate) mod history;
mod lead;
mod message;
mod namesakes;
mod notice;
mod pace;
mod pending;
pub(crate) mod report;
pub(crate) mod retention;
mod route;
pub(crate) mod rules;
pub(crate) mod trim;
mod unreadable;
mod upkeep;

pub(crate) use grace::{answer_survey, save_elapsed};
pub(crate) use lead::Removals;
pub(crate) use route::answer;
pub(crate) use upkeep::start;
