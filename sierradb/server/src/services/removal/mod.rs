//! Decides which events are erased, trimmed and restored. The store applies those decisions on every replica.
//!
//! # How it works
//! - The node that gets a command splits it into bounded steps. `route` sends each step to the leader of its bucket, and
//!   repeats it across changes of leader. `message` defines the steps.
//! - A step reads the leader's replica and commits notes that list sequences. `lead` lets the steps of a bucket take turns.
//! - `erase` and `trim` have both sides of their commands. `pending` counts the nodes that still hold erased content.
//! - `notice` announces erasures, and `namesakes` finds a stream id under other keys. `find` and `history` run `EERASURE`.
//! - `rules` stores the retention rules, `retention` applies them, and `expiry` finds the events that exceed one. `clock`
//!   supplies the time for that, `pace` limits the speed, and `report` tells the operator about lags.
//! - `unreadable` lets trims get past corrupt events. `grace` makes trims final. `upkeep` runs the background work.
//!
//! # Invariants
//! - A command is checked completely before it enables a feature or commits a note.
//! - Every step can be repeated.
//! - The trimmed events of a stream are always its oldest ones. So trims go from old to new, restores go from new to old,
//!   and both fail if another note was committed after the reads that they rest on.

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
