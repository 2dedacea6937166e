//! `cargo ci bench --grown`: checks whether a database with many streams stays fast as it grows.
//!
//! A small ("young") and a large ("grown") database run side by side, along with peers such as Redis that hold the same
//! events as the grown one. All are filled from the same plan and measured alternately, reads first. Each round appends
//! a fixed number of events, and the young database is rebuilt before it exceeds its size. Copying it would be unfair:
//! unlike the grown server, a freshly started one has no streams in memory.
//!
//! The page cache is not dropped, so data that fits in memory is not read from the disk.

mod options;
mod plan;
mod report;
mod rows;
mod run;
mod secondary_index;
mod sources;

pub(super) use options::Growth;
pub(super) use run::Run;
