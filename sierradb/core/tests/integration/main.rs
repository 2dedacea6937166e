//! Integration tests of the store, through its public API.
//!
//! They are modules of one binary, because each further binary must be compiled and linked.

mod aside;
mod burst;
mod cold;
mod creation;
mod damage;
mod embedded;
mod evidence;
mod export;
mod missing;
mod model;
mod notes;
mod removal;
mod rot;
mod runs;
mod scrub;
mod search;
mod spread;
mod stopped;
mod successor;
mod support;
mod times;
mod unproven;
